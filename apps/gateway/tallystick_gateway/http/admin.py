"""The admin API, for a seller's backend. It is off until there is a token."""

import asyncio
from dataclasses import asdict
from functools import partial
from typing import Final, Literal

from pydantic import StrictBool, StrictInt

from tallystick import AsyncClient, InvalidArgument, RecordRefused, Refused, TallystickError
from tallystick.errors import OutcomeUnknown
from tallystick.texts.settings_files import Section, validate_settings
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.apis.json_codec import Json, JsonLimits, dumps, parse_request
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.customers.logins import staff_login
from tallystick_gateway.http import admin_customers, admin_people
from tallystick_gateway.http.admin_auth import AdminAuthenticator
from tallystick_gateway.http.admin_routes import (
    PAGED,
    AdminCall,
    AdminRoute,
    AdminRoutes,
    ListOf,
    PageOf,
    Reply,
)
from tallystick_gateway.hub.acceptance import pause_provider
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import (
    ApiError,
    ConfigurationError,
    CreditCancelled,
    CreditConflict,
    CreditFailed,
    CreditHeld,
    CreditPending,
    DatabaseUnavailable,
    NameTaken,
    NotFound,
)
from tallystick_gateway.routing.catalog import Catalog
from tallystick_gateway.settings import Name
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.admin_tokens import AdminScope
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.audit_log import Entry
from tallystick_gateway.store.encryption import from_environment
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.providers import ProviderFile, ProviderStore
from tallystick_gateway.top_up import new_batch_id
from tallystick_gateway.top_up.service import require_outside_source

TOKEN_VARIABLE: Final = "TALLYSTICK_GATEWAY_ADMIN_TOKEN"  # noqa: S105 - its name
ROUTES: Final = AdminRoutes([*admin_customers.ROUTES, *admin_people.ROUTES])


class NewCredit(Section):
    source: str
    payment_id: str
    account: str
    amount: str
    note: str = ""


class NewCodes(Section):
    amount: str
    count: StrictInt = 1
    expires_at: StrictInt = 0
    note: str = ""
    batch_id: str | None = None


class NewLink(Section):
    role: Role
    provider: Name | None = None
    person: str = ""


class ProviderChanges(Section):
    accept: StrictBool = False
    hidden_reasoning: StrictBool | None = None
    paused: StrictBool | None = None


class Named(Reply):
    name: str


class AddedProvider(Named):
    account: str
    hidden_reasoning: bool
    models: list[Json]
    warnings: list[str]


class Provider(Named):
    account: str
    principal: str
    region: str | None
    state: Literal["active", "paused", "suspended", "removed"]
    upstreams: dict[str, str]
    hidden_reasoning: bool
    unit: str
    routed: str | None
    collected: str | None
    arrears: str | None


class Credit(Reply):
    source: str
    payment_id: str
    account: str | None
    amount: str
    unit: str
    status: Literal["credited", "pending", "failed", "cancelled"]
    created_at: int
    sequence: int | None
    note: str
    failure: str | None


class ListedCredit(Credit):
    cursor: str


class AddedCredit(Credit):
    is_new: bool


class Codes(Reply):
    batch_id: str
    codes: list[str]


class AdminApi:
    def __init__(
        self,
        client: AsyncClient,
        keys: ApiKeys,
        database: AsyncDatabase,
        catalog: Catalog,
        amounts: AmountFormat,
    ) -> None:
        """Raises ConfigurationError if the environment's token is too short."""
        self._authenticator = AdminAuthenticator(database, from_environment(TOKEN_VARIABLE))
        self._client = client
        self._keys = keys
        self._catalog = catalog
        self._amounts = amounts

    async def serve(self, route: AdminRoute | None, exchange: Exchange, *names: str) -> None:
        """Checks the token, and sends what an endpoint returns. `route` is None if none matches."""
        token = await self._authenticator.authorize(exchange, route.scope if route else None)
        if route is None:
            known = ", ".join(f"{x.method} {x.path}".replace("{name}", "NAME") for x in ROUTES)
            raise ApiError(404, "unknown_url", f"Unknown method or path. Expected {known}.")
        exchange.responder.headers["cache-control"] = "no-store"
        try:
            with exchange.keep_open(), audit_log.acting_as(f"token:{token.name}"):
                body = await self._call(route, exchange, names)
        except (ApiError, DatabaseUnavailable):
            raise
        except TallystickError as error:
            raise _api_error(error) from None
        await exchange.responder.json(200, dumps(body))

    async def _call(self, route: AdminRoute, exchange: Exchange, names: tuple[str, ...]) -> Json:
        settings = self._catalog.settings
        call = AdminCall(exchange, self._client, self._keys, settings, self._amounts)
        if route.request is None:
            return await route.endpoint(call, *names)
        fields = parse_request(await exchange.body(settings.max_body_bytes), JsonLimits())
        given = validate_settings(route.request, fields, "Invalid request")
        return await route.endpoint(call, *names, given=given)


