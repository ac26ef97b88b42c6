"""Splits holds and charges between the payer and the grants that subsidize them.

Each grant reserves a share of a hold, and the payer the remainder. Since rules version 5, a grant
pays its ratio of what is charged, within its share, and EXTEND can raise that share. Before that,
`split` divides captures in the proportions of the hold's initial maximum, the *whole*, as it does
refunds. Both work from the cumulative amount. Rounding errors therefore do not accumulate, and no
part ever decreases or exceeds its reservation. Source: semantics.md section 3.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, Self

from tallystick_ledger.ids import (
    NO_ID,
    Amount,
    GrantId,
    HoldId,
    PrincipalId,
    TimestampNs,
    grant_account,
)
from tallystick_ledger.limits import MAX_AMOUNT, MAX_SHARES, RATIO_UNITS
from tallystick_ledger.records import CardTerms, Meter
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.spec import amounts
from tallystick_ledger.spec.accounts import add_pending, post, post_pending, release_pending
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import (
    AccountFlags,
    AccountRow,
    GrantRow,
    HoldRow,
    Share,
    SharesRow,
)

_NO_ORIGIN: Final = HoldId(NO_ID)


@dataclass(frozen=True, slots=True)
class ChargeScope:
    """The name ids of a charge's model and regions, used to decide which grants may pay.

    `model` is zero for a flat hold. `regions` are the permitted or actual ones, empty if
    unspecified.
    """

    model: bytes = NO_ID
    regions: tuple[bytes, ...] = ()

    @classmethod
    def from_terms(cls, terms: CardTerms | None) -> Self:
        """Returns the model and regions in a hold's pricing terms. An unpriced hold has neither."""
        return cls() if terms is None else cls(terms.model, terms.regions)

    @classmethod
    def from_meter(cls, record: Meter) -> Self:
        region = record.usage.region
        return cls(record.model, () if region == NO_ID else (region,))


def split(amount: int, parts: Sequence[int], whole: int) -> list[Amount]:
    """Returns a share of `amount` for each of `parts`, in the ratio part / `whole`, rounded down.

    Each part takes its proportion of the amount still left, and the payer gets the remainder.
    `amount` must be at most `whole`. The parts must be positive and sum to at most `whole`.
    """
    falls = []
    for part in parts:
        taken = amount * part // whole
        falls.append(Amount(taken))
        amount, whole = amount - taken, whole - part
    return falls


def select_grants(
    state: State,
    grantee: PrincipalId,
    accounts: tuple[AccountRow, AccountRow],
    agreed: ChargeScope,
    maximum: Amount,
    timestamp_ns: TimestampNs,
) -> tuple[Share, ...]:
    """Selects the grants that fund a charge and the share that each one pays.

    The first eligible grants pay. If they leave a part to the payer although more grants are
    eligible, the largest pay instead, so that a third party's small grants cannot crowd out a
    sponsor's.

    `accounts` holds the payer's and the payee's account. `maximum` is a hold's maximum or a METER's
    amount. The shares are returned in payment order.
    """
    payer, payee = accounts
    offers: list[Share] = []
    for grant in sorted(state.grants.members(grantee), key=lambda row: row.burn_order):
        account = state.accounts[grant_account(grant.grant)]
        fits = grant.is_live(timestamp_ns) and account.unit == payer.unit
        if (
            not fits
            or _is_kept(state, grant)
            or not _is_earmarked(state, grant, payee.owner, agreed)
        ):
            continue
        portion = maximum * grant.ratio // RATIO_UNITS
        most = min(portion, grant.cap or MAX_AMOUNT, account.available)
        if most > 0:
            offers.append(Share(grant.grant, Amount(most)))
    shares = _divide(maximum, offers[:MAX_SHARES])
    if state.rules.sponsors_share and sum(share.maximum for share in shares) < maximum:
        greatest = sorted(offers, key=lambda offer: offer.maximum, reverse=True)[:MAX_SHARES]
        shares = _divide(maximum, [offer for offer in offers if offer in greatest])
    return shares


def _is_kept(state: State, grant: GrantRow) -> bool:
    """Returns whether a grant is blocked because the account that funded it is suspended."""
    is_suspended = bool(state.accounts[grant.pool_account].flags & AccountFlags.SUSPENDED)
    return state.rules.suspension_keeps and is_suspended


