"""The admin API, for a seller's backend. It is off unless the environment has its token."""

import asyncio
import hmac
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Final, TypeVar

from pydantic import StrictInt

from tallystick import (
    AccountId,
    AsyncClient,
    InvalidArgument,
    MandateId,
    PrincipalId,
    RecordRefused,
    Refused,
    TallystickError,
)
from tallystick.profile import load_signer
from tallystick.texts.settings_files import Section, validate_settings
from tallystick_gateway import refusals
from tallystick_gateway.api_keys import ApiKeys, Restrictions, hash_of
from tallystick_gateway.apis.json_codec import Json, JsonLimits, dumps, parse_request
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.customers.administration import (
    Administration,
    copy_key,
    describe_key,
    set_discount,
)
from tallystick_gateway.customers.logins import origin_of, staff_login
from tallystick_gateway.errors import (
    ApiError,
    ConfigurationError,
    CreditCancelled,
    CreditConflict,
    CreditFailed,
    CreditPending,
    DatabaseUnavailable,
    NameTaken,
    NotFound,
    invalid_request,
)
from tallystick_gateway.routing.catalog import Catalog
from tallystick_gateway.settings import Name
from tallystick_gateway.store.customers import account_of
from tallystick_gateway.store.encryption import from_environment
from tallystick_gateway.store.logins import LINK_LIFE_S, Logins, Role
from tallystick_gateway.store.providers import Id, ProviderFile, ProviderStore
from tallystick_gateway.top_up import TopUps, new_batch_id
from tallystick_gateway.top_up.service import require_outside_source

TOKEN_VARIABLE: Final = "TALLYSTICK_GATEWAY_ADMIN_TOKEN"  # noqa: S105 - its name
_S = TypeVar("_S", bound=Section)
AdminEndpoint = Callable[[Exchange, str], Awaitable[Json]]


class _NewCustomer(Restrictions):
    name: Name
    daily_limit: str
    zone: str = "UTC"


class _NewKey(Restrictions):
    name: Name
    like: Name | None = None
    mandates: tuple[Id, ...] = ()
    customer: Id | None = None


class _KeyChange(Restrictions):
    discount: str | None = None


class _NewCredit(Section):
    source: str
    payment_id: str
    account: str
    amount: str
    note: str = ""


class _NewCodes(Section):
    amount: str
    count: StrictInt = 1
    expires_at: StrictInt = 0
    note: str = ""
    batch_id: str | None = None


class _NewLink(Section):
    role: Role
    provider: Name | None = None


