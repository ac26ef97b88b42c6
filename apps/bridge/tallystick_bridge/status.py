"""Reads a relayer's status directly from the ledgers."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

from tallystick import (
    Cause,
    ConfigurationError,
    HistoryFilter,
    HoldId,
    Outcome,
    Reserve,
    TallystickError,
)
from tallystick_bridge import incoming_holds, limits, payee_transfers
from tallystick_bridge.ledger_connections import Ledger
from tallystick_bridge.refunds import RefundNotReady, Refunds
from tallystick_bridge.relayer import open_ledgers
from tallystick_bridge.routes import Route, RouteBalances, open_route
from tallystick_bridge.settings import Settings


@dataclass(frozen=True, slots=True)
class StatusItem:
    """A pending hold, refund or dispute, or a lost payment.

    `what` is a hold's ID, or a refund or dispute with its sequence number. `amount` includes its
    unit. `needs_person` means that it probably needs manual intervention.
    """

    what: str
    amount: str
    age_s: int
    state: str
    needs_person: bool


@dataclass(slots=True)
class RouteStatus:
    """A route's balances and pending items, oldest first.

    `route` and `position` are None if a ledger is unreachable. `obstacle` is the reason that the
    route makes no offers, or empty.
    """

    name: str
    route: Route | None = None
    position: RouteBalances | None = None
    obstacle: str = ""
    items: list[StatusItem] = field(default_factory=list)


async def read_status(settings: Settings, *, lost_days: float = 0) -> list[RouteStatus]:
    """Returns the status of each route. The relayer need not be running.

    Args:
        settings: The relayer's settings.
        lost_days: Also search this many days of history for holds that were paid but expired.

    Raises:
        ConfigurationError: A setting is invalid.
    """
    async with AsyncExitStack() as stack:
        ledgers = await open_ledgers(stack, settings)
        each = (_route_status(settings, name, ledgers, lost_days) for name in settings.routes)
        return await asyncio.gather(*each)


async def _route_status(
    settings: Settings, name: str, ledgers: dict[str, Ledger], lost_days: float
) -> RouteStatus:
    try:
        route = await open_route(settings, name, ledgers)
        position = await route.position()
        items = [
            *await _open_holds(route),
            *await _pending_refunds(route),
            *await _open_disputes(route),
        ]
        items += await _lost_payments(route, lost_days) if lost_days else []
    except ConfigurationError:
        raise
    except TallystickError as error:
        return RouteStatus(name, obstacle=f"a ledger is unreachable: {error.details}")
    items.sort(key=lambda item: -item.age_s)
    return RouteStatus(name, route, position, route.obstacle(position), items)


async def _open_holds(route: Route) -> list[StatusItem]:
    entries = await incoming_holds.open_holds(route)
    made_ns = entries[0].timestamp_ns if entries else 0
    found = await payee_transfers.look_up(route, {HoldId(e.made) for e in entries}, made_ns=made_ns)
    items = []
    for entry in entries:
        hold, record = HoldId(entry.made), entry.record
        state = "not begun"
        if done := found.done.get(hold):
            state = "marked, not released" if done.is_mark else "paid, not captured"
        elif code := found.refused.get(hold):
            state = f"refused on {route.target.ledger.name}: {code.name}"
        age_s = _age_s(route.source.ledger, entry.timestamp_ns)
        amount = route.source.format_amount(record.maximum if isinstance(record, Reserve) else 0)
        items.append(StatusItem(hold.hex(), amount, age_s, state, age_s > limits.STUCK_AFTER_S))
    return items


async def _pending_refunds(route: Route) -> list[StatusItem]:
    refunds, there, items = Refunds(route), route.target.ledger, []
    for returned in await refunds.unfinished():
        state = "not passed on"
        try:
            if await refunds.refund_owed(returned) is None:
                continue
        except RefundNotReady as error:
            state = str(error)
        age_s, amount = (
            _age_s(there, returned.at_ns),
            route.target.format_amount(returned.refund.amount),
        )
        what = f"refund {returned.sequence} on {there.name}"
        items.append(StatusItem(what, amount, age_s, state, age_s > limits.STUCK_AFTER_S))
    return items


async def _open_disputes(route: Route) -> list[StatusItem]:
    here = route.source.ledger
    return [
        StatusItem(
            f"dispute of {row.cited} on {here.name}",
            route.source.format_amount(row.disputed),
            _age_s(here, row.opened_at_ns),
            "not answered",
            needs_person=True,
        )
        for row in await here.client.disputes()
        if row.payee_account == route.source.account and row.is_open_at(here.client.now_ns())
    ]


async def _lost_payments(route: Route, days: float) -> list[StatusItem]:
    here, account = route.source.ledger, route.source.account
    since_ns = max(0, here.client.now_ns() - int(days * 86_400) * limits.NS_PER_S)
    wanted = HistoryFilter(outcome=Outcome.EXECUTED, since_ns=since_ns)
    expired = {
        HoldId(effect.origin): entry.timestamp_ns
        async for entry in here.client.history(
            account, wanted=wanted, page_size=limits.ROUND_PAYMENTS
        )
        for effect in entry.effects
        if effect.cause is Cause.EXPIRY and effect.credit_account == account
    }
    made_ns = since_ns - here.genesis.hold_max_lifetime_ns
    found = await payee_transfers.look_up(route, expired, made_ns=made_ns)
    return [
        StatusItem(
            hold.hex(),
            route.target.format_amount(done.amount),
            _age_s(here, expired[hold]),
            "paid, and expired: lost",
            needs_person=True,
        )
        for hold, done in found.done.items()
        if not done.is_mark
    ]


def _age_s(ledger: Ledger, at_ns: int) -> int:
    return max(0, ledger.client.now_ns() - at_ns) // limits.NS_PER_S
