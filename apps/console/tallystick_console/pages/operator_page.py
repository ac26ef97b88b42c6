"""The operator's page. It waits for no node, so it also works while the ledger is down."""

from functools import cache, partial
from typing import Final

from starlette.responses import Response

from tallystick import Client
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.provider_states import read_provider_states
from tallystick_console.reports.refreshed import BackgroundCache
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.limits import MAX_UNCHARGED
from tallystick_gateway.monitoring.node_check import ClusterStatus, problems_of, read_nodes
from tallystick_gateway.monitoring.problem_list import list_problems
from tallystick_gateway.store import uncharged_calls
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.status import is_in_shop, read_upstreams, read_workers

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/health", Role.OPERATOR, menu=translatable("Health"))
def health(console: ConsoleContext, visit: PageRequest) -> Response:
    addresses = console.settings.console.node_metrics if console.settings.console else ()
    reading, database = _nodes(console.ledger, addresses).get(), console.database
    nodes, is_shop = None if reading.is_pending else reading.value, is_in_shop(database)
    seen = problems_of(nodes, database.now_s()) if nodes and not is_shop else []
    upstreams = sorted(read_upstreams(database), key=lambda x: x.is_up and not x.is_unhealthy)
    page = visit.render(
        "operator",
        reading=reading,
        nodes=nodes,
        is_shop=is_shop,
        problems=list_problems(database, seen),
        upstreams=upstreams,
        states=read_provider_states(database),
        workers=read_workers(database),
        uncharged=uncharged_calls.latest(database, MAX_UNCHARGED),
        providers={account.hex(): each.name for account, each in console.providers().items()},
    )
    return reading.reload(page)


@cache
def _nodes(client: Client, metrics: tuple[str, ...]) -> BackgroundCache[ClusterStatus]:
    return BackgroundCache(partial(read_nodes, client, metrics), limits.NODES_EVERY_S)
