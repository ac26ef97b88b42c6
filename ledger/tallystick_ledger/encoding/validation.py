"""Stateless validation of envelopes and blocks, performed before they are applied.

`check_envelope` runs the checks in this order, so that cheap ones come first and no expensive work
is done before the signature is verified:

    1. MALFORMED        framing and record structure (positions, kinds, nonces)
    2. WRONG_LEDGER     the ledger id
    3. BAD_ID_TIME      id_time <= valid_until <= id_time + max_lifetime
    4. BAD_SIGNATURE    the header's signature
    5. BAD_ROOT         the records root
    6. MALFORMED        the hashes of CONT records
    7. BAD_KEY          encoding and group order of keys to register
    8. BAD_POSSESSION   their proofs of possession

`check_block` also checks the block's framing, that it follows the previous block, and ID_IN_FUTURE.
Checks that need state, such as unknown signers and reused ids, happen elsewhere. This module is the
readable reference for the much faster Rust core. Source: format.md sections 2, 4, 5, 6 and 8.
"""

from collections.abc import Sequence
from typing import Final

from tallystick_ledger import limits, rules
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.block import Block
from tallystick_ledger.encoding.envelope import Envelope, HeadView
from tallystick_ledger.errors import MalformedError, RecordError, RefusedError
from tallystick_ledger.ids import (
    LedgerId,
    PrincipalId,
    PublicKey,
    SequenceNumber,
    TimestampNs,
    id_time_ns,
)
from tallystick_ledger.proofs import merkle
from tallystick_ledger.records import Key, KeyOperation, Kind, Upgrade, decode
from tallystick_ledger.signing import keys

# PRINCIPAL, KEY and RECOVER have these fields at the same offsets.
_KEY_RANGE: Final = Key.LAYOUT.slice_of("key")
_POSSESSION_RANGE: Final = Key.LAYOUT.slice_of("possession")
_PRINCIPAL_RANGE: Final = Key.LAYOUT.slice_of("principal")
_KEY_OPERATION_OFFSET: Final = 6
_PROVING_OPERATIONS: Final = frozenset({KeyOperation.ADD, KeyOperation.ROTATE})


def check_envelope(
    data: bytes | memoryview, *, ledger_id: LedgerId, max_lifetime_ns: int
) -> Envelope:
    """Parses an envelope and runs all stateless checks, including its signature.

    Raises:
        RefusedError: `code` is the first failing check in the module's list.
    """
    envelope = Envelope.parse(data)
    envelope.check_grid()
    check_binding(envelope, ledger_id=ledger_id, max_lifetime_ns=max_lifetime_ns)
    check_content(envelope, ledger_id)
    return envelope


def check_block(
    data: bytes | memoryview,
    *,
    ledger_id: LedgerId,
    max_lifetime_ns: int,
    next_sequence: SequenceNumber,
    min_timestamp_ns: TimestampNs,
    rules_version: int = rules.FIRST,
    operators: Sequence[PublicKey] = (),
    operator_quorum: int = 1,
) -> Block:
    """Parses a block and validates its position in the log and all of its envelopes.

    The block must start at `next_sequence`. `rules_version` is the previous block's.
    `max_lifetime_ns` and `operators` come from the genesis, and an upgrade to version 2 or 3 needs
    `operator_quorum` of their approvals.

    Raises:
        RefusedError: MALFORMED, ID_IN_FUTURE, or any code that `check_envelope` raises.
    """
    block = Block.parse(data)
    if block.header.first_sequence != next_sequence:
        raise MalformedError(
            f"the block starts at sequence number {block.header.first_sequence}, expected "
            f"{next_sequence}"
        )
    if block.header.timestamp_ns < min_timestamp_ns:
        raise MalformedError(
            f"the block's timestamp {block.header.timestamp_ns} is before the minimum, "
            f"{min_timestamp_ns}"
        )
    for envelope in block.envelopes:
        envelope.check_grid()
    version = block.header.rules_version
    if version != rules_version and not (
        version == rules_version + 1 and is_upgrade(block, ledger_id, operators, operator_quorum)
    ):
        raise MalformedError(f"the block uses rules version {version} without an approved upgrade")
    for envelope in block.envelopes:
        check_binding(envelope, ledger_id=ledger_id, max_lifetime_ns=max_lifetime_ns)
        check_not_in_future(envelope, block.header.timestamp_ns)
    for envelope in block.envelopes:
        check_content(envelope, ledger_id)
    return block


