"""The rules for captures above a hold's maximum and for the resulting claims.

The payer of a hold with overrun DEBT signs a debt limit. A CAPTURE above the maximum takes the
payer's available funds, and the rest becomes a claim: a recorded debt that is not part of any
balance. The same applies to a final CAPTURE shortly after the hold has expired, when nothing is
reserved any more. Source: semantics.md section 3.
"""

from dataclasses import dataclass, replace

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import Amount, ClaimId, HoldId, TimestampNs
from tallystick_ledger.limits import LATE_CAPTURE_NS
from tallystick_ledger.records import ClaimOperation, Overrun, PayClaim
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.spec import amounts
from tallystick_ledger.spec.accounts import (
    check_between,
    check_credit_room,
    check_funds,
    check_movable,
    check_open,
    own_account,
    post,
)
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.spending import (
    check_account_limits,
    check_returns,
    count,
    release_unspent,
)
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import (
    AccountFlags,
    AccountRow,
    ClaimRow,
    ClaimStatus,
    HoldRow,
    HoldStatus,
    TermsRow,
)

_NOTHING = Amount(0)


@dataclass(frozen=True, slots=True)
class Split:
    """How a capture is funded: from the hold, by grants after its expiry, from the payer's
    available funds, or as a claim.
    """

    pinned: Amount
    granted: Amount
    available: Amount
    claimed: Amount

    @property
    def posted(self) -> Amount:
        """The amount that is paid immediately, excluding the claim."""
        return Amount(self.pinned + self.granted + self.available)


def total_charged(hold: HoldRow, terms: TermsRow | None) -> Amount:
    """Returns the total charged on a hold, including amounts above its maximum."""
    return hold.captured if terms is None else amounts.add(hold.captured, terms.beyond)


def charge_limit(hold: HoldRow, terms: TermsRow | None) -> int:
    """Returns the most that can be charged on a hold: its maximum plus any allowed overrun."""
    return hold.maximum + (0 if terms is None else terms.debt_limit)


def allows_late_capture(
    state: State, hold: HoldRow, terms: TermsRow | None, *, final: bool
) -> bool:
    """Returns whether a hold's overrun policy allows a final capture after the hold expired."""
    caps_come_late = state.rules_at(hold.expires_at_ns).caps_come_late
    signed = (Overrun.DEBT, Overrun.CAP) if caps_come_late else (Overrun.DEBT,)
    may_charge = terms is not None and terms.overrun in signed
    return may_charge and final and hold.status is HoldStatus.EXPIRED


def check_grace(state: State, hold: HoldRow, timestamp_ns: TimestampNs) -> None:
    """Rejects a capture on an expired hold if the grace period after its expiry has ended.

    The hold's rate card is retained for the whole grace period.

    Raises:
        Refused: HOLD_EXPIRED.
    """
    require(timestamp_ns < end_of_grace(state, hold), Code.HOLD_EXPIRED)


def end_of_grace(state: State, hold: HoldRow) -> int:
    """Returns the time until which an expired hold can still be captured."""
    remembered_ns = state.genesis.hold_retention_ns
    if state.rules_at(hold.expires_at_ns).caps_come_late:
        return hold.expires_at_ns + remembered_ns
    return hold.expires_at_ns + min(LATE_CAPTURE_NS, remembered_ns)


def release_uncharged_usage(state: State, hold: HoldRow) -> None:
    """Returns a hold's uncharged amount to the spending limits that counted it."""
    release_unspent(state, hold.hold, uncharged(state, hold))


def uncharged(state: State, hold: HoldRow) -> Amount:
    """Returns how much more could be charged on a hold, including any allowed overrun."""
    terms = state.terms.get(hold.hold)
    return Amount(charge_limit(hold, terms) - total_charged(hold, terms))


def split(state: State, hold: HoldRow, difference: Amount, granted: Amount) -> Split:
    """Splits a capture between the hold, the payer's available funds and a claim.

    `granted` is the part of a late capture that grants pay. A frozen or closed account pays nothing
    beyond the hold.
    """
    rest = hold.rest if hold.is_open else _NOTHING
    pinned = Amount(min(difference, rest))
    beyond = Amount(difference - pinned - granted)
    payer = state.accounts[hold.payer_account]
    is_usable = not (payer.is_frozen or payer.flags & AccountFlags.CLOSED)
    available = Amount(min(beyond, payer.available)) if is_usable else _NOTHING
    return Split(pinned, granted, available, amounts.subtract(beyond, available))


def check_claim_cap(state: State, hold: HoldRow, claimed: Amount) -> None:
    """Checks that the payer is below its quota of claims if a new claim is needed.

    Raises:
        Refused: CAP_EXCEEDED for claims against the payer.
    """
    if claimed > 0 and ClaimId(hold.hold) not in state.claims:
        count = state.claims.count(state.accounts[hold.payer_account].owner)
        require(count < state.genesis.caps.references, Code.CAP_EXCEEDED)


def charge_overrun(state: State, hold: HoldRow, parts: Split) -> None:
    """Records the part of a capture above the hold and posts what the payer can cover."""
    beyond = Amount(parts.granted + parts.available + parts.claimed)
    if beyond > 0:
        terms = state.terms[hold.hold]
        state.terms.put(hold.hold, replace(terms, beyond=amounts.add(terms.beyond, beyond)))
    if parts.available > 0:
        post(state, hold.payer_account, hold.payee_account, parts.available)


