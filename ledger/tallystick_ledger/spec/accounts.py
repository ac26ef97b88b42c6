"""The account checks and balance updates that the rules share.

Source: semantics.md section 3.
"""

from dataclasses import replace

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, Amount, PrincipalId
from tallystick_ledger.limits import MANDATED_HOLDS_DIVISOR
from tallystick_ledger.spec import amounts
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import AccountFlags, AccountRow


def own_account(
    state: State, principal: PrincipalId, account_id: AccountId, code: Code
) -> AccountRow:
    """Returns an account of `principal`, or rejects the record with `code`.

    Raises:
        Refused: With `code`. A missing account and another principal's are indistinguishable.
    """
    account = require_row(state.accounts.get(account_id), code)
    require(account.owner == principal, code)
    return account


def check_movable(account: AccountRow) -> None:
    """Checks that an account is open, not frozen, and not an issuance or grant account.

    Raises:
        Refused: ACCOUNT_CLOSED, ACCOUNT_FROZEN, ISSUANCE_ACCOUNT or GRANT_ACCOUNT, in this order.
    """
    check_open(account)
    check_ordinary(account)


def check_ordinary(account: AccountRow) -> None:
    """Rejects issuance accounts and grant accounts.

    Raises:
        Refused: ISSUANCE_ACCOUNT or GRANT_ACCOUNT.
    """
    require(not account.flags & AccountFlags.ISSUANCE, Code.ISSUANCE_ACCOUNT)
    require(not account.flags & AccountFlags.GRANT, Code.GRANT_ACCOUNT)


def check_open(account: AccountRow) -> None:
    """Rejects closed and frozen accounts.

    Raises:
        Refused: ACCOUNT_CLOSED or ACCOUNT_FROZEN, in this order.
    """
    require(not account.flags & AccountFlags.CLOSED, Code.ACCOUNT_CLOSED)
    require(not account.is_frozen, Code.ACCOUNT_FROZEN)


def check_not_suspended_self_payment(state: State, payer: AccountRow, payee: AccountRow) -> None:
    """Rejects a payment from a suspended account to another account of its owner.

    Raises:
        Refused: ACCOUNT_FROZEN.
    """
    is_suspended = bool(payer.flags & AccountFlags.SUSPENDED) and payer.owner == payee.owner
    require(not (state.rules.suspension_keeps and is_suspended), Code.ACCOUNT_FROZEN)


def check_between(state: State, debit: AccountRow, credit: AccountRow) -> None:
    """Checks that two accounts have the same unit. In a deferred unit, both must also have joined
    netting.

    Raises:
        Refused: UNIT_MISMATCH; in a deferred unit NOT_A_MEMBER.
    """
    require(debit.unit == credit.unit, Code.UNIT_MISMATCH)
    if debit.flags & AccountFlags.DEFERRED:
        require(debit.account in state.members, Code.NOT_A_MEMBER)
        require(credit.account in state.members, Code.NOT_A_MEMBER)


def check_funds(account: AccountRow, amount: Amount) -> None:
    """Checks that an account has `amount` available.

    Raises:
        Refused: FUNDS_HELD if releasing all holds would suffice, otherwise INSUFFICIENT_FUNDS.
    """
    with_holds_freed = account.available + account.debits_pending
    require(amount <= with_holds_freed, Code.INSUFFICIENT_FUNDS)
    require(amount <= account.available, Code.FUNDS_HELD)


def check_credit_room(account: AccountRow, amount: Amount) -> None:
    """Checks that crediting `amount` will not overflow the account's totals.

    Raises:
        Refused: AMOUNT_OVERFLOW.
    """
    total = account.credits_posted + account.credit_limit + amount
    require(amounts.fits(total), Code.AMOUNT_OVERFLOW)


def check_account_cap(state: State, owner: PrincipalId) -> None:
    """Checks that a principal is below its account quota. Issuance accounts count toward the quota.

    Raises:
        Refused: CAP_EXCEEDED.
    """
    require(state.accounts.count(owner) < state.genesis.caps.accounts, Code.CAP_EXCEEDED)


def credit_used(account: AccountRow) -> Amount:
    """Returns how much of its credit limit an account uses, including pending debits.

    This is the lowest credit limit that the account can be given.
    """
    used = account.debits_posted + account.debits_pending - account.credits_posted
    return Amount(max(0, used))


def check_open_hold_quota(state: State, payer: PrincipalId, *, is_mandated: bool = False) -> None:
    """Checks that a payer is below its quota of open holds and channels.

    Holds under mandates may use only part of the quota. The rest is reserved for the payer.

    Raises:
        Refused: CAP_EXCEEDED.
    """
    count = state.holds.count(payer) + state.channels.count(payer)
    divisor = MANDATED_HOLDS_DIVISOR if is_mandated else 1
    require(count < state.genesis.caps.open_holds // divisor, Code.CAP_EXCEEDED)


def check_can_pin(payer: AccountRow, payee: AccountRow, own: Amount, total: Amount) -> None:
    """Checks that the payer has `own` available, and that adding `total` to the payee's pending
    credits will not overflow.

    `own` is the payer's part, and `total` includes the parts that grants pay.

    Raises:
        Refused: INSUFFICIENT_FUNDS or FUNDS_HELD; AMOUNT_OVERFLOW.
    """
    check_funds(payer, own)
    require(amounts.fits(payee.credits_pending + total), Code.AMOUNT_OVERFLOW)


def add_pending(
    state: State, payer_account: AccountId, payee_account: AccountId, amount: Amount
) -> None:
    """Adds `amount` to the payer's pending debits and the payee's pending credits."""
    payer = state.accounts[payer_account]
    state.put_account(replace(payer, debits_pending=amounts.add(payer.debits_pending, amount)))
    payee = state.accounts[payee_account]
    state.put_account(replace(payee, credits_pending=amounts.add(payee.credits_pending, amount)))


def release_pending(
    state: State, payer_account: AccountId, payee_account: AccountId, amount: Amount
) -> None:
    """Removes `amount` from the payer's pending debits and the payee's pending credits."""
    payer = state.accounts[payer_account]
    state.put_account(replace(payer, debits_pending=amounts.subtract(payer.debits_pending, amount)))
    payee = state.accounts[payee_account]
    left = amounts.subtract(payee.credits_pending, amount)
    state.put_account(replace(payee, credits_pending=left))


def post(state: State, debit: AccountId, credit: AccountId, amount: Amount) -> None:
    """Posts `amount` between two accounts. If their unit is deferred, also records the debt for
    netting.
    """
    payer = state.accounts[debit]
    state.put_account(replace(payer, debits_posted=amounts.add(payer.debits_posted, amount)))
    payee = state.accounts[credit]
    state.put_account(replace(payee, credits_posted=amounts.add(payee.credits_posted, amount)))
    if payer.flags & AccountFlags.DEFERRED:
        window = state.deferred_units[payer.unit].open_window
        state.add_to_pair(payer.unit, window, debit, credit, amount)


def post_pending(
    state: State, payer_account: AccountId, payee_account: AccountId, amount: Amount
) -> None:
    """Converts a pending amount into a posted payment."""
    release_pending(state, payer_account, payee_account, amount)
    post(state, payer_account, payee_account, amount)