def is_upgrade(
    block: Block, ledger_id: LedgerId, operators: Sequence[PublicKey], quorum: int
) -> bool:
    """Returns whether a block starts with an UPGRADE to the block's rules version.

    Up to version 3, at least `quorum` of the genesis operator keys in `operators` must have
    approved it. The approvals of later versions are not checked, because that needs the state.
    """
    version = block.header.rules_version
    record = leading_upgrade(block.envelopes[0], version)
    if record is None:
        return False
    return version >= rules.FOURTH or record.is_approved(ledger_id, operators, quorum)


def leading_upgrade(envelope: Envelope, version: int) -> Upgrade | None:
    """Returns an envelope's first record if that is a well-formed UPGRADE to `version`."""
    try:
        first = decode(next(envelope.heads()).data)
    except RecordError:
        return None
    return first if isinstance(first, Upgrade) and first.version == version else None


def check_binding(envelope: Envelope, *, ledger_id: LedgerId, max_lifetime_ns: int) -> None:
    """Checks an envelope's ledger id and that its expiry is within the allowed range.

    Raises:
        RefusedError: WRONG_LEDGER or BAD_ID_TIME.
    """
    header = envelope.header
    if header.ledger_id != ledger_id:
        raise RefusedError(
            Code.WRONG_LEDGER, f"the envelope is for another ledger, {header.ledger_id.hex()}"
        )
    made_ns = id_time_ns(header.envelope_id)
    if not made_ns <= header.valid_until_ns <= made_ns + max_lifetime_ns:
        raise RefusedError(
            Code.BAD_ID_TIME,
            f"invalid envelope lifetime: created at {made_ns}, valid until {header.valid_until_ns}",
        )


def check_not_in_future(envelope: Envelope, timestamp_ns: TimestampNs) -> None:
    """Rejects an envelope whose id timestamp is more than 5 s after `timestamp_ns`.

    Raises:
        RefusedError: ID_IN_FUTURE.
    """
    made_ns = id_time_ns(envelope.header.envelope_id)
    if made_ns > timestamp_ns + limits.MAX_ID_AHEAD_NS:
        raise RefusedError(
            Code.ID_IN_FUTURE,
            f"the envelope id's timestamp {made_ns} is too far ahead of log time {timestamp_ns}",
        )


def check_content(envelope: Envelope, ledger_id: LedgerId) -> None:
    """Verifies an envelope's signature, hashes and proofs of possession for new keys.

    Raises:
        RefusedError: BAD_SIGNATURE, BAD_ROOT, MALFORMED, BAD_KEY or BAD_POSSESSION.
    """
    header = envelope.header
    if not keys.is_valid_signature(header.signer, envelope.signed_bytes, envelope.signature):
        raise RefusedError(Code.BAD_SIGNATURE, f"invalid signature for key {header.signer.hex()}")
    root = merkle.root_of(bytes(envelope.records), limits.RECORD_BYTES)
    if root != header.records_root:
        raise RefusedError(
            Code.BAD_ROOT,
            f"the envelope's records hash to {root.hex()}, which is not the Merkle root in its "
            "header",
        )
    envelope.check_cont_hashes()
    proving = [head for head in envelope.heads() if _needs_key_proof(head)]
    for head in proving:
        key = bytes(head.data[_KEY_RANGE])
        if not keys.is_acceptable_key(key):
            raise RefusedError(
                Code.BAD_KEY, f"record {head.index} registers the invalid key {key.hex()}"
            )
    for head in proving:
        _check_possession(head, ledger_id)


def _needs_key_proof(head: HeadView) -> bool:
    """Returns whether a record registers a key and so needs a proof of possession."""
    if head.kind == Kind.KEY:
        return head.data[_KEY_OPERATION_OFFSET] in _PROVING_OPERATIONS
    return head.kind in (Kind.PRINCIPAL, Kind.RECOVER)


def _check_possession(head: HeadView, ledger_id: LedgerId) -> None:
    key = PublicKey(bytes(head.data[_KEY_RANGE]))
    principal = PrincipalId(bytes(head.data[_PRINCIPAL_RANGE]))
    message = keys.possession_bytes(ledger_id, principal, key)
    if not keys.is_valid_signature(key, message, bytes(head.data[_POSSESSION_RANGE])):
        raise RefusedError(
            Code.BAD_POSSESSION,
            f"record {head.index} has an invalid proof of possession for key {key.hex()}",
        )
