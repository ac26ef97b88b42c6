"""The rules for JOIN, WINDOW_CLOSE, SETTLE and FAIL.

Every payment in a deferred unit is a debt, tracked per pair of accounts and window (`State.pairs`).
Closing a window makes the net positions pending, receivables as debits and debts as credits, so
that they cannot be spent twice. SETTLE pays them in the settlement unit and posts the pending
amounts, which clears the debts. Source: semantics.md section 3.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, Amount, HoldId, SequenceNumber, UnitId
from tallystick_ledger.netting import (
    Position,
    net_positions,
    payments,
    positions_hash,
    positions_of,
)
from tallystick_ledger.records import Fail, Join, Settle, WindowClose
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.spec import amounts
from tallystick_ledger.spec.accounts import (
    check_credit_room,
    check_funds,
    check_movable,
    check_open,
    credit_used,
    own_account,
    post,
)
from tallystick_ledger.spec.refusal import Refused, require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.state import State
from tallystick_ledger.spec.units import check_issuer
from tallystick_ledger.state_rows import (
    AccountFlags,
    AccountRow,
    DeferredUnitRow,
    DisputeRow,
    DisputeStatus,
    MemberRow,
    MemberStatus,
    PairRow,
    WindowRow,
    WindowStatus,
)


def join(state: State, place: RecordContext, record: Join) -> list[Effect]:
    """Executes JOIN, which enrolls an account in netting or changes its terms.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; ACCOUNT_NOT_FOUND for either account;
            ISSUANCE_ACCOUNT, ACCOUNT_CLOSED, UNIT_NOT_DEFERRED for the member's account;
            ACCOUNT_CLOSED, ACCOUNT_FROZEN, ISSUANCE_ACCOUNT, GRANT_ACCOUNT, UNIT_MISMATCH,
            SETTLEMENT_TAKEN for the settlement account; MEMBER_FAILED; ACCOUNT_FROZEN if the
            account or its previous settlement account is suspended; NOT_ADMITTED; CAP_EXCEEDED for
            the unit's members; CREDIT_IN_USE; AMOUNT_OVERFLOW.
    """
    check_key_and_scope(state, place, record)
    account = own_account(state, place.principal, record.account, Code.ACCOUNT_NOT_FOUND)
    pays_from = record.settlement_account
    settlement = own_account(state, place.principal, pays_from, Code.ACCOUNT_NOT_FOUND)
    require(not account.flags & AccountFlags.ISSUANCE, Code.ISSUANCE_ACCOUNT)
    require(not account.flags & AccountFlags.CLOSED, Code.ACCOUNT_CLOSED)
    unit = require_row(state.deferred_units.get(account.unit), Code.UNIT_NOT_DEFERRED)
    check_movable(settlement)
    require(settlement.unit == unit.settlement_unit, Code.UNIT_MISMATCH)
    members = state.members.members(unit.unit)
    others = [member for member in members if member.account != account.account]
    is_taken = any(member.settlement_account == settlement.account for member in others)
    require(not is_taken, Code.SETTLEMENT_TAKEN)
    before = state.members.get(account.account)
    has_failed = before is not None and before.status is MemberStatus.FAILED
    require(not has_failed or account.balance >= 0, Code.MEMBER_FAILED)
    through = account if before is None else state.accounts[before.settlement_account]
    flags = account.flags | through.flags
    stays = state.rules.suspension_keeps and bool(flags & AccountFlags.SUSPENDED)
    require(not stays, Code.ACCOUNT_FROZEN)
    if state.rules.issuers_admit:
        admission = require_row(state.admissions.get(account.account), Code.NOT_ADMITTED)
        require(record.maximum_debit <= admission.maximum_debit, Code.NOT_ADMITTED)
    require(before is not None or len(members) < limits.MAX_MEMBERS, Code.CAP_EXCEEDED)
    changed = replace(account, credit_limit=Amount(record.maximum_debit))
    require(changed.available >= 0, Code.CREDIT_IN_USE)
    check_credit_room(changed, Amount(0))

    state.put_account(changed)
    row = MemberRow(account.account, settlement.account, changed.credit_limit)
    state.members.put(account.account, row)
    return []


def window_close(state: State, place: RecordContext, record: WindowClose) -> list[Effect]:
    """Executes WINDOW_CLOSE, which closes the open netting window and reserves the net amount that
    each member owes.

    The next window opens immediately.

    Returns:
        One POSITION effect for each payment that SETTLE would make.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; UNIT_NOT_FOUND, also if the signer is not
            its issuer; UNIT_NOT_DEFERRED; WINDOW_STATE if this is not the open window or another is
            unsettled; NETTING_FULL; AMOUNT_OVERFLOW.
    """
    unit = _own_deferred_unit(state, place, record)
    require(record.window == unit.open_window, Code.WINDOW_STATE)
    require(_closed_window(state, unit) is None, Code.WINDOW_STATE)
    _charge_netting_budget(state, unit, len(_pending_disputes(state, unit)))
    rolls, marked = _disputed_in_window(state, place, unit)
    pairs = _pairs(state, unit.unit, unit.open_window)
    for debtor, creditor, amount in rolls:
        pairs.append((debtor, creditor, -amount))
    positions = net_positions(pairs)
    _check_can_pin(state, positions)

    upcoming = unit.open_window + 1
    for debtor, creditor, amount in rolls:
        state.add_to_pair(unit.unit, unit.open_window, debtor, creditor, -amount)
        state.add_to_pair(unit.unit, upcoming, debtor, creditor, amount)
    for dispute in marked:
        state.put_dispute(dispute)
    _reserve_positions(state, positions)
    row = WindowRow(unit.unit, unit.open_window, WindowStatus.CLOSED, place.timestamp_ns)
    state.windows.put((row.unit, row.window), row)
    changed = replace(unit, open_window=upcoming, opened_at=place.sequence_number)
    state.deferred_units.put(unit.unit, changed)
    return _effects(Cause.POSITION, place, unit, positions)


def settle(state: State, place: RecordContext, record: Settle) -> list[Effect]:
    """Executes SETTLE, which atomically pays all net debts of the closed netting window.

    Returns:
        For each payment, a NETTING effect in the settlement unit and an opposite NETTED effect in
        the deferred unit.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; UNIT_NOT_FOUND, UNIT_NOT_DEFERRED;
            WINDOW_STATE if this is not the closed window; POSITIONS_MISMATCH; NETTING_FULL; for the
            first member that cannot settle, with its position's index as `detail`: ACCOUNT_CLOSED,
            ACCOUNT_FROZEN, INSUFFICIENT_FUNDS or FUNDS_HELD, AMOUNT_OVERFLOW.
    """
    unit = _own_deferred_unit(state, place, record)
    window = _require_closed(state, unit, record.window)
    pairs = state.pairs.members((unit.unit, window.window))
    positions = _positions(state, unit.unit, window.window)
    expected = positions_hash(state.ledger_id, unit.unit, window.window, positions)
    require(record.positions_hash == expected, Code.POSITIONS_MISMATCH)
    _charge_netting_budget(state, unit)
    for index, position in enumerate(positions):
        try:
            _check_can_settle(state, position)
        except Refused as refusal:
            raise Refused(refusal.code, index) from refusal

    effects = []
    for debtor, creditor, amount in payments(positions):
        effects += _pay(state, place, unit, debtor, creditor, amount)
    for pair in pairs:
        state.pairs.remove((pair.unit, pair.window, pair.debtor_account, pair.creditor_account))
    settled = replace(
        window,
        status=WindowStatus.SETTLED,
        settled_at_ns=place.timestamp_ns,
        gross=_clamp_u128(sum(pair.amount for pair in pairs)),
        moved=_clamp_u128(sum(position.due for position in positions)),
    )
    state.windows.put((unit.unit, window.window), settled)
    _forget_old_windows(state, unit)
    for member in state.members.members(unit.unit):
        account = state.accounts[member.account]
        limit = max(member.maximum_debit, credit_used(account))
        state.put_account(replace(account, credit_limit=Amount(limit)))
    return effects


def fail(state: State, place: RecordContext, record: Fail) -> list[Effect]:
    """Executes FAIL, which moves a defaulting member's debts to the open netting window.

    Members that would then owe more than their maximum debit are also removed from the window.

    Returns:
        RELEASE effects for the old positions, then POSITION effects for the new ones.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; UNIT_NOT_FOUND; ACCOUNT_NOT_FOUND, also if
            it is in another unit; UNIT_NOT_DEFERRED; NOT_A_MEMBER; WINDOW_STATE if this is not the
            closed window; MEMBER_CAN_PAY if the member has no position or can settle it;
            NETTING_FULL; AMOUNT_OVERFLOW.
    """
    check_key_and_scope(state, place, record)
    check_issuer(state, place, record.unit)
    account = require_row(state.accounts.get(record.account), Code.ACCOUNT_NOT_FOUND)
    require(account.unit == record.unit, Code.ACCOUNT_NOT_FOUND)
    unit = require_row(state.deferred_units.get(record.unit), Code.UNIT_NOT_DEFERRED)
    member = require_row(state.members.get(record.account), Code.NOT_A_MEMBER)
    window = _require_closed(state, unit, record.window)
    before = _positions(state, unit.unit, window.window)
    own = [position for position in before if position.account == record.account]
    require(bool(own) and not _can_settle(state, own[0]), Code.MEMBER_CAN_PAY)
    _charge_netting_budget(state, unit)
    leaving, after = _defaulted_debts(state, window, before, record.account)
    _check_can_pin(state, after, instead_of=before)

    for pair in leaving:
        debtor, creditor = pair.debtor_account, pair.creditor_account
        state.add_to_pair(unit.unit, window.window, debtor, creditor, -pair.amount)
        state.add_to_pair(unit.unit, unit.open_window, debtor, creditor, pair.amount)
    _release_positions(state, before)
    _reserve_positions(state, after)
    failed = state.accounts[record.account]
    state.put_account(replace(failed, credit_limit=Amount(credit_used(failed))))
    changed = replace(member, maximum_debit=Amount(0), status=MemberStatus.FAILED)
    state.members.put(record.account, changed)
    released = _effects(Cause.RELEASE, place, unit, before)
    return released + _effects(Cause.POSITION, place, unit, after)


def _defaulted_debts(
    state: State, window: WindowRow, before: Sequence[Position], failed: AccountId
) -> tuple[list[PairRow], list[Position]]:
    """Returns the debts removed from a netting window when a member defaults, and the recalculated
    net positions.

    `before` holds the window's positions including the defaulting account `failed`.
    """
    pairs_of: dict[AccountId, list[PairRow]] = defaultdict(list)
    for row in state.pairs.members((window.unit, window.window)):
        pairs_of[row.debtor_account].append(row)
        pairs_of[row.creditor_account].append(row)
    owed = {position.account: position.owes for position in before}
    balances = dict.fromkeys(pairs_of, 0)
    balances |= {position.account: position.due - position.owes for position in before}
    leaving = []
    going = [failed]
    while going:
        for account in going:
            del balances[account]
            for row in pairs_of[account]:
                is_debtor = row.debtor_account == account
                other = row.creditor_account if is_debtor else row.debtor_account
                if other in balances:  # otherwise the pair was already removed with `other`
                    balances[other] += -row.amount if is_debtor else row.amount
                    leaving.append(row)
        above = [
            account
            for account, balance in balances.items()
            if -balance > max(state.members[account].maximum_debit, owed.get(account, 0))
        ]
        going = above if state.rules.debts_stay_signed else []
    return leaving, positions_of(balances)


def _own_deferred_unit(
    state: State, place: RecordContext, record: WindowClose | Settle
) -> DeferredUnitRow:
    """Checks the signer's key and returns the deferred unit, which the signer must issue."""
    check_key_and_scope(state, place, record)
    check_issuer(state, place, record.unit)
    return require_row(state.deferred_units.get(record.unit), Code.UNIT_NOT_DEFERRED)