def funding_accounts(state: State, hold: HoldRow) -> list[AccountRow]:
    """Returns the accounts behind a hold: the payer's, and those of its grants' sponsors."""
    row = state.shares.get(hold.hold) if hold.is_open else None
    # A grant that has paid its whole share can be pruned while the hold is still open.
    grants = [] if row is None else [state.grants.get(share.grant) for share in row.shares]
    accounts = (hold.payer_account, *(grant.pool_account for grant in grants if grant))
    return [state.accounts[account] for account in accounts]


def _divide(maximum: Amount, offers: Sequence[Share]) -> tuple[Share, ...]:
    """Splits `maximum` among grants in order, each taking up to the amount that it offers."""
    shares = []
    left: int = maximum
    for offer in offers:
        part = min(offer.maximum, left)
        if part > 0:
            shares.append(Share(offer.grant, Amount(part)))
            left -= part
    return tuple(shares)


def _is_earmarked(
    state: State, grant: GrantRow, provider: PrincipalId, agreed: ChargeScope
) -> bool:
    """Returns whether a grant's restrictions allow this provider, model and regions."""
    if provider == grant.grantee or _are_related(state, grant, provider):
        return False
    if grant.providers != NO_ID and provider not in state.lists[grant.providers].ids:
        return False
    if grant.models != NO_ID and agreed.model not in state.lists[grant.models].ids:
        return False
    if grant.regions == NO_ID:
        return True
    regions = set(agreed.regions)
    return bool(regions) and regions <= set(state.lists[grant.regions].ids)


def _are_related(state: State, grant: GrantRow, provider: PrincipalId) -> bool:
    first, second = sorted((grant.grantee, provider))
    return (grant.registrar, first, second) in state.relations


def reserve_shares(
    state: State, index: int, hold: HoldRow, parts: tuple[Share, ...]
) -> list[Effect]:
    """Reserves each grant's share of a new hold and returns the PIN effects that record it.

    The payer's part is already reserved. Its effect comes first, even if it is 0. Without grants
    there are no effects.
    """
    if not parts:
        return []
    own = Amount(hold.maximum - sum(share.maximum for share in parts))
    effects = [_effect(hold, Cause.PIN, index, own)]
    for share in parts:
        add_pending(state, grant_account(share.grant), hold.payee_account, share.maximum)
        effects.append(_effect(hold, Cause.PIN, index, share.maximum, share.grant))
    state.shares.put(hold.hold, SharesRow(hold.hold, hold.maximum, parts))
    return effects


