"""Operator proposals, rules upgrades, WITHDRAW, SUSPEND and REFERENCE_WINDOW.

A proposal (`order` in the code) is a record about the ledger itself, such as a KEY that adds an
AUDIT key. It is fully checked each time an operator signs it, and takes effect with the signature
that completes the quorum. Source: semantics.md, "Proposals" and "Rules versions".
"""

import hashlib
from dataclasses import replace
from typing import Final

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.block import Block
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.encoding.validation import is_upgrade, leading_upgrade
from tallystick_ledger.ids import NO_KEY, PrincipalId, PublicKey, SequenceNumber, TimestampNs
from tallystick_ledger.limits import MAX_ORDERS, MAX_SIGNED_ORDERS, MAX_U64
from tallystick_ledger.records import (
    PrincipalType,
    ReferenceWindow,
    Scope,
    Suspend,
    SuspendOperation,
    Upgrade,
    Withdraw,
)
from tallystick_ledger.records.upgrade import Approval, approval_bytes
from tallystick_ledger.results import Effect
from tallystick_ledger.rules import FOURTH, THIRD, Rules
from tallystick_ledger.signing.keys import is_valid_signature
from tallystick_ledger.spec.accounts import check_ordinary
from tallystick_ledger.spec.refusal import ApprovalsPending, require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import (
    AccountFlags,
    ChangeOverRow,
    KeyStatus,
    OrderRow,
    ReferenceWindowRow,
    RulesRow,
)

ORDER_DOMAIN: Final = b"tallystick/order/v1\0"


def record_approval(state: State, place: RecordContext) -> None:
    """Records the signer's approval of a proposal. Raises `ApprovalsPending` until a quorum
    approves.

    Call this after all of the record's other checks.

    Raises:
        Refused: CAP_EXCEEDED if the operator has too many pending proposals.
        ApprovalsPending: More operators must sign the same record.
    """
    if not state.rules.operators_agree:
        return
    quorum = operator_quorum(state)
    digest = hashlib.sha256(ORDER_DOMAIN + place.head).digest()
    row = state.orders.find(digest)
    if row is None:
        if quorum == 1:
            return
        mine = state.orders.count(place.principal)
        require(mine < MAX_ORDERS, Code.CAP_EXCEEDED)
        row = OrderRow(place.sequence_number, place.timestamp_ns, digest, ())
    present = operators(state)
    still = (each for each in row.signers if each in present)
    signers = tuple(dict.fromkeys((*still, place.principal)))
    if len(signers) < quorum:
        if state.rules.signatures_are_revocable and place.principal not in row.signers:
            signed = sum(place.principal in each.signers for each in state.orders)
            require(signed < MAX_SIGNED_ORDERS, Code.CAP_EXCEEDED)
        state.orders.put(row.proposed_at, replace(row, signers=signers))
        raise ApprovalsPending(quorum - len(signers))
    if row.signers:
        state.orders.remove(row.proposed_at)


def withdraw(state: State, place: RecordContext, record: Withdraw) -> list[Effect]:
    """Executes WITHDRAW, which removes the signer's operator from a pending proposal.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; SIGNATURE_NOT_FOUND.
    """
    check_key_and_scope(state, place, record)
    row = require_row(state.orders.get(record.proposed_at), Code.SIGNATURE_NOT_FOUND)
    require(place.principal in row.signers, Code.SIGNATURE_NOT_FOUND)

    _remove_signer(state, row, place.principal)
    return []


def void_signatures(state: State, operator: PrincipalId) -> None:
    """Removes an operator from the signers of all pending proposals."""
    for row in [each for each in state.orders if operator in each.signers]:
        _remove_signer(state, row, operator)


def _remove_signer(state: State, row: OrderRow, operator: PrincipalId) -> None:
    if signers := tuple(each for each in row.signers if each != operator):
        state.orders.put(row.proposed_at, replace(row, signers=signers))
    else:
        state.orders.remove(row.proposed_at)


def operator_quorum(state: State) -> int:
    row = state.quorum.get(None)
    return state.genesis.operator_quorum if row is None else row.quorum


def operators(state: State, without: PublicKey = NO_KEY) -> set[PrincipalId]:
    """Returns the operators that have an active OPERATE key other than `without`.

    OPERATE keys never expire, so only their status is checked.
    """
    return {
        key.principal
        for principal in state.principals.members(PrincipalType.OPERATOR)
        for key in state.keys.members(principal.principal)
        if key.scope is Scope.OPERATE and key.status is KeyStatus.ACTIVE and key.key != without
    }


def is_approved_upgrade_block(state: State, block: Block) -> bool:
    """Returns whether a block starts the next rules version with enough approvals."""
    version = block.header.rules_version
    if version >= FOURTH:
        is_next = version == state.rules.version + 1
        return is_next and is_approved_in_office(state, block.envelopes[0], version)
    operators, quorum = state.genesis.operators, state.genesis.operator_quorum
    is_next = version == state.log_version + 1
    return is_next and is_upgrade(block, state.ledger_id, operators, quorum)


