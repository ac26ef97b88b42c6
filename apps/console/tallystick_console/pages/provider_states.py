"""Whether each of a hub's providers gets calls, for the pages of all roles."""

from enum import StrEnum

from tallystick_gateway.hub.terms import Terms
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store import status
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.providers import ProviderStore


class ProviderState(StrEnum):
    """If several apply, the first counts."""

    PAUSED = "paused"
    SUSPENDED = "suspended"
    UNACCEPTED = "unaccepted"
    FAILING = "failing"
    UNPRICED = "unpriced"
    ACTIVE = "active"


def read_provider_states(database: Database) -> dict[str, ProviderState]:
    """Returns the state of each provider that has joined and was not removed, by name."""
    problems = {(x.kind, x.values.get("provider")) for x in status.read_problems(database) or ()}
    failing = {x.provider for x in status.read_upstreams(database) if x.is_unhealthy or not x.is_up}
    priced = {each.provider for each in status.read_offers(database) if each.prices}
    states = {}
    for member in (each for each in ProviderStore(database).all() if not each.is_removed):
        name = member.file.name
        applies = {
            ProviderState.PAUSED: Terms.of(member).is_paused,
            ProviderState.SUSPENDED: member.is_suspended,
            ProviderState.UNACCEPTED: (ProblemKind.PRICES_NOT_ACCEPTED, name) in problems,
            ProviderState.FAILING: name in failing
            or (ProblemKind.PROVIDER_FAILS, name) in problems,
            ProviderState.UNPRICED: name not in priced,
        }
        states[name] = next((x for x, is_so in applies.items() if is_so), ProviderState.ACTIVE)
    return states
