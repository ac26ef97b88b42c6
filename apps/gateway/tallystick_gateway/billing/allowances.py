"""Remembers what each payer can spend, so that sizing a cap needs no read of the ledger.

The amounts are estimates: the ledger alone decides whether a hold is created.
"""

import asyncio
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from weakref import WeakValueDictionary

from cachetools import LRUCache

from tallystick import AccountId, AsyncClient, GrantId, GrantState, TallystickError
from tallystick_gateway import limits
from tallystick_gateway.billing.grants import read_grants
from tallystick_gateway.billing.hold import Hold
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.payer import UNLIMITED, Payee, Payer, read_mandate
from tallystick_gateway.billing.spendable import SpendableAmount, read_allowance
from tallystick_ledger.limits import RATIO_UNITS


@dataclass(slots=True, weakref_slot=True)
class _Spending:
    """This worker's charges and open holds (`placed`), and the holds that it is placing.

    `held` is the part of `placed` that is still on hold.
    """

    placed: int = 0
    pending: int = 0
    held: int = 0


@dataclass(slots=True)
class _Bound:
    """A bound on spending. `limit` is how far `spending` can rise, by the last read."""

    spending: _Spending = field(default_factory=_Spending)
    limit: int = 0

    @property
    def rest(self) -> int:
        return self.limit - self.spending.placed - self.spending.pending


@dataclass(slots=True)
class CallAllowance:
    """What a call to one model can use, in minor units.

    Attributes:
        rest: What all further calls can reserve together.
        max_hold: What one hold can reserve, given the caps of a mandate or of grants.
        grants: The eligible grants.
        spare_hold: The largest hold that gets the full ratios, and leaves funds for other calls.
    """

    rest: int
    max_hold: int
    grants: tuple[GrantState, ...] = ()
    spare_hold: int = 0

    @property
    def share(self) -> int:
        """What one call with an automatic cap may use."""
        return self.rest // limits.AUTO_CAP_SHARES


