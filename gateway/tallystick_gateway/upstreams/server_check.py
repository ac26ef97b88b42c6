"""Tests a model server before anybody depends on it."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from tallystick.texts.escaping import for_terminal
from tallystick_gateway.settings import JoinedLimits, Route

if TYPE_CHECKING:
    from tallystick_gateway.upstreams.model_list import ServerStatus


async def check_server(
    url: str, secret: str, models: Iterable[str], networks: frozenset[str] | None = None
) -> list[str]:
    """Asks a server for its models, and returns a warning for each thing that seems wrong."""
    route = Route(upstream=url, max_output=0).with_secret(secret, {})
    route = route.with_limits(JoinedLimits(0, networks), {})
    return warnings_of(route, await read_status(route), models)


async def read_status(route: Route, timeout_s: float | None = None) -> "ServerStatus":
    from tallystick_gateway.upstreams.client import Upstreams  # noqa: PLC0415 - slow to import

    async with Upstreams(check_s=timeout_s) as upstreams:
        return (await upstreams.check([route]))[route.upstream]


def warnings_of(route: Route, found: "ServerStatus", models: Iterable[str]) -> list[str]:
    warnings = [] if route.upstream.endswith("/v1") else ["does not end in /v1, as most do"]
    missing = sorted(x for x in models if not found.models & {x, f"{x}:latest"})  # Ollama's tag
    if not found.status:
        warnings.append("does not respond")
    elif found.status in {401, 403}:
        warnings.append("refuses the API key" if route.secret else "needs an API key")
    elif not found.models:
        warnings.append(f"lists no models (status {found.status})")
    elif len(found.models) > 1 and missing:
        warnings.append(f"does not list the model {missing[0]}")  # one model has any name
    return [for_terminal(f"The server {route.upstream} {each}.") for each in warnings]