def add_claim(state: State, place: RecordContext, hold: HoldRow, amount: Amount) -> list[Effect]:
    """Creates, increases or reopens a hold's claim and returns a CLAIM effect.

    Does nothing if `amount` is 0.
    """
    if amount == 0:
        return []
    before = state.claims.get(ClaimId(hold.hold))
    row = before or ClaimRow(
        claim=ClaimId(hold.hold),
        payer_account=hold.payer_account,
        payee_account=hold.payee_account,
        amount=_NOTHING,
        paid=_NOTHING,
        waived=_NOTHING,
        opened_at_ns=place.timestamp_ns,
        ended_at_ns=TimestampNs(0),
        status=ClaimStatus.OPEN,
    )
    total = amounts.add(row.amount, amount)
    open_ = replace(row, amount=total, status=ClaimStatus.OPEN, ended_at_ns=TimestampNs(0))
    state.put_claim(open_)
    return [_effect(Cause.CLAIM, place, state.accounts[hold.payer_account], row, amount)]


def check_no_claim(state: State, payer: AccountRow, payee: AccountRow) -> None:
    """Rejects the record if the payer's account owes an open claim to the payee's.

    Raises:
        Refused: CLAIM_OPEN.
    """
    of_payer = state.claims.members(payer.owner)
    between = (payer.account, payee.account)
    is_owing = any(
        row.is_open and (row.payer_account, row.payee_account) == between for row in of_payer
    )
    require(not is_owing, Code.CLAIM_OPEN)


def has_open_claim(state: State, account: AccountRow) -> bool:
    """Returns whether an account is the debtor or creditor of an open claim."""
    return any(
        row.is_open and account.account in (row.payer_account, row.payee_account)
        for row in state.claims
    )


def pay_claim(state: State, place: RecordContext, record: PayClaim) -> list[Effect]:
    """Executes PAY_CLAIM by dispatching on its operation.

    Raises:
        Refused: See `pay` and `waive`.
    """
    operation = {ClaimOperation.PAY: pay, ClaimOperation.WAIVE: waive}[record.operation]
    return operation(state, place, record)


def pay(state: State, place: RecordContext, record: PayClaim) -> list[Effect]:
    """Pays all or part of a claim from one of the payer's accounts.

    Returns:
        A PAY_CLAIM effect for the amount.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; CLAIM_NOT_FOUND, NOT_PAYER,
            DEBIT_NOT_FOUND; SELF_TRANSFER; CLAIM_ENDED, CLAIM_EXCEEDS; for the paying account, then
            for the payee's: ACCOUNT_CLOSED, ACCOUNT_FROZEN, and ISSUANCE_ACCOUNT, GRANT_ACCOUNT for
            the paying account; UNIT_MISMATCH, NOT_A_MEMBER; ZONE_HORIZON, LIMIT_EXCEEDED;
            INSUFFICIENT_FUNDS or FUNDS_HELD; AMOUNT_OVERFLOW.
    """
    amount = Amount(record.amount)
    check_key_and_scope(state, place, record)
    claim = _claim_of_party(state, place, record.claim)
    require(state.accounts[claim.payer_account].owner == place.principal, Code.NOT_PAYER)
    debit = own_account(state, place.principal, record.debit_account, Code.DEBIT_NOT_FOUND)
    payee = state.accounts[claim.payee_account]
    require(debit.account != payee.account, Code.SELF_TRANSFER)
    require(claim.is_open, Code.CLAIM_ENDED)
    require(amount <= claim.rest, Code.CLAIM_EXCEEDS)
    check_movable(debit)
    check_open(payee)
    check_between(state, debit, payee)
    counting = []
    if state.rules.claims_count and debit.account != claim.payer_account:
        counting = check_account_limits(state, place, debit, amount)
    check_funds(debit, amount)
    check_credit_room(payee, amount)

    count(state, counting, amount)
    post(state, debit.account, payee.account, amount)
    paid = replace(claim, paid=amounts.add(claim.paid, amount))
    if paid.rest == 0:
        paid = replace(paid, status=ClaimStatus.PAID, ended_at_ns=place.timestamp_ns)
    state.put_claim(paid)
    return [_effect(Cause.PAY_CLAIM, place, debit, claim, amount)]


def waive(state: State, place: RecordContext, record: PayClaim) -> list[Effect]:
    """Waives the unpaid remainder of a claim.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; CLAIM_NOT_FOUND, NOT_PAYEE; CLAIM_ENDED;
            ZONE_HORIZON, LIMIT_EXCEEDED.
    """
    check_key_and_scope(state, place, record)
    claim = _claim_of_party(state, place, record.claim)
    payee = state.accounts[claim.payee_account]
    require(payee.owner == place.principal, Code.NOT_PAYEE)
    require(claim.is_open, Code.CLAIM_ENDED)
    counting = []
    if state.rules.waivers_count:
        counting = check_returns(state, place, payee, claim.rest)

    count(state, counting, claim.rest)
    waived = amounts.add(claim.waived, claim.rest)
    ended = replace(claim, status=ClaimStatus.WAIVED, ended_at_ns=place.timestamp_ns)
    state.put_claim(replace(ended, waived=waived))
    return []


def _claim_of_party(state: State, place: RecordContext, claim_id: ClaimId) -> ClaimRow:
    """Returns a claim of which the signer is the payer or the payee."""
    claim = require_row(state.claims.get(claim_id), Code.CLAIM_NOT_FOUND)
    parties = (claim.payer_account, claim.payee_account)
    owners = [state.accounts[account].owner for account in parties]
    require(place.principal in owners, Code.CLAIM_NOT_FOUND)
    return claim


def _effect(
    cause: Cause, place: RecordContext, debit: AccountRow, claim: ClaimRow, amount: Amount
) -> Effect:
    return Effect(
        cause=cause,
        record_index=place.index,
        debit_account=debit.account,
        credit_account=claim.payee_account,
        amount=amount,
        origin=HoldId(claim.claim),
        claim=claim.claim,
    )
