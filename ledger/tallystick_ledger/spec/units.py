"""The rules for UNIT, ISSUE, BURN and CREDIT_LIMIT.

Source: semantics.md section 3.
"""

from dataclasses import replace

from tallystick_ledger.codes import CEILING_DETAIL, Code
from tallystick_ledger.ids import Amount, UnitId, issuance_account
from tallystick_ledger.records import Burn, CreditLimit, Group, Issue, Unit
from tallystick_ledger.results import Effect
from tallystick_ledger.spec import amounts
from tallystick_ledger.spec.accounts import (
    check_account_cap,
    check_credit_room,
    check_funds,
    check_open,
    check_ordinary,
    credit_used,
    own_account,
)
from tallystick_ledger.spec.refusal import Refused, require, require_row
from tallystick_ledger.spec.signer_checks import (
    RecordContext,
    check_key_and_scope,
    check_reference,
    check_reference_cap,
    remember_reference,
)
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import (
    AccountFlags,
    AccountRow,
    AdmissionRow,
    DeferredUnitRow,
    UnitRow,
)


def unit(state: State, place: RecordContext, record: Unit) -> list[Effect]:
    """Executes UNIT, which creates a unit and its issuance account.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; PRINCIPAL_NOT_FOUND; UNIT_EXISTS if the
            symbol is taken; UNIT_NOT_FOUND for the settlement unit; ID_CONFLICT; UNIT_DEFERRED,
            UNIT_MISMATCH for the settlement unit; CAP_EXCEEDED for the issuer's accounts.
    """
    check_key_and_scope(state, place, record)
    require(record.issuer in state.principals, Code.PRINCIPAL_NOT_FOUND)
    require(state.units.find(record.symbol) is None, Code.UNIT_EXISTS)
    settlement = None
    if record.settlement_unit is not None:
        settlement = require_row(state.units.get(record.settlement_unit), Code.UNIT_NOT_FOUND)
    unit_id = UnitId(place.derived_id(state))
    require(unit_id not in state.units, Code.ID_CONFLICT)
    require(issuance_account(unit_id) not in state.accounts, Code.ID_CONFLICT)
    if settlement is not None:
        require(settlement.unit not in state.deferred_units, Code.UNIT_DEFERRED)
        require(settlement.exponent == record.exponent, Code.UNIT_MISMATCH)
    check_account_cap(state, record.issuer)

    state.units.put(
        unit_id,
        UnitRow(unit=unit_id, issuer=record.issuer, symbol=record.symbol, exponent=record.exponent),
    )
    state.put_account(
        AccountRow(issuance_account(unit_id), record.issuer, unit_id, AccountFlags.ISSUANCE)
    )
    if settlement is not None:
        row = DeferredUnitRow(unit_id, settlement.unit, 1, place.sequence_number)
        state.deferred_units.put(unit_id, row)
    return []


def issue(state: State, place: RecordContext, record: Issue) -> list[Effect]:
    """Executes ISSUE, which moves new money from the issuance account to an account.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; REFERENCE_USED; UNIT_NOT_FOUND, also if the
            signer is not its issuer; CREDIT_NOT_FOUND; UNIT_DEFERRED; ACCOUNT_CLOSED,
            ACCOUNT_FROZEN, UNIT_MISMATCH, ISSUANCE_ACCOUNT, GRANT_ACCOUNT for the credit account;
            CAP_EXCEEDED; AMOUNT_OVERFLOW.
    """
    amount = Amount(record.amount)
    check_key_and_scope(state, place, record)
    check_reference(state, place, Group.UNIT, record.reference, unique=record.unique)
    check_issuer(state, place, record.unit)
    credit = require_row(state.accounts.get(record.credit_account), Code.CREDIT_NOT_FOUND)
    _check_not_deferred(state, record.unit)
    check_open(credit)
    require(credit.unit == record.unit, Code.UNIT_MISMATCH)
    check_ordinary(credit)
    check_reference_cap(state, place, unique=record.unique)
    check_ceiling(state, record.unit, amount)
    issuance = state.accounts[issuance_account(record.unit)]
    require(amounts.fits(issuance.debits_posted + amount), Code.AMOUNT_OVERFLOW)
    check_credit_room(credit, amount)

    remember_reference(state, place, Group.UNIT, record.reference, unique=record.unique)
    state.put_account(replace(issuance, debits_posted=amounts.add(issuance.debits_posted, amount)))
    state.put_account(replace(credit, credits_posted=amounts.add(credit.credits_posted, amount)))
    return []