@dataclass(slots=True)
class KnownAllowance:
    """What one SPEND key or mandate can pay to one provider, in minor units.

    Attributes:
        shared: The balance and the limits, which the account's other keys use too.
        own: The key's limit, or the mandate.
        max_hold: A mandate's cap per call.
        subsidized: The last read, if it found grants.
        blocked: The grants that the ledger did not apply, each with the loop time until which it
            does not count.
        search_at: The loop time from which even a call with a fixed cap first looks for grants.
        read_at: The loop time of the last read.
        reading: Lets concurrent calls share a read.
    """

    shared: _Bound
    own: _Bound = field(default_factory=_Bound)
    max_hold: int = UNLIMITED
    subsidized: SpendableAmount | None = None
    search_at: float = -inf
    blocked: dict[GrantId, float] = field(default_factory=dict)
    read_at: float = -inf
    reading: asyncio.Lock = field(default_factory=asyncio.Lock)

    def for_call(self, grants: tuple[GrantState, ...], cost: int) -> CallAllowance:
        """Returns the allowance of a call, given its eligible grants and its highest cost."""
        read = self.subsidized
        if read is None or not grants:
            return CallAllowance(min(self.own.rest, self.shared.rest), self.max_hold)
        # `shared.rest` falls as this worker spends, so the difference is what it has spent or
        # reserved since the reading. That is deducted from the balance and the grants together.
        spent_since = read.rest(of_key=False) - self.shared.rest
        total = read.funds(grants).total()
        # The account's limits still apply when the grants' funds are added to the balance. `rest`
        # reads only what a bound allows now, so the second `total` is a placeholder.
        shared_rest = read.with_balance(total, total).rest(of_key=False) - spent_since
        rest = min(self.own.rest, shared_rest)
        # No mandate's cap is lost here, because grants are never read under a mandate. `rest`
        # already counts the running calls' holds, so this cap does not count them again.
        max_hold = read.funds(grants, after_holds=True).largest_hold()
        spare_hold = self._spare_hold(grants, cost, rest, spent_since)
        return CallAllowance(rest, max_hold, grants, spare_hold)

    def _spare_hold(
        self, grants: tuple[GrantState, ...], cost: int, rest: int, spent_since: int
    ) -> int:
        """Returns `CallAllowance.spare_hold`, which can be 0 or less if nothing is spare.

        Headroom is what a hold reserves beyond the call's `cost`, so that it need not grow.
        `spent_since` is what this worker has spent or reserved since the grants were read.
        """
        # How much can be spent before each grant runs out.
        reaches = [each.left * RATIO_UNITS // each.terms.ratio - spent_since for each in grants]
        # A grant that is nearly used up must not cost the others their headroom.
        ample = [each for each in reaches if each >= cost * limits.HEADROOM_SHARES]
        at_full_ratio = min(ample, default=0)
        # The running calls' holds count against the part of the funds that headroom may take.
        held = self.shared.spending.held + self.shared.spending.pending
        spare = (min(rest, at_full_ratio) + held) // limits.HEADROOM_SHARES - held
        # Beyond these holds, a grant's cap per call would lower its ratio.
        capped = (each.terms for each in grants if each.terms.cap)
        return min([spare, *(terms.cap * RATIO_UNITS // terms.ratio for terms in capped)])

    @property
    def is_search_due(self) -> bool:
        return self.search_at <= asyncio.get_running_loop().time()

    def search_soon(self) -> None:
        """Brings the next search for grants forward."""
        soon = asyncio.get_running_loop().time() + limits.LOW_ALLOWANCE_CACHE_S
        self.search_at = min(self.search_at, soon)

    def block(self, grants: Iterable[GrantState]) -> None:
        """Ignores these grants for a while, and forgets the blocks that have expired."""
        now = asyncio.get_running_loop().time()
        self.blocked = {grant: until for grant, until in self.blocked.items() if until > now}
        self.blocked |= {each.grant: now + limits.LOW_ALLOWANCE_CACHE_S for each in grants}

    def without_blocked(self, grants: Iterable[GrantState]) -> tuple[GrantState, ...]:
        now = asyncio.get_running_loop().time()
        return tuple(each for each in grants if self.blocked.get(each.grant, now) <= now)

    @property
    def is_fresh(self) -> bool:
        """Whether the last read was only a moment ago."""
        return asyncio.get_running_loop().time() < self.read_at + limits.REFUSAL_CACHE_S

    def is_outdated(self, wanted: int) -> bool:
        """Whether to read again before a hold of `wanted`. Ample funds are trusted for longer."""
        share = min(self.own.rest, self.shared.rest) // limits.AUTO_CAP_SHARES
        is_ample = wanted <= share and self.subsidized is None
        max_age_s = limits.ALLOWANCE_CACHE_S if is_ample else limits.LOW_ALLOWANCE_CACHE_S
        return asyncio.get_running_loop().time() >= self.read_at + max_age_s

    async def count(self, placing: Awaitable[Hold], amount: int) -> Hold:
        """Awaits a hold, whose amount is unavailable from now until the hold ends."""
        self._add(pending=amount)
        try:
            hold = await placing
        finally:
            self._add(pending=-amount)
        self._add(placed=amount)
        self.shared.spending.held += amount
        hold.on_end = partial(self._end, amount)
        return hold

    def _end(self, amount: int, cost: int) -> None:
        """Counts a call's cost in place of its hold's first amount."""
        self._add(placed=cost - amount)
        self.shared.spending.held -= amount
        if cost > amount:  # the hold has grown, so a new grant would need headroom
            self.search_soon()

    def _add(self, placed: int = 0, pending: int = 0) -> None:
        for spending in (self.own.spending, self.shared.spending):
            spending.placed += placed
            spending.pending += pending

    def update(self, allowance: SpendableAmount | None) -> None:
        """Stores a new reading. None, for funds that cannot be known, counts as no funds."""
        self.subsidized = allowance if allowance and allowance.grants else None
        if allowance is None:
            self.set_rests(0, 0)
            self.search_soon()
        else:
            self.search_at = asyncio.get_running_loop().time() + limits.ALLOWANCE_CACHE_S
            self.set_rests(allowance.rest(of_key=True), allowance.rest(of_key=False))

    def set_rests(self, own: int, shared: int) -> None:
        """Takes amounts that were just read, and that already exclude the holds placed so far."""
        self.own.limit = own + self.own.spending.placed
        self.shared.limit = shared + self.shared.spending.placed
        self.read_at = asyncio.get_running_loop().time()

    def expire_soon(self) -> None:
        """Allows another read in a moment, so that failing calls do not cause one each."""
        now = asyncio.get_running_loop().time()
        self.read_at = now - limits.LOW_ALLOWANCE_CACHE_S + limits.REFUSAL_CACHE_S


class Allowances:
    """One worker's `KnownAllowance` for each recent payer and provider."""

    def __init__(self, client: AsyncClient, holds: Holds) -> None:
        self._client = client
        self._holds = holds
        self._known = LRUCache[object, KnownAllowance](limits.MAX_CACHE_ENTRIES)
        self._accounts = WeakValueDictionary[AccountId, _Spending]()

    def of(self, payer: Payer, payee: Payee) -> KnownAllowance:
        key = payer.account, payer.spend_key or payer.mandate_to(payee), payee
        if (known := self._known.get(key)) is None:
            spending = self._accounts.setdefault(payer.account, _Spending())
            known = self._known[key] = KnownAllowance(_Bound(spending))
        return known

    async def refresh(self, known: KnownAllowance, payer: Payer, payee: Payee) -> None:
        """Reads an allowance from the ledger. If that fails, the last known amount stays."""
        read_at = known.read_at
        async with known.reading:
            if known.read_at != read_at or self._holds.health.is_unreachable:
                return
            with suppress(TallystickError):
                await self._read(known, payer, payee)
            if known.read_at == read_at:
                known.expire_soon()

    async def search_grants(self, known: KnownAllowance, payer: Payer, payee: Payee) -> None:
        """Looks for the payer's grants if that is due, and reads the allowance if there are any.

        It ignores a failed read, and sets `known.search_at`, the time of the next search. The pause
        is short, unless the payer has no grants, or pays under a mandate, which hides them.
        """
        async with known.reading:
            # Another call may have searched while this one waited for the lock.
            if not known.is_search_due or self._holds.health.is_unreachable:
                return
            pause_s = limits.LOW_ALLOWANCE_CACHE_S
            with suppress(TallystickError):
                if payer.signer and await read_grants(self._client, payer.signer):
                    await self._read(known, payer, payee)
                else:
                    pause_s = limits.ALLOWANCE_CACHE_S
            known.search_at = asyncio.get_running_loop().time() + pause_s

    async def _read(self, known: KnownAllowance, payer: Payer, payee: Payee) -> None:
        held = self._holds.held_for(payer)
        if payer.signer is None:
            if row := await read_mandate(self._client, payer, payee):
                known.set_rests(row.cap - row.used, UNLIMITED)
                known.max_hold = row.cap_each
        elif found := await read_allowance(self._client, payer, payee, *held):
            known.update(found)
