"""The signer and idempotency key checks that all record kinds share.

These are stages 2 and 3 in semantics.md section 3.
"""

from dataclasses import dataclass

from tallystick_ledger.cited_payments import Citations
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import (
    EnvelopeId,
    PrincipalId,
    PublicKey,
    SequenceNumber,
    TimestampNs,
    object_id,
)
from tallystick_ledger.records import Group, Record
from tallystick_ledger.spec.key_chains import check_above, is_in_time
from tallystick_ledger.spec.refusal import require
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import KeyStatus, ReferenceRow


@dataclass(frozen=True, slots=True)
class RecordContext:
    """The execution context of a record: its signer and its position in the log.

    `index` is within the envelope, counting CONT records. `timestamp_ns` is the block's plus the
    record's index in the block. `citations` are the earlier payments that the block cites, and
    `head` is the record's 128-byte head.
    """

    signing_key: PublicKey
    principal: PrincipalId
    envelope_id: EnvelopeId
    index: int
    sequence_number: SequenceNumber
    timestamp_ns: TimestampNs
    citations: Citations
    head: bytes

    def derived_id(self, state: State) -> bytes:
        return object_id(state.ledger_id, self.principal, self.envelope_id, self.index)


def check_key_and_scope(
    state: State, place: RecordContext, record: Record, case: str | None = None
) -> None:
    """Checks that the signing key is active and that its scope allows the record.

    This is stage 2. `case` overrides the record's own choice of `SIGNERS` entry.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED or SCOPE_DENIED, in this order.
    """
    key = state.keys[place.signing_key]
    require(key.status is KeyStatus.ACTIVE, Code.KEY_REVOKED)
    require(is_in_time(key, place.timestamp_ns), Code.KEY_EXPIRED)
    check_above(state, key.key, place.timestamp_ns)
    scopes = record.SIGNERS[case or record.case(place.signing_key)]
    require(key.scope in scopes, Code.SCOPE_DENIED)


def check_reference(
    state: State, place: RecordContext, group: Group, reference: int, *, unique: bool
) -> None:
    """Checks that an idempotency key has not been used, if `unique` is set.

    Raises:
        Refused: REFERENCE_USED if the principal has already used it in this group (stage 3).
    """
    if unique:
        used = state.references.find((place.principal, group, reference))
        require(used is None, Code.REFERENCE_USED)


def check_reference_cap(state: State, place: RecordContext, *, unique: bool) -> None:
    """Checks the signer's quota of idempotency keys, if `unique` is set.

    Raises:
        Refused: CAP_EXCEEDED (part of stage 6).
    """
    if unique:
        count = state.references.count(place.principal)
        require(count < state.reference_retention().cap, Code.CAP_EXCEEDED)


def remember_reference(
    state: State, place: RecordContext, group: Group, reference: int, *, unique: bool
) -> None:
    """Stores an idempotency key if `unique` is set. Call it after all other checks."""
    if unique:
        row = ReferenceRow(
            sequence_number=place.sequence_number,
            principal=place.principal,
            group=group,
            reference=reference,
            timestamp_ns=place.timestamp_ns,
        )
        state.references.put(place.sequence_number, row)