class AdminApi:
    """Each endpoint takes the name in its path, if any, and returns the response's body."""

    def __init__(
        self, client: AsyncClient, keys: ApiKeys, catalog: Catalog, amounts: AmountFormat
    ) -> None:
        """Raises ConfigurationError if the token is too short."""
        token = from_environment(TOKEN_VARIABLE)
        self.is_enabled = bool(token)
        self._token_hash = hash_of(token)
        self._client = client
        self._keys = keys
        self._catalog = catalog
        self._amounts = amounts

    async def serve(self, endpoint: AdminEndpoint, exchange: Exchange, name: str = "") -> None:
        """Checks the token, and sends what an endpoint returns."""
        scheme, _, token = exchange.headers.get("authorization", "").partition(" ")
        is_valid = hmac.compare_digest(hash_of(token.strip()), self._token_hash)
        if not (self.is_enabled and is_valid and scheme.lower() == "bearer"):
            raise ApiError(401, "invalid_admin_token", "This admin token is not valid.")
        exchange.responder.headers["cache-control"] = "no-store"
        try:
            with exchange.keep_open():
                body = await endpoint(exchange, name)
        except (ApiError, DatabaseUnavailable):
            raise
        except TallystickError as error:
            raise _api_error(error) from None
        await exchange.responder.json(200, dumps(body))

    @property
    def _administration(self) -> Administration:
        return Administration(self._client, self._keys, self._catalog.settings)

    async def _body(self, exchange: Exchange, kind: type[_S]) -> _S:
        data = await exchange.body(self._catalog.settings.max_body_bytes)
        return validate_settings(kind, parse_request(data, JsonLimits()), "Invalid request")

    async def list_customers(self, exchange: Exchange, _: str) -> Json:
        size = exchange.number("limit", 100, 1_000)
        return _page(await self._administration.customers(_cursor(exchange), size), "account", size)

    async def add_customer(self, exchange: Exchange, _: str) -> Json:
        given, settings = await self._body(exchange, _NewCustomer), self._catalog.settings
        if settings.register_key is None:
            raise ConfigurationError(
                "Adding customers needs register_key in the gateway's settings."
            )
        try:
            daily_limit = self._amounts.read(given.daily_limit)
        except InvalidArgument as error:
            raise invalid_request("daily_limit", f"Invalid daily_limit: {error.message}") from None
        customer = await self._administration.add_customer(
            given.name,
            load_signer(settings.file(settings.register_key), self._client.genesis),
            daily_limit,
            zone=given.zone,
            restrictions=_restrictions(given),
        )
        principal = customer.owner.signer().principal
        ids = {"name": given.name, "principal": principal.hex(), "account": customer.account.hex()}
        return ids | {"api_key": customer.api_key, "owner_key_file": customer.owner.encode()}

    async def list_keys(self, exchange: Exchange, _: str) -> Json:
        size = exchange.number("limit", 100, 1_000)
        keys = await asyncio.to_thread(self._keys.page, _cursor(exchange), size)
        return _page([*map(describe_key, keys)], "name", size)

    async def add_key(self, exchange: Exchange, _: str) -> Json:
        given = await self._body(exchange, _NewKey)
        name, restrictions = given.name, _restrictions(given)
        if given.like and not (given.mandates or given.customer):
            secret = await asyncio.to_thread(copy_key, self._keys, name, given.like, restrictions)
        elif given.mandates and given.customer and not given.like:
            mandates = {MandateId(bytes.fromhex(each)) for each in given.mandates}
            customer = PrincipalId(bytes.fromhex(given.customer))
            secret = await self._administration.add_mandated_key(
                name, mandates, customer, restrictions
            )
        else:
            raise invalid_request("like", "Pass either `like`, or both `mandates` and `customer`.")
        return {"name": name, "api_key": secret}

    async def get_key(self, _: Exchange, name: str) -> Json:
        return describe_key(await asyncio.to_thread(self._keys.get, name))

    async def change_key(self, exchange: Exchange, name: str) -> Json:
        given, settings = await self._body(exchange, _KeyChange), self._catalog.settings
        if given.discount is not None:
            arguments = self._keys, settings, name, given.discount, _restrictions(given)
            await asyncio.to_thread(set_discount, *arguments)
        return describe_key(
            await asyncio.to_thread(self._keys.restrict, name, _restrictions(given))
        )

    async def revoke_key(self, _: Exchange, name: str) -> Json:
        return describe_key(await self._administration.revoke(name))

    async def rotate_key(self, _: Exchange, name: str) -> Json:
        return {"name": name, "api_key": await asyncio.to_thread(self._keys.rotate, name)}

    async def list_providers(self, _: Exchange, __: str) -> Json:
        return {"object": "list", "data": await self._administration.providers()}

    async def add_provider(self, exchange: Exchange, _: str) -> Json:
        file = await self._body(exchange, ProviderFile)
        return asdict(await self._administration.add_provider(file))

    async def remove_provider(self, _: Exchange, name: str) -> Json:
        await asyncio.to_thread(ProviderStore(self._keys.database).remove, name)
        return {"name": name}

    @property
    def _top_ups(self) -> TopUps:
        try:
            return TopUps(self._client, self._keys.database, self._catalog.settings)
        except TallystickError as error:  # after a 400, a backend would drop a paid payment
            raise ApiError(503, "no_float", error.message, headers={"retry-after": "30"}) from None

    async def _account(self, customer: str) -> AccountId:
        account = await asyncio.to_thread(account_of, self._keys.database, customer)
        if account is None:
            raise NotFound(f"Customer {customer[:64]!r} not found. Expected a name or account id.")
        return account

    async def list_credits(self, exchange: Exchange, _: str) -> Json:
        top_ups, size = self._top_ups, exchange.number("limit", 100, 1_000)
        customer, before = exchange.query("account"), exchange.number("cursor", 0, 2**63 - 1)
        account = await self._account(customer) if customer else None
        found = await top_ups.credits(account, limit=size, before=before or None)
        items = [top_ups.describe(x) | {"cursor": str(x.created_at_ns)} for x in found]
        return _page(items, "cursor", size)

    async def add_credit(self, exchange: Exchange, _: str) -> Json:
        given, top_ups = await self._body(exchange, _NewCredit), self._top_ups
        require_outside_source(given.source)
        account, amount = await self._account(given.account), top_ups.read_amount(given.amount)
        credit = await top_ups.credit(given.source, given.payment_id, account, amount, given.note)
        return top_ups.describe(credit) | {"is_new": credit.is_new}

    async def add_codes(self, exchange: Exchange, _: str) -> Json:
        given, top_ups = await self._body(exchange, _NewCodes), self._top_ups
        amount, batch_id = top_ups.read_amount(given.amount), given.batch_id or new_batch_id()
        codes = await top_ups.create_codes(
            amount, given.count, expires_at=given.expires_at, note=given.note, batch_id=batch_id
        )
        return {"batch_id": batch_id, "codes": codes}

    async def add_link(self, exchange: Exchange, _: str) -> Json:
        given, settings = await self._body(exchange, _NewLink), self._catalog.settings
        database, origin = self._keys.database, origin_of(settings)
        arguments = database, settings, given.role, given.provider or ""
        login = await asyncio.to_thread(staff_login, *arguments)
        expires_at = self._keys.database.now_s() + LINK_LIFE_S
        url = await asyncio.to_thread(Logins(database).create_link, origin, login)
        return {"url": url, "expires_at": expires_at}


def _restrictions(given: Restrictions) -> Restrictions:
    names = {*Restrictions.model_fields}
    return Restrictions(**given.model_dump(include=names, exclude_unset=True))


def _cursor(exchange: Exchange) -> str:
    cursor = exchange.query("cursor")
    if not cursor.isprintable():
        raise invalid_request("cursor", "Invalid cursor. Expected the last page's next_cursor.")
    return cursor


def _page(items: list[Json], key: str, size: int) -> Json:
    cursor = items[-1][key] if len(items) == size else None
    return {"object": "list", "data": items, "has_more": bool(cursor), "next_cursor": cursor}


def _api_error(error: TallystickError) -> ApiError:
    if isinstance(error, CreditPending):
        return ApiError(503, error.code.lower(), error.message, headers={"retry-after": "30"})
    for kind, status, code in (
        (CreditConflict, 409, "credit_conflict"),
        (CreditCancelled, 409, "credit_cancelled"),
        (CreditFailed, 400, "credit_failed"),
        (NotFound, 404, "not_found"),
        (NameTaken, 409, "name_taken"),
        (ConfigurationError, 400, "invalid_value"),
        (InvalidArgument, 400, "invalid_value"),
        (RecordRefused, 400, "refused_by_ledger"),
    ):
        if isinstance(error, kind):
            return ApiError(status, code, error.message)
    if isinstance(error, Refused) and not error.retryable:
        return ApiError(400, "refused_by_ledger", error.message)
    return refusals.ledger_unreachable()