def _charge_netting_budget(state: State, unit: DeferredUnitRow, dispute_count: int = 0) -> None:
    """Counts a netting record's processing cost against the issuer's quota for this block.

    The work counts even if the envelope is rolled back.

    Raises:
        Refused: NETTING_FULL if the issuer's earlier records have used up the budget.
    """
    issuer = state.units[unit.unit].issuer
    used = state.netted.get(issuer, 0)
    require(used < limits.MAX_NETTED or not state.rules.netting_is_bounded, Code.NETTING_FULL)
    state.netted[issuer] = used + len(state.members.members(unit.unit)) + dispute_count


def _closed_window(state: State, unit: DeferredUnitRow) -> WindowRow | None:
    """Returns the unit's window that is closed but not yet settled, or None."""
    row = state.windows.get((unit.unit, unit.open_window - 1))
    return row if row is not None and row.status is WindowStatus.CLOSED else None


def _require_closed(state: State, unit: DeferredUnitRow, number: int) -> WindowRow:
    window = require_row(_closed_window(state, unit), Code.WINDOW_STATE)
    require(window.window == number, Code.WINDOW_STATE)
    return window


def _debt_amounts(rows: Sequence[PairRow]) -> list[tuple[AccountId, AccountId, int]]:
    return [(row.debtor_account, row.creditor_account, int(row.amount)) for row in rows]