def upgrade_rules(state: State, block: Block) -> None:
    """Switches the state to the block's rules version if the operators have approved it.

    Only version 3 can be in the headers before a quorum of the current operators has approved it.
    Until then, version 2 applies.
    """
    header = block.header
    if header.rules_version != state.log_version:
        state.change_over = RulesRow(header.rules_version, header.first_sequence)
    if header.rules_version != THIRD:
        state.rules = Rules.of(header.rules_version)
        return
    since = _find_approved_upgrade(state, block)
    if since is not None:
        state.rules = Rules.of(header.rules_version)
        state.third_version = ChangeOverRow(since, header.timestamp_ns)


def _find_approved_upgrade(state: State, block: Block) -> SequenceNumber | None:
    """Returns the sequence number of the block's first UPGRADE that a quorum of the current
    operators approves, or None.
    """
    sequence_number = block.header.first_sequence
    for envelope in block.envelopes:
        if is_approved_in_office(state, envelope, block.header.rules_version):
            return sequence_number
        sequence_number = SequenceNumber(sequence_number + envelope.header.record_count)
    return None


def is_approved_in_office(state: State, envelope: Envelope, version: int) -> bool:
    """Returns whether an envelope starts with an UPGRADE to `version` that a quorum of the current
    operators approves.
    """
    record = leading_upgrade(envelope, version)
    if record is None:
        return False
    agreeing = {_approving_operator(state, record, each) for each in record.approvals}
    return len(agreeing - {None}) >= operator_quorum(state)


def _approving_operator(state: State, record: Upgrade, approval: Approval) -> PrincipalId | None:
    """Returns the current operator that validly signed an approval, or None."""
    key = state.keys.get(approval.key)
    if key is None or key.scope is not Scope.OPERATE or key.status is not KeyStatus.ACTIVE:
        return None
    message = approval_bytes(state.ledger_id, record.version)
    is_good = is_valid_signature(approval.key, message, approval.signature)
    return key.principal if is_good else None


def suspend(state: State, place: RecordContext, record: Suspend) -> list[Effect]:
    """Executes SUSPEND, an operator proposal to suspend or resume an account.

    The account's owner cannot undo a suspension.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; ACCOUNT_NOT_FOUND; ISSUANCE_ACCOUNT,
            GRANT_ACCOUNT, ACCOUNT_CLOSED; ACCOUNT_STATE if it is already in that state;
            CAP_EXCEEDED.
        ApprovalsPending: More operators must sign the proposal.
    """
    check_key_and_scope(state, place, record)
    account = require_row(state.accounts.get(record.account), Code.ACCOUNT_NOT_FOUND)
    check_ordinary(account)
    require(not account.flags & AccountFlags.CLOSED, Code.ACCOUNT_CLOSED)
    stops = record.operation is SuspendOperation.SUSPEND
    is_suspended = bool(account.flags & AccountFlags.SUSPENDED)
    require(stops is not is_suspended, Code.ACCOUNT_STATE)
    record_approval(state, place)

    state.put_account(replace(account, flags=account.flags ^ AccountFlags.SUSPENDED))
    return []


def reference_window(state: State, place: RecordContext, record: ReferenceWindow) -> list[Effect]:
    """Executes REFERENCE_WINDOW, which changes the retention of idempotency keys.

    Existing keys are never dropped earlier than they would have been.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; CAP_EXCEEDED.
        ApprovalsPending: More operators must sign the proposal.
    """
    check_key_and_scope(state, place, record)
    record_approval(state, place)

    before, now_ns = state.reference_retention(), place.timestamp_ns
    promised_until_ns = max(before.former_until_ns, now_ns + before.window_ns)
    row = ReferenceWindowRow(
        window_ns=record.window_ns,
        former_ns=max(before.at(now_ns), record.window_ns),
        former_until_ns=TimestampNs(min(promised_until_ns, MAX_U64)),
        cap=record.cap,
    )
    state.reference_window.put(None, row)
    return []


def upgrade(state: State, place: RecordContext, record: Upgrade) -> list[Effect]:
    """Executes UPGRADE, which succeeds only if this record is the one that switched the ledger to
    the new rules version.

    The upgrade itself happens at the start of the block, in `upgrade_rules`.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; RULES_STATE if the ledger was already
            upgraded, or too few current operators approve.
    """
    check_key_and_scope(state, place, record)
    row = state.third_version if state.log_version == THIRD else state.change_over
    is_in_force = state.rules.version == state.log_version
    is_here = row is not None and row.since == place.sequence_number
    require(is_in_force and is_here, Code.RULES_STATE)
    return []
