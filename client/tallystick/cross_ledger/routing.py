"""Selects the best route among a relayer's offers."""

from collections.abc import Callable
from dataclasses import dataclass

from tallystick.cross_ledger.introductions import Introduction
from tallystick.cross_ledger.payments import Route
from tallystick.cross_ledger.route_offers import RouteOffer
from tallystick.texts.amounts import format_amount
from tallystick_ledger.limits import MAX_AMOUNT


@dataclass(frozen=True, slots=True)
class RouteRequest:
    name: str
    payee: Introduction
    amount: int
    spend: bool
    at_most: int | None
    patience_s: float
    most_held_s: float

    def route(
        self, name: str, agent: Introduction, offers: list[RouteOffer], now_ns: int
    ) -> Route | str:
        """Returns the relayer's best acceptable route, or the reason there is none.

        The reason is written to follow the relayer's name in a sentence.
        """
        ends = agent.ledger_id, agent.account, agent.unit, self.payee.ledger_id, self.payee.unit
        routes = [
            Route(
                name,
                self.name,
                each.amount_for(self.amount) if self.spend else self.amount,
                each.margin_s + self.patience_s,
                each,
            )
            for each in offers
            if _route_endpoints(each) == ends
        ]
        routes.sort(key=route_sort_key)
        reasons = [self._rejection_reason(each, agent, now_ns) for each in routes]
        if "" in reasons:
            return routes[reasons.index("")]
        return reasons[0] if reasons else f"does not offer {self.payee.symbol} on that ledger"

    def _rejection_reason(self, route: Route, agent: Introduction, now_ns: int) -> str:
        offer, here, there = route.offer, amount_formatter(agent), amount_formatter(self.payee)
        if offer.valid_until_ns <= now_ns:
            return "has only an expired offer"
        # The payee has written its introduction, and would gain from wrong decimals.
        if (offer.to_symbol, offer.to_exponent) != (self.payee.symbol, self.payee.exponent):
            return (
                f"says that the payee's unit is {offer.to_symbol} with {offer.to_exponent} "
                "decimals, which contradicts the payee's introduction"
            )
        if not offer.least <= route.amount <= offer.most:
            return f"only delivers amounts from {there(offer.least)} to {there(offer.most)}"
        highest = MAX_AMOUNT if self.at_most is None else self.at_most
        if route.price > highest:
            return f"charges {here(route.price)}, more than {here(highest)}"
        if route.held_s > self.most_held_s:
            return (
                f"needs the funds on hold for up to {route.held_s:,.0f} s, longer than "
                f"{self.most_held_s:,.0f} s"
            )
        return ""


def route_sort_key(route: Route) -> tuple[int, int, int, float]:
    """Returns a sort key that ranks routes by amount, price, speed and hold duration."""
    return -route.amount, route.price, route.arrival_ms, route.held_s


def amount_formatter(party: Introduction) -> Callable[[int], str]:
    return lambda steps: format_amount(steps, party.symbol, party.exponent)


def _route_endpoints(offer: RouteOffer) -> tuple[bytes, ...]:
    return offer.from_ledger, offer.agent_account, offer.from_unit, offer.to_ledger, offer.to_unit