def _pairs(state: State, unit: UnitId, window: int) -> list[tuple[AccountId, AccountId, int]]:
    return _debt_amounts(state.pairs.members((unit, window)))


def _positions(state: State, unit: UnitId, window: int) -> list[Position]:
    return net_positions(_pairs(state, unit, window))


def _pending_disputes(state: State, unit: DeferredUnitRow) -> list[DisputeRow]:
    """Returns the disputes that may keep amounts out of netting, sorted by disputed payment.

    These dispute a payment in the open window, or were rolled over into it by the last close.
    """
    of_unit = (row for row in state.disputes if state.accounts[row.payer_account].unit == unit.unit)
    return sorted(
        (row for row in of_unit if _is_dispute_pending(unit, row)), key=lambda row: row.cited
    )


def _is_dispute_pending(unit: DeferredUnitRow, row: DisputeRow) -> bool:
    is_new = row.cited > unit.opened_at and row.status is DisputeStatus.OPEN
    return row.rolled or (is_new and not row.repeated)


def is_at_dispute_limit(state: State, account: AccountRow, cited: SequenceNumber) -> bool:
    """Returns whether an account has reached its limit on disputes that delay netting.

    An earlier dispute over `cited` is not counted.
    """
    unit = state.deferred_units.get(account.unit)
    if unit is None or not state.rules.netting_is_bounded:
        return False
    own = (row for row in _pending_disputes(state, unit) if row.payer_account == account.account)
    return sum(row.cited != cited for row in own) >= limits.MAX_WAITING_DISPUTES


