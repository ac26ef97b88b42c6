"""The table of all HTTP routes. The first one with the request's path and method serves it."""

import re
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from tallystick_gateway.apis import APIS
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.calls.pipeline import Pipeline
from tallystick_gateway.http import openapi
from tallystick_gateway.http.admin import ROUTES, AdminApi
from tallystick_gateway.http.console_proxy import ConsoleProxy
from tallystick_gateway.http.count_tokens import TokenCounter
from tallystick_gateway.http.customer import CustomerApi
from tallystick_gateway.http.models import ModelsApi
from tallystick_gateway.http.status import StatusApi
from tallystick_gateway.http.stripe_events import StripeEvents
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.store.logins import CONSOLE_PATH

_ANY: Final = ()
_GET, _POST, _READ = ("GET",), ("POST",), ("GET", "HEAD")
_PARAMETERS: Final = {"name": r"([\w.-]{1,64})", "receipt": "([0-9]{1,19})", "rest": "(.*)"}
_MAIN_PATHS: Final = (*(f"/v1/{x}" for x in (*APIS, "models", "balance", "calls")),)


class HttpRoute(NamedTuple):
    """`endpoint` gets the exchange and the path's parameter. No `methods` means all."""

    methods: tuple[str, ...]
    path: str
    endpoint: Callable[..., Awaitable[None]]


def route_table(
    pipeline: Pipeline,
    counter: TokenCounter,
    models: ModelsApi,
    customer: CustomerApi,
    status: StatusApi,
    admin: AdminApi,
    stripe: StripeEvents | None,
    console: ConsoleProxy | None,
) -> list[HttpRoute]:
    routes = [
        *(HttpRoute(_POST, f"/v1/{x}", partial(pipeline.serve, api)) for x, api in APIS.items()),
        HttpRoute(_POST, "/v1/messages/count_tokens", counter.count),
        HttpRoute(_READ, "/v1/models", models.get),
        HttpRoute(_READ, "/v1/models/{rest}", models.get),
        HttpRoute(_GET, "/v1/balance", customer.balance),
        HttpRoute(_GET, "/v1/calls", customer.calls),
        HttpRoute(_GET, "/v1/calls/{receipt}/receipt", customer.receipt),
        HttpRoute(_GET, "/v1/payments", customer.payments),
        HttpRoute(_GET, "/v1/payments/{receipt}/receipt", customer.payment_receipt),
        HttpRoute(_GET, "/v1/log/consistency", customer.consistency),
        HttpRoute(_GET, "/v1/log/restores", customer.restores),
        HttpRoute(_READ, "/health", status.health),
        HttpRoute(_READ, "/ready", status.ready),
        HttpRoute(_READ, "/ready/gateway", status.gateway_ready),
        HttpRoute(_READ, openapi.PATH, openapi.serve),
        *_admin_routes(admin),
    ]
    if stripe is not None:
        routes.append(HttpRoute(_POST, f"{CONSOLE_PATH}/stripe", stripe.receive))
    if console is not None:
        routes += [
            HttpRoute(_READ, "/", console.handle),
            HttpRoute(_ANY, CONSOLE_PATH, console.handle),
            HttpRoute(_ANY, CONSOLE_PATH + "/{rest}", console.handle),
        ]
    return routes


def _admin_routes(admin: AdminApi) -> list[HttpRoute]:
    return [
        *(HttpRoute((x.method,), x.path, partial(admin.serve, x)) for x in ROUTES),
        HttpRoute(_ANY, "/admin/{rest}", partial(admin.serve, None)),
    ]


def split_admin(routes: Sequence[HttpRoute]) -> tuple[list[HttpRoute], list[HttpRoute]]:
    """Returns the routes of the public listener, and those of the admin API's own."""
    own = [each for each in routes if each.path.startswith(("/admin/", openapi.PATH))]
    return [each for each in routes if not each.path.startswith("/admin/")], own


class Dispatcher:
    def __init__(self, routes: Sequence[HttpRoute]) -> None:
        self._routes = [
            (re.compile(each.path.format(**_PARAMETERS), re.ASCII | re.DOTALL).fullmatch, each)
            for each in routes
        ]

    def dispatch(self, exchange: Exchange) -> Awaitable[None]:
        """Calls the request's endpoint. Raises ApiError if there is none."""
        method, path, allowed = exchange.scope["method"], exchange.scope["path"], list[str]()
        for match, route in self._routes:
            if found := match(path):
                if method in route.methods or not route.methods:
                    return route.endpoint(exchange, *found.groups())
                allowed += route.methods
        if allowed:
            message, headers = f"Use {allowed[0]} for this path.", {"Allow": ", ".join(allowed)}
            raise ApiError(405, "method_not_allowed", message, headers=headers)
        expected = ", ".join(_MAIN_PATHS)
        raise ApiError(404, "unknown_url", f"Unknown path {path[:100]!r}. Expected {expected}.")