def burn(state: State, place: RecordContext, record: Burn) -> list[Effect]:
    """Executes BURN, which moves the issuer's own money back to the issuance account.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; REFERENCE_USED; UNIT_NOT_FOUND, also if the
            signer is not its issuer; DEBIT_NOT_FOUND; UNIT_DEFERRED; ACCOUNT_CLOSED,
            ACCOUNT_FROZEN, UNIT_MISMATCH, ISSUANCE_ACCOUNT, GRANT_ACCOUNT for the debit account;
            CAP_EXCEEDED; INSUFFICIENT_FUNDS or FUNDS_HELD; AMOUNT_OVERFLOW.
    """
    amount = Amount(record.amount)
    check_key_and_scope(state, place, record)
    check_reference(state, place, Group.UNIT, record.reference, unique=record.unique)
    check_issuer(state, place, record.unit)
    debit = own_account(state, place.principal, record.debit_account, Code.DEBIT_NOT_FOUND)
    _check_not_deferred(state, record.unit)
    check_open(debit)
    require(debit.unit == record.unit, Code.UNIT_MISMATCH)
    check_ordinary(debit)
    check_reference_cap(state, place, unique=record.unique)
    check_funds(debit, amount)
    issuance = state.accounts[issuance_account(record.unit)]
    check_credit_room(issuance, amount)

    remember_reference(state, place, Group.UNIT, record.reference, unique=record.unique)
    state.put_account(replace(debit, debits_posted=amounts.add(debit.debits_posted, amount)))
    credits_posted = amounts.add(issuance.credits_posted, amount)
    state.put_account(replace(issuance, credits_posted=credits_posted))
    return []


def credit_limit(state: State, place: RecordContext, record: CreditLimit) -> list[Effect]:
    """Executes CREDIT_LIMIT, which sets a credit limit or admits an account to netting.

    In a deferred unit, the limit is the highest maximum debit that JOIN may request.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; UNIT_NOT_FOUND, also if the signer is not
            its issuer; ACCOUNT_NOT_FOUND; UNIT_DEFERRED; ACCOUNT_CLOSED, UNIT_MISMATCH,
            ISSUANCE_ACCOUNT, GRANT_ACCOUNT; CAP_EXCEEDED; CREDIT_IN_USE; AMOUNT_OVERFLOW.
    """
    check_key_and_scope(state, place, record)
    check_issuer(state, place, record.unit)
    account = require_row(state.accounts.get(record.account), Code.ACCOUNT_NOT_FOUND)
    if not state.rules.issuers_admit:
        _check_not_deferred(state, record.unit)
    require(not account.flags & AccountFlags.CLOSED, Code.ACCOUNT_CLOSED)
    require(account.unit == record.unit, Code.UNIT_MISMATCH)
    check_ordinary(account)
    if record.unit in state.deferred_units:
        _admit(state, account, Amount(record.limit))
        return []
    check_ceiling(state, record.unit, record.limit - account.credit_limit)
    changed = replace(account, credit_limit=Amount(record.limit))
    require(changed.available >= 0, Code.CREDIT_IN_USE)
    check_credit_room(changed, Amount(0))

    state.put_account(changed)
    return []


def _admit(state: State, account: AccountRow, highest: Amount) -> None:
    """Allows an account to owe up to `highest` in netting, lowering the member's own cap on its
    debt if that is higher.
    """
    state.admissions.put(account.account, AdmissionRow(account.account, highest))
    member = state.members.get(account.account)
    if member is not None and member.maximum_debit > highest:
        state.members.put(account.account, replace(member, maximum_debit=highest))
        limit = max(highest, credit_used(account))
        state.put_account(replace(account, credit_limit=limit))


def credit_granted(state: State, unit_id: UnitId) -> int:
    """Returns the sum of the credit limits of a unit's accounts that are not closed."""
    return sum(
        row.credit_limit
        for row in state.accounts
        if row.credit_limit and row.unit == unit_id and not row.flags & AccountFlags.CLOSED
    )


def check_ceiling(state: State, unit_id: UnitId, increase: int) -> None:
    """Rejects an increase of a unit's supply that would leave it above the unit's ceiling.

    Raises:
        Refused: CAP_EXCEEDED, with `CEILING_DETAIL`.
    """
    control = state.control_of(unit_id)
    if control.has_ceiling and increase > 0:
        issuance = state.accounts[issuance_account(unit_id)]
        supply = issuance.debits_posted - issuance.credits_posted + credit_granted(state, unit_id)
        if supply + increase > control.ceiling:
            raise Refused(Code.CAP_EXCEEDED, CEILING_DETAIL)


def check_issuer(state: State, place: RecordContext, unit_id: UnitId) -> None:
    """Checks that a unit exists and that the signer is its issuer.

    Raises:
        Refused: UNIT_NOT_FOUND.
    """
    unit_row = require_row(state.units.get(unit_id), Code.UNIT_NOT_FOUND)
    require(unit_row.issuer == place.principal, Code.UNIT_NOT_FOUND)


def _check_not_deferred(state: State, unit_id: UnitId) -> None:
    """Rejects deferred units, which only track debts and cannot be issued or lent.

    Raises:
        Refused: UNIT_DEFERRED.
    """
    require(unit_id not in state.deferred_units, Code.UNIT_DEFERRED)