def share_increases(
    state: State, hold: HoldRow, additional: Amount, timestamp_ns: TimestampNs
) -> list[Amount]:
    """Returns how much of an EXTEND each of the hold's grants reserves, in the shares' order."""
    row = state.shares.get(hold.hold)
    maximum, left = hold.maximum + additional, int(additional)
    if row is None or not state.rules.grants_pay_ratio or not amounts.fits(maximum):
        return []
    increases = []
    for share in row.shares:
        part = min(_free_funds(state, hold, share, timestamp_ns), left)
        if part > 0:
            grant = state.grants[share.grant]
            most = min(maximum * grant.ratio // RATIO_UNITS, grant.cap or MAX_AMOUNT)
            part = min(part, most - share.maximum)
        increases.append(Amount(part))
        left -= part
    return increases


def reserve_increases(
    state: State, index: int, hold: HoldRow, own: Amount, increases: list[Amount]
) -> list[Effect]:
    """Reserves the grants' parts of an EXTEND, and returns the INCREASE effects that record it.

    `hold` has its new maximum, and the payer's part `own` is already reserved. Its effect comes
    first, even if it is 0. If no grant takes a part, there are no effects.
    """
    if not any(increases):
        return []
    row, effects = state.shares[hold.hold], [_effect(hold, Cause.INCREASE, index, own)]
    raised = []
    for share, part in zip(row.shares, increases, strict=True):
        raised.append(replace(share, maximum=amounts.add(share.maximum, part)))
        if part > 0:
            add_pending(state, grant_account(share.grant), hold.payee_account, part)
            effects.append(_effect(hold, Cause.INCREASE, index, part, share.grant))
    state.shares.put(hold.hold, replace(row, whole=hold.maximum, shares=tuple(raised)))
    return effects


def pay_hold(
    state: State, index: int, hold: HoldRow, amount: Amount, timestamp_ns: TimestampNs
) -> list[Effect]:
    """Pays a hold up to the cumulative `amount`, split between the payer and grants.

    Returns:
        A CAPTURE effect for the payer's part, even if it is 0, then one for each non-zero share.
    """
    row = state.shares.get(hold.hold)
    shares = () if row is None else row.shares
    paid = [share.paid for share in shares]
    if row is None or state.rules.grants_pay_ratio:
        due = _shares_by_ratio(state, hold, shares, amount)
    else:
        due = _cumulative_shares(row, amount)
    own = amount - sum(due) - (hold.captured - sum(paid))
    effects = [_pay(state, hold, Cause.CAPTURE, index, Amount(own))]
    for share, before, after in zip(shares, paid, due, strict=True):
        if after > before:
            step = amounts.subtract(after, before)
            effects.append(_pay(state, hold, Cause.CAPTURE, index, step, share.grant))
            settle(state, share.grant, timestamp_ns)
    if row is not None:
        now_paid = zip(shares, due, strict=True)
        changed = tuple(replace(share, paid=after) for share, after in now_paid)
        state.shares.put(row.hold, replace(row, shares=changed))
    state.put_hold(replace(hold, captured=amount))
    return effects


def late_shares(
    state: State, hold: HoldRow, step: Amount, total: Amount, timestamp_ns: TimestampNs
) -> list[Share]:
    """Returns what an expired hold's grants pay of a late capture, from their unreserved funds.

    The capture raises the charge by `step`, to `total`. After an earlier charge beyond the hold,
    they pay nothing, because they would otherwise catch up on what the payer has already paid.
    """
    row = state.shares.get(hold.hold)
    if row is None or not state.rules.grants_pay_ratio or state.terms[hold.hold].beyond > 0:
        return []
    room = [min(each.rest, _free_funds(state, hold, each, timestamp_ns)) for each in row.shares]
    parts = zip(row.shares, _steps_to_ratio(state, row.shares, room, step, total), strict=True)
    return [Share(share.grant, Amount(part)) for share, part in parts if part > 0]


def pay_late(state: State, index: int, hold: HoldRow, parts: list[Share]) -> list[Effect]:
    """Posts the result of `late_shares`, and returns a CAPTURE effect for each grant."""
    effects = []
    for part in parts:
        post(state, grant_account(part.grant), hold.payee_account, part.maximum)
        effect = _effect(hold, Cause.CAPTURE, index, part.maximum, part.grant)
        effects.append(replace(effect, beyond=part.maximum))
    return effects


def add_overrun(
    index: int, hold: HoldRow, effects: list[Effect], available: Amount
) -> list[Effect]:
    """Adds the amount paid above the hold's maximum to the payer's CAPTURE effect."""
    own, *granted = effects or [_effect(hold, Cause.CAPTURE, index, Amount(0))]
    return [replace(own, amount=amounts.add(own.amount, available), beyond=available), *granted]


def release_shares(
    state: State, cause: Cause, index: int, hold: HoldRow, timestamp_ns: TimestampNs
) -> list[Effect]:
    """Releases a hold's remainder to the payer and to the grants that funded it.

    Returns:
        An effect for the payer's remainder if it is non-zero or the cause is EXPIRY. Then one for
        each grant's non-zero remainder, followed by a GRANT_RETURN effect if that grant has ended.
    """
    row = state.shares.get(hold.hold)
    shares = () if row is None else row.shares
    own = hold.rest - sum(share.rest for share in shares)
    release_pending(state, hold.payer_account, hold.payee_account, Amount(own))
    is_told = own > 0 or cause is Cause.EXPIRY
    effects = [_effect(hold, cause, index, Amount(own))] if is_told else []
    for share in shares:
        if share.rest > 0:
            rest = Amount(share.rest)
            release_pending(state, grant_account(share.grant), hold.payee_account, rest)
            effects.append(_effect(hold, cause, index, rest, share.grant))
            grant = state.grants[share.grant]
            if not grant.is_open:
                effects.append(return_to_sponsor(state, grant, rest, Cause.GRANT_RETURN, index))
                settle(state, share.grant, timestamp_ns)
    return effects


def return_to_sponsor(
    state: State, grant: GrantRow, amount: Amount, cause: Cause, index: int
) -> Effect:
    """Moves money from a grant back to its sponsor's account, as much as fits without overflow."""
    pool = state.accounts[grant.pool_account]
    room = MAX_AMOUNT - pool.credits_posted - pool.credit_limit
    returned = Amount(min(amount, room))
    account = state.accounts[grant_account(grant.grant)]
    debits_posted = amounts.add(account.debits_posted, returned)
    state.put_account(replace(account, debits_posted=debits_posted))
    credits_posted = amounts.add(pool.credits_posted, returned)
    state.put_account(replace(pool, credits_posted=credits_posted))
    return Effect(
        cause=cause,
        record_index=index,
        debit_account=account.account,
        credit_account=pool.account,
        amount=returned,
        origin=_NO_ORIGIN,
        grant=grant.grant,
    )


def settle(state: State, grant_id: GrantId, timestamp_ns: TimestampNs) -> None:
    """Marks an ended grant as settled once none of its money is on hold."""
    grant = state.grants[grant_id]
    pinned = state.accounts[grant_account(grant_id)].debits_pending
    if not grant.is_open and pinned == 0:
        state.put_grant(replace(grant, settled_at_ns=timestamp_ns))


def _free_funds(state: State, hold: HoldRow, share: Share, timestamp_ns: TimestampNs) -> int:
    """Returns the unreserved funds of a share's grant, or 0 if it may no longer fund the hold."""
    grant = state.grants.get(share.grant)
    if grant is None or not grant.is_live(timestamp_ns) or _is_kept(state, grant):
        return 0
    if _are_related(state, grant, state.accounts[hold.payee_account].owner):
        return 0
    return state.accounts[grant_account(share.grant)].available


def _steps_to_ratio(
    state: State, shares: Sequence[Share], room: Sequence[int], step: int, total: Amount
) -> list[int]:
    """Returns what each grant pays of `step`, in order, to come closer to its ratio of `total`.

    Each pays at most its `room`. A grant without room may have been pruned.
    """
    steps = []
    for share, most in zip(shares, room, strict=True):
        target = total * state.grants[share.grant].ratio // RATIO_UNITS if most > 0 else 0
        steps.append(min(max(target - share.paid, 0), most, step))
        step -= steps[-1]
    return steps


def _shares_by_ratio(
    state: State, hold: HoldRow, shares: Sequence[Share], amount: Amount
) -> list[Amount]:
    """Returns each grant's cumulative share once `amount` has been captured from the hold.

    The grants also pay, in order, whatever exceeds the payer's own reservation.
    """
    room, step = [share.rest for share in shares], amount - hold.captured
    steps = _steps_to_ratio(state, shares, room, step, amount)
    excess = max(step - sum(steps) - (hold.rest - sum(room)), 0)
    due = []
    for share, part in zip(shares, steps, strict=True):
        more = min(excess, share.rest - part)
        excess -= more
        due.append(Amount(share.paid + part + more))
    return due


def _cumulative_shares(row: SharesRow, amount: Amount) -> list[Amount]:
    """Returns each grant's cumulative share once `amount` has been captured, before version 5.

    The payer alone pays any amount that EXTEND added to the initial maximum.
    """
    parts = [share.maximum for share in row.shares]
    return split(min(amount, row.whole), parts, row.whole)


def _pay(
    state: State,
    hold: HoldRow,
    cause: Cause,
    index: int,
    amount: Amount,
    grant: GrantId | None = None,
) -> Effect:
    source = hold.payer_account if grant is None else grant_account(grant)
    post_pending(state, source, hold.payee_account, amount)
    return _effect(hold, cause, index, amount, grant)


def _effect(
    hold: HoldRow, cause: Cause, index: int, amount: Amount, grant: GrantId | None = None
) -> Effect:
    return Effect(
        cause=cause,
        record_index=index,
        debit_account=hold.payer_account if grant is None else grant_account(grant),
        credit_account=hold.payee_account,
        amount=amount,
        origin=hold.hold,
        grant=GrantId(NO_ID) if grant is None else grant,
    )