@ROUTES.add("GET /providers", AdminScope.PROVIDERS_READ, ListOf[Provider])
async def list_providers(call: AdminCall) -> Json:
    """Lists the providers that have joined."""
    return {"object": "list", "data": await call.providers.providers()}


@ROUTES.add("POST /providers", AdminScope.PROVIDERS_WRITE, AddedProvider)
async def add_provider(call: AdminCall, given: ProviderFile) -> Json:
    """Adds a provider from the file that `tallystick gateway join` wrote."""
    return asdict(await call.providers.add_provider(given))


@ROUTES.add("PATCH /providers/{name}", AdminScope.PROVIDERS_WRITE, Named)
async def change_provider(call: AdminCall, name: str, given: ProviderChanges) -> Json:
    """Pauses or resumes a provider, or accepts the prices that it has published."""
    if given.hidden_reasoning is not None and not given.accept:
        raise InvalidArgument("hidden_reasoning is part of the offer, so it needs `accept: true`.")
    if given.accept:
        await call.providers.accept_provider(name, hidden_reasoning=given.hidden_reasoning)
    if given.paused is not None:
        await asyncio.to_thread(pause_provider, call.database, name, is_paused=given.paused)
    return {"name": name}


@ROUTES.add("DELETE /providers/{name}", AdminScope.PROVIDERS_WRITE, Named)
async def remove_provider(call: AdminCall, name: str) -> Json:
    """Removes a provider."""
    await asyncio.to_thread(ProviderStore(call.database).remove, name)
    return {"name": name}


@ROUTES.add("GET /credits", AdminScope.CREDITS_READ, PageOf[ListedCredit], (*PAGED, "account"))
async def list_credits(call: AdminCall) -> Json:
    """Lists the top-ups, newest first."""
    top_ups, size = call.top_ups, call.limit
    customer, before = call.exchange.query("account"), call.exchange.number("cursor", 0, 2**63 - 1)
    account = await call.account(customer) if customer else None
    found = await top_ups.credits(account, limit=size, before=before or None)
    items = [top_ups.describe(x) | {"cursor": str(x.created_at_ns)} for x in found]
    return call.page(items, "cursor")


@ROUTES.add("POST /credits", AdminScope.CREDITS_WRITE, AddedCredit)
async def add_credit(call: AdminCall, given: NewCredit) -> Json:
    """Credits an outside payment to a customer, exactly once."""
    top_ups = call.top_ups
    require_outside_source(given.source)
    account, amount = await call.account(given.account), top_ups.read_amount(given.amount)
    credit = await top_ups.credit(given.source, given.payment_id, account, amount, given.note)
    return top_ups.describe(credit) | {"is_new": credit.is_new}


@ROUTES.add("POST /codes", AdminScope.CODES_WRITE, Codes)
async def add_codes(call: AdminCall, given: NewCodes) -> Json:
    """Creates redemption codes."""
    top_ups = call.top_ups
    amount, batch_id = top_ups.read_amount(given.amount), given.batch_id or new_batch_id()
    codes = await top_ups.create_codes(
        amount, given.count, expires_at=given.expires_at, note=given.note, batch_id=batch_id
    )
    return {"batch_id": batch_id, "codes": codes}


@ROUTES.add("POST /links", AdminScope.LINKS_WRITE, admin_people.Link)
async def add_link(call: AdminCall, given: NewLink) -> Json:
    """Creates a one-time login link for the console."""
    arguments = call.database, call.settings, given.role, given.provider or "", given.person
    return await admin_people.link_to(call, await asyncio.to_thread(staff_login, *arguments))


@ROUTES.add("GET /audit-log", AdminScope.AUDIT_READ, PageOf[Entry], (*PAGED, "search"))
async def list_audit_log(call: AdminCall) -> Json:
    """Lists the audit log's entries, oldest first. An entry's number is a valid cursor."""
    after, search = call.exchange.number("cursor", 0, 2**63 - 1), call.text("search")
    read = partial(audit_log.page, call.database, call.limit, after=after, search=search)
    return call.page([*map(dict, await asyncio.to_thread(read))], "number")


def _api_error(error: TallystickError) -> ApiError:
    if isinstance(error, CreditPending):
        return ApiError(503, error.code.lower(), error.message, headers={"retry-after": "30"})
    for kind, status, code in (
        (CreditConflict, 409, "credit_conflict"),
        (CreditCancelled, 409, "credit_cancelled"),
        (CreditHeld, 409, "credit_held"),
        (CreditFailed, 400, "credit_failed"),
        (NotFound, 404, "not_found"),
        (NameTaken, 409, "name_taken"),
        (ConfigurationError, 400, "invalid_value"),
        (InvalidArgument, 400, "invalid_value"),
        (RecordRefused, 400, "refused_by_ledger"),
    ):
        if isinstance(error, kind):
            return ApiError(status, code, error.message, param=getattr(error, "field", "") or None)
    is_outage = error.retryable or isinstance(error, OutcomeUnknown)
    if isinstance(error, Refused) and not is_outage:
        return ApiError(400, "refused_by_ledger", error.message)
    return refusals.ledger_unreachable()
