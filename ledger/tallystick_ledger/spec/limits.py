"""The rules for LIMIT and ZONE.

Source: semantics.md section 3.
"""

from dataclasses import replace

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    Amount,
    PublicKey,
    TimestampNs,
)
from tallystick_ledger.limits import ID_BYTES, MAX_LIMITS, MAX_ZONES
from tallystick_ledger.records import Limit, LimitOperation, LimitTarget, Zone
from tallystick_ledger.results import Effect
from tallystick_ledger.spec.accounts import own_account
from tallystick_ledger.spec.delegation import check_ancestor_or_owner, is_spend, own_spend_key
from tallystick_ledger.spec.key_chains import rotation_root
from tallystick_ledger.spec.proposals import record_approval
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.spending import current_window, end_of_window, is_shut_out
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import LimitRow, ZoneRow
from tallystick_ledger.state_rows.limit import limit_key
from tallystick_ledger.time_zones import zone_id


def limit(state: State, place: RecordContext, record: Limit) -> list[Effect]:
    """Executes LIMIT, which sets or removes a spending limit.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; UNIT_NOT_FOUND; for the target:
            KEY_NOT_FOUND and SCOPE_DENIED, ACCOUNT_NOT_FOUND, PRINCIPAL_MISMATCH, CREDIT_NOT_FOUND;
            ZONE_NOT_FOUND; UNIT_MISMATCH; LIMIT_WIDENED; ZONE_HORIZON; CAP_EXCEEDED.
    """
    check_key_and_scope(state, place, record)
    require(record.unit in state.units, Code.UNIT_NOT_FOUND)
    subject = _authorized_subject(state, place, record)
    require(record.zone == NO_ID or record.zone in state.zones, Code.ZONE_NOT_FOUND)
    if record.target in (LimitTarget.ACCOUNT, LimitTarget.PAYEE):
        account = state.accounts[AccountId(record.subject[:ID_BYTES])]
        require(account.unit == record.unit, Code.UNIT_MISMATCH)
    key = limit_key(record.target, record.window, subject, record.unit)
    old = state.limits.get(key)
    if old is not None and is_spend(state, place):
        narrows = record.amount <= old.amount and record.zone == old.zone
        is_set = record.operation is LimitOperation.SET
        require(is_set and narrows, Code.LIMIT_WIDENED)
    if record.operation is LimitOperation.END:
        if old is not None:
            state.limits.remove(key)
        return []
    if record.target is LimitTarget.KEY and is_spend(state, place):
        require(not is_shut_out(state, PublicKey(subject), record.unit), Code.LIMIT_WIDENED)
    row = _build_limit_row(state, place, record, subject, old)
    if old is None:
        require(state.limits.count(place.principal) < MAX_LIMITS, Code.CAP_EXCEEDED)

    state.limits.put(key, row)
    if record.target is LimitTarget.KEY and state.rules.limits_confine_keys:
        first = state.keys[PublicKey(subject)]
        state.keys.put(first.key, replace(first, is_confined=True))
    return []


def zone(state: State, place: RecordContext, record: Zone) -> list[Effect]:
    """Executes ZONE, which publishes or replaces a time zone table.

    Limit windows that have already started keep their end time.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; ZONE_STATE; CAP_EXCEEDED.
        ApprovalsPending: More operators must sign the proposal.
    """
    check_key_and_scope(state, place, record)
    zone_key = zone_id(state.ledger_id, record.name)
    old = state.zones.get(zone_key)
    version = 1 if old is None else old.version + 1
    require(record.version == version, Code.ZONE_STATE)
    if old is None:
        require(len(state.zones) < MAX_ZONES, Code.CAP_EXCEEDED)
    record_approval(state, place)

    state.zones.put(zone_key, ZoneRow(zone_key, record.name, record.version, record.table))
    return []


def _authorized_subject(state: State, place: RecordContext, record: Limit) -> bytes:
    """Checks that the signer may set a spending limit on the record's subject, and returns the id
    under which that subject is stored.

    A key is stored as the first key of its rotation chain.

    Raises:
        Refused: KEY_NOT_FOUND, SCOPE_DENIED, ACCOUNT_NOT_FOUND, PRINCIPAL_MISMATCH or
            CREDIT_NOT_FOUND.
    """
    if record.target is LimitTarget.KEY:
        key = PublicKey(record.subject)
        own_spend_key(state, place, key, or_meter=state.rules.returns_count)
        check_ancestor_or_owner(state, place, key)
        return rotation_root(state, key)
    first, second = record.subject[:ID_BYTES], record.subject[ID_BYTES:]
    if record.target is LimitTarget.PRINCIPAL:
        require(first == place.principal, Code.PRINCIPAL_MISMATCH)
        return record.subject
    own_account(state, place.principal, AccountId(first), Code.ACCOUNT_NOT_FOUND)
    if record.target is LimitTarget.PAYEE:
        require_row(state.accounts.get(AccountId(second)), Code.CREDIT_NOT_FOUND)
    return record.subject


def _build_limit_row(
    state: State, place: RecordContext, record: Limit, subject: bytes, old: LimitRow | None
) -> LimitRow:
    """Builds a limit's new row, keeping the usage counted by an existing limit.

    Raises:
        Refused: ZONE_HORIZON.
    """
    now_ns = TimestampNs(place.timestamp_ns)
    amount = Amount(record.amount)
    if old is not None:
        changed = replace(old, amount=amount, zone=record.zone)
        return current_window(state, changed, now_ns)
    return LimitRow(
        target=record.target,
        window=record.window,
        subject=subject,
        unit=record.unit,
        zone=record.zone,
        amount=amount,
        used=Amount(0),
        since_ns=now_ns,
        ends_at_ns=end_of_window(state, record.window, record.zone, now_ns),
    )
