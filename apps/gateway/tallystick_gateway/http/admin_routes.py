"""How an endpoint of the admin API is declared, and what it gets."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, Generic, Literal, TypeVar

from pydantic import BaseModel, ConfigDict

from tallystick import AccountId, AsyncClient, TallystickError
from tallystick.texts.settings_files import Section
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.customers.managed import Customers
from tallystick_gateway.hub.providers import Providers
from tallystick_gateway.problems.errors import ApiError, NotFound, invalid_request
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.admin_tokens import AdminScope
from tallystick_gateway.store.customers import account_of
from tallystick_gateway.store.database import Database
from tallystick_gateway.top_up import TopUps

PREFIX: Final = "/admin/v1"
PAGED: Final = ("limit", "cursor")
_T = TypeVar("_T")
_Endpoint = TypeVar("_Endpoint", bound=Callable[..., Awaitable[Json]])


class Reply(BaseModel):
    """Describes a response's body, for the OpenAPI description."""

    model_config = ConfigDict(extra="forbid", defer_build=True)


class ListOf(Reply, Generic[_T]):
    object: Literal["list"]
    data: list[_T]


class PageOf(ListOf[_T], Generic[_T]):
    has_more: bool
    next_cursor: str | None


@dataclass(frozen=True, slots=True)
class AdminRoute:
    method: str
    path: str
    scope: AdminScope
    request: type[Section] | None
    response: type[BaseModel]
    query: tuple[str, ...]
    endpoint: Callable[..., Awaitable[Json]]


class AdminRoutes(list[AdminRoute]):
    def add(
        self, line: str, scope: AdminScope, response: type[Reply], query: tuple[str, ...] = ()
    ) -> Callable[[_Endpoint], _Endpoint]:
        """Declares an endpoint at a line such as `GET /keys/{name}`.

        It gets an `AdminCall`, then the path's parameters, and as `given` the request's body, whose
        model is that parameter's annotation. Its docstring describes it in OpenAPI.
        """

        def declare(endpoint: _Endpoint) -> _Endpoint:
            (method, path), request = line.split(), endpoint.__annotations__.get("given")
            self.append(
                AdminRoute(method, PREFIX + path, scope, request, response, query, endpoint)
            )
            return endpoint

        return declare


@dataclass(frozen=True, slots=True)
class AdminCall:
    """An authorized request, with the parts of the gateway that endpoints use."""

    exchange: Exchange
    client: AsyncClient
    keys: ApiKeys
    settings: Settings
    amounts: AmountFormat

    @property
    def database(self) -> Database:
        return self.keys.database

    @property
    def customers(self) -> Customers:
        return Customers(self.client, self.keys, self.settings)

    @property
    def providers(self) -> Providers:
        return Providers(self.client, self.database, self.settings)

    @property
    def top_ups(self) -> TopUps:
        try:
            return TopUps(self.client, self.database, self.settings)
        except TallystickError as error:  # after a 400, a backend would drop a paid payment
            raise ApiError(503, "no_float", error.message, headers={"retry-after": "30"}) from None

    @property
    def limit(self) -> int:
        return self.exchange.number("limit", 100, 1_000)

    def text(self, name: str) -> str:
        """Returns a parameter of the query string."""
        if not (text := self.exchange.query(name)).isprintable():
            raise invalid_request(name, f"Invalid {name}. Expected printable characters.")
        return text

    def page(self, items: list[Json], key: str) -> Json:
        """Returns a `PageOf`, whose cursor is the last item's `key`."""
        cursor = str(items[-1][key]) if len(items) == self.limit else None
        return {"object": "list", "data": items, "has_more": bool(cursor), "next_cursor": cursor}

    async def account(self, customer: str) -> AccountId:
        account = await asyncio.to_thread(account_of, self.database, customer)
        if account is None:
            raise NotFound(f"Customer {customer[:64]!r} not found. Expected a name or account id.")
        return account