def _disputed_in_window(
    state: State, place: RecordContext, unit: DeferredUnitRow
) -> tuple[list[tuple[AccountId, AccountId, int]], list[DisputeRow]]:
    """Returns the disputed amounts to defer to the next netting window, and the dispute rows to
    update.

    Each open dispute holds back its disputed amount, up to the pair's remaining debt.
    """
    left = {row[:2]: row[2] for row in _pairs(state, unit.unit, unit.open_window)}
    rolls = []
    marked = []
    for dispute in _pending_disputes(state, unit):
        amount = 0
        if not dispute.repeated and dispute.is_open_at(place.timestamp_ns):
            pair = (dispute.payer_account, dispute.payee_account)
            amount = min(dispute.disputed, left.get(pair, 0))
        if amount > 0:
            left[pair] -= amount
            rolls.append((*pair, amount))
        if dispute.rolled != (amount > 0):
            marked.append(replace(dispute, rolled=amount > 0))
    return rolls, marked


def _check_can_pin(
    state: State, positions: Sequence[Position], instead_of: Sequence[Position] = ()
) -> None:
    """Checks that no account overflows if new net positions replace those in `instead_of`.

    Real ledgers come nowhere near this limit.
    """
    freed = {position.account: position for position in instead_of}
    for position in positions:
        account = state.accounts[position.account]
        before = freed.get(position.account, Position(position.account, Amount(0), Amount(0)))
        used = account.debits_posted + account.debits_pending - before.due + position.due
        promised = account.credits_pending - before.owes + position.owes
        require(amounts.fits(used) and amounts.fits(promised), Code.AMOUNT_OVERFLOW)


