"""One reading of the ledger: how much a payer's next hold can reserve, and what bounds that."""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final, NamedTuple, Self

from tallystick import (
    AccountRow,
    AsyncClient,
    GrantState,
    LimitExceeded,
    LimitWindow,
    TallystickError,
)
from tallystick_gateway import limits
from tallystick_gateway.billing.grants import Funds, Grant, read_grants, usable_grants
from tallystick_gateway.billing.payer import UNLIMITED, Payee, Payer, read_limits, read_mandate

_BALANCE: Final = "The available balance"
_WITH_GRANTS: Final = "The most that the balance and grants can pay for one call"


class Cure(StrEnum):
    """What raises a bound, as advice to the customer."""

    FUNDS = "add funds"
    LIMIT = "have the limit raised"
    MANDATE = "give a larger mandate"


class Ceiling(NamedTuple):
    """A bound on a hold. Ceilings sort by `now`.

    Attributes:
        now: What it allows at the moment.
        after_holds: What it would allow if the running calls released their holds.
        name: The subject of a sentence that tells the customer its amount.
        is_of_key: Whether it bounds only this API key, instead of all keys of the account.
        cure: What raises it.
    """

    now: int
    after_holds: int
    name: str
    is_of_key: bool = False
    cure: Cure = Cure.FUNDS


@dataclass(frozen=True, slots=True)
class SpendableAmount:
    """What a payer's next hold can reserve, in minor units.

    Attributes:
        bounds: The balance and each limit, or a mandate's two caps. The lowest one decides.
        budget_level: As in `Payer`.
        account: The payer's account, or None under a mandate, which does not reveal it.
        grants: All that could pay this provider. Which of them apply depends on a call's model, so
            they count only after `with_grants`.
    """

    bounds: tuple[Ceiling, ...]
    budget_level: int = 0
    account: AccountRow | None = None
    grants: tuple[Grant, ...] = ()

    @property
    def amount(self) -> int:
        return max(0, min(self.bounds).now)

    @property
    def after_holds(self) -> int:
        return max(0, min(each.after_holds for each in self.bounds))

    @property
    def rests(self) -> dict[str, int]:
        """What each bound allows now, by name. Of two with one name, the lower counts."""
        return {each.name: max(0, each.now) for each in sorted(self.bounds, reverse=True)}

    def short_of(self, amount: int) -> list[Ceiling]:
        """Returns the bounds that refuse an amount even after the running calls have ended."""
        return [each for each in self.bounds if each.after_holds < amount]

    def eligible(self, model: bytes, now_ns: int) -> tuple[GrantState, ...]:
        """Returns the grants that pay for a call to a model at this time."""
        states = (each.state for each in self.grants if each.covers(model))
        return tuple(each for each in states if each.terms.is_live(now_ns))

    def funds(self, grants: Iterable[GrantState], *, after_holds: bool = False) -> Funds:
        """Returns the balance together with these grants, regardless of any limit."""
        if self.account is None:
            return Funds(0, ())
        return Funds.of(self.account, grants, after_holds=after_holds)

    def with_grants(self, grants: tuple[GrantState, ...]) -> Self:
        """Returns this amount as it is for a call that these grants subsidize."""
        if not grants:
            return self
        now, later = self.funds(grants), self.funds(grants, after_holds=True)
        return self.with_balance(now.largest_hold(), later.largest_hold())

    def with_balance(self, now: int, after_holds: int) -> Self:
        """Replaces the balance by what it pays together with grants. The limits stay."""
        others = (each for each in self.bounds if each.name != _BALANCE)
        return replace(self, bounds=(Ceiling(now, after_holds, _WITH_GRANTS), *others))

    def rest(self, *, of_key: bool) -> int:
        """Returns the lowest bound of this API key alone, or else of those that keys share."""
        rests = (max(0, each.now) for each in self.bounds if each.is_of_key == of_key)
        return min(rests, default=UNLIMITED)

    def refused_by(self, error: TallystickError) -> tuple[str, int]:
        """Returns the name of the bound that caused an error, and what that bound still allows.

        For `LimitExceeded`, that is the limit in the error, although running calls may have made
        another bound lower. Otherwise, or if that limit was not read, it is the lowest bound.
        """
        source = lowest = min(self.bounds).name
        if isinstance(error, LimitExceeded) and error.window is not None:
            # `above` counts the delegations from the signer up to the key that has the limit. A key
            # above the one with the API key's budget is the team's.
            is_teams = error.above > self.budget_level
            source = _name_of_limit("team" if is_teams else error.scope.name.lower(), error.window)
        return (source, self.rests[source]) if source in self.rests else (lowest, self.amount)


async def read_allowance(
    client: AsyncClient,
    payer: Payer,
    payee: Payee,
    held: int,
    held_by_key: int,
) -> SpendableAmount | None:
    """Returns the most that a payer can reserve, or None if the gateway cannot read that now.

    Args:
        client: The gateway's client.
        payer: A SPEND key reads the balance, grants and limits. A mandate reveals only itself.
        payee: The provider to be paid.
        held: What the payer's account has on hold for running calls.
        held_by_key: The part of `held` that the payer's SPEND key has signed.
    """
    try:
        if payer.signer is None:
            return await _read_under_mandate(client, payer, payee, held)
        deadline_s = limits.PROBE_DEADLINE_S
        account, grants = await asyncio.gather(
            client.accounts.get(payer.account, signer=payer.signer, deadline_s=deadline_s),
            read_grants(client, payer.signer),
        )
        if account is None:
            return None
        rows = await read_limits(client, payer.signer, account, [payee], payer.budget_level)
    except TallystickError:
        return None
    bounds = [Ceiling(account.available, account.available + account.debits_pending, _BALANCE)]
    for limit, whose in rows.items():
        is_of_key = whose == "key"
        rest = limit.amount - limit.used_at(client.now_ns())
        # A release of the running calls' holds frees the limit again, but at most its full amount:
        # a hold from before the limit's present period would give nothing back to it.
        later = min(limit.amount, rest + (held_by_key if is_of_key else held))
        name = _name_of_limit(whose, limit.window)
        bounds.append(Ceiling(rest, later, name, is_of_key, Cure.LIMIT))
    usable = usable_grants(grants, account, [payee.signer.principal])
    return SpendableAmount(tuple(bounds), payer.budget_level, account, usable)


async def _read_under_mandate(
    client: AsyncClient, payer: Payer, payee: Payee, held: int
) -> SpendableAmount | None:
    """Returns the bounds that the payer's mandate to this provider sets, or None without one.

    `held` is what running calls have on hold, which returns to the mandate if they release it.
    """
    mandate = await read_mandate(client, payer, payee)
    if mandate is None:
        return None
    rest = mandate.cap - mandate.used
    cure, most = Cure.MANDATE, mandate.cap_each
    in_all = Ceiling(rest, rest + held, "The rest of the mandate", cure=cure)
    per_call = Ceiling(most, most, "The mandate's cap per call", cure=cure)
    return SpendableAmount((in_all, per_call), payer.budget_level)


def _name_of_limit(whose: str, window: LimitWindow) -> str:
    period = {LimitWindow.DAY: "daily ", LimitWindow.MONTH: "monthly ", LimitWindow.TOTAL: "total "}
    owner = "this API key" if whose == "key" else f"the {whose}"
    return f"The rest of {owner}'s {period.get(window, '')}limit"
