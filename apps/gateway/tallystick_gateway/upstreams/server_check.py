"""Tests a model server before anybody depends on it."""

import asyncio
import re
from collections.abc import Iterable
from typing import TYPE_CHECKING

from tallystick.texts.escaping import for_terminal
from tallystick_gateway import limits
from tallystick_gateway.facts.listed import read_listed
from tallystick_gateway.facts.lookup import FactLookup
from tallystick_gateway.settings import JoinedLimits, Route

if TYPE_CHECKING:
    from tallystick_gateway.upstreams.model_list import ServerStatus


async def check_server(
    url: str, secret: str, models: Iterable[str], networks: frozenset[str] | None = None
) -> list[str]:
    """Asks a server for its models, and returns a warning for each thing that seems wrong."""
    route = Route(upstream=url, max_output=0).with_secret(secret, {})
    route = route.with_limits(JoinedLimits(0, networks), {})
    return warnings_of(route, await read_status(route, limits.UPSTREAM_CHECK_S), models)


async def read_status(route: Route, timeout_s: float) -> "ServerStatus":
    from tallystick_gateway.upstreams.client import Upstreams  # noqa: PLC0415 - slow to import

    async with Upstreams(check_s=timeout_s) as upstreams:
        return (await upstreams.check([route]))[route.upstream]


async def read_lists(facts: FactLookup, routes: Iterable[Route], timeout_s: float) -> None:
    """Gives `facts` those servers' lists of which it has no recent copy."""

    async def read(route: Route) -> None:
        entries = (await read_status(route, timeout_s)).entries
        await asyncio.to_thread(facts.remember, route.upstream, entries)

    polled = (each for each in routes if not each.scales_to_zero)
    due = {each.upstream: each for each in polled if facts.needs_list(each.upstream)}
    await asyncio.gather(*map(read, due.values()))


def warnings_of(route: Route, found: "ServerStatus", models: Iterable[str]) -> list[str]:
    # Gemini's address ends in /v1beta/openai, and Zhipu's in /v4.
    is_plausible = found.models or re.search(r"/v[0-9]\w*(/openai)?$", route.upstream)
    warnings = [] if is_plausible else ["does not end in /v1, as most do"]
    # Ollama adds a tag, and Gemini a prefix. Azure does not list the deployments that calls name.
    missing = sorted(x for x in models if not found.models & {x, f"{x}:latest", f"models/{x}"})
    if any(read_listed(*each).needs_deployment for each in found.entries.items()):
        missing = []
    if not found.status:
        warnings.append("does not respond")
    elif found.status in {401, 403}:
        warnings.append("refuses the API key" if route.secret else "needs an API key")
    elif not found.models:
        warnings.append(f"lists no models (status {found.status})")
    elif len(found.models) > 1 and missing:
        warnings.append(f"does not list the model {missing[0]}")  # one model has any name
    return [for_terminal(f"The server {route.upstream} {each}.") for each in warnings]