def _reserve_positions(state: State, positions: Sequence[Position]) -> None:
    """Records net positions as pending amounts on the members' accounts, raising credit limits
    where needed.

    Holds may already have promised a receivable to others. The credit limit then rises to the
    amount in use, until the next SETTLE.
    """
    for position in positions:
        account = state.accounts[position.account]
        pinned = replace(
            account,
            debits_pending=amounts.add(account.debits_pending, position.due),
            credits_pending=amounts.add(account.credits_pending, position.owes),
        )
        limit = max(pinned.credit_limit, credit_used(pinned))
        state.put_account(replace(pinned, credit_limit=Amount(limit)))


def _release_positions(state: State, positions: Sequence[Position]) -> None:
    for position in positions:
        account = state.accounts[position.account]
        freed = replace(
            account,
            debits_pending=amounts.subtract(account.debits_pending, position.due),
            credits_pending=amounts.subtract(account.credits_pending, position.owes),
        )
        state.put_account(freed)


def _effects(
    cause: Cause, place: RecordContext, unit: DeferredUnitRow, positions: Sequence[Position]
) -> list[Effect]:
    """Returns one effect for each payment that would settle the positions.

    The creditor is on the debit side, since settling lowers its balance in the deferred unit.
    """
    return [
        Effect(cause, place.index, creditor, debtor, amount, HoldId(unit.unit))
        for debtor, creditor, amount in payments(positions)
    ]


def _check_can_settle(state: State, position: Position) -> None:
    """Checks that a member's settlement account can pay or receive the member's net amount.

    A frozen account can still receive its position.

    Raises:
        Refused: For the settlement account: ACCOUNT_CLOSED; for a debtor ACCOUNT_FROZEN,
            INSUFFICIENT_FUNDS or FUNDS_HELD; AMOUNT_OVERFLOW.
    """
    account = state.accounts[position.account]
    settlement = state.accounts[state.members[position.account].settlement_account]
    if position.owes > 0:
        check_open(settlement)
        check_funds(settlement, position.owes)
        check_credit_room(account, position.owes)
    else:
        require(not settlement.flags & AccountFlags.CLOSED, Code.ACCOUNT_CLOSED)
        check_credit_room(settlement, position.due)


def _can_settle(state: State, position: Position) -> bool:
    try:
        _check_can_settle(state, position)
    except Refused:
        return False
    return True


def _pay(
    state: State,
    place: RecordContext,
    unit: DeferredUnitRow,
    debtor: AccountId,
    creditor: AccountId,
    amount: Amount,
) -> list[Effect]:
    """Makes one net payment and clears the same amount in the deferred unit."""
    payer = state.members[debtor].settlement_account
    payee = state.members[creditor].settlement_account
    post(state, payer, payee, amount)
    owing = state.accounts[debtor]
    released = replace(
        owing,
        credits_pending=amounts.subtract(owing.credits_pending, amount),
        credits_posted=amounts.add(owing.credits_posted, amount),
    )
    state.put_account(released)
    owed = state.accounts[creditor]
    paid = replace(
        owed,
        debits_pending=amounts.subtract(owed.debits_pending, amount),
        debits_posted=amounts.add(owed.debits_posted, amount),
    )
    state.put_account(paid)
    origin = HoldId(unit.unit)
    return [
        Effect(Cause.NETTING, place.index, payer, payee, amount, origin),
        Effect(Cause.NETTED, place.index, creditor, debtor, amount, origin),
    ]


def _clamp_u128(total: int) -> Amount:
    """Clamps a total, which is only a statistic, to the largest 128-bit amount."""
    return Amount(min(total, limits.MAX_AMOUNT))


def _forget_old_windows(state: State, unit: DeferredUnitRow) -> None:
    """Deletes the netting window that is no longer among the last `MAX_SETTLED_WINDOWS`."""
    number = unit.open_window - 1 - limits.MAX_SETTLED_WINDOWS
    if (unit.unit, number) in state.windows:
        state.windows.remove((unit.unit, number))
