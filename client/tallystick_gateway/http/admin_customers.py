"""The admin API's endpoints for customers and their API keys."""

import asyncio
from typing import Final

from tallystick import InvalidArgument, MandateId, PrincipalId
from tallystick.profile import load_signer
from tallystick_gateway.api_keys import Restrictions
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.customers.administration import copy_key, describe_key, set_discount
from tallystick_gateway.errors import ConfigurationError, invalid_request
from tallystick_gateway.http.admin_routes import PAGED, AdminCall, AdminRoutes, PageOf, Reply
from tallystick_gateway.settings import Name
from tallystick_gateway.store.admin_tokens import AdminScope
from tallystick_gateway.store.providers import Id

ROUTES: Final = AdminRoutes()
_READ, _WRITE = AdminScope.CUSTOMERS_READ, AdminScope.CUSTOMERS_WRITE


class NewCustomer(Restrictions):
    name: Name
    daily_limit: str
    zone: str = "UTC"


class NewKey(Restrictions):
    name: Name
    like: Name | None = None
    mandates: tuple[Id, ...] = ()
    customer: Id | None = None


class KeyChange(Restrictions):
    discount: str | None = None


class Customer(Reply):
    name: str
    principal: str
    account: str
    available: str | None
    held: str | None
    unit: str


class KeySecret(Reply):
    name: str
    api_key: str


class AddedCustomer(KeySecret):
    principal: str
    account: str
    owner_key_file: str


class Key(Reply):
    name: str
    hash: None
    account: str
    principal: str
    spend_key: str
    mandate: str
    made_at: int
    revoked_at: int
    discount: int
    tag: str
    mandates: list[list[str]]
    expires_at: int
    models: list[str]
    providers: list[str]
    regions: list[str]
    rate_limit: int
    parent: str
    label: str
    max_price: str
    member: str
    is_lead: bool
    is_paused: bool


@ROUTES.add("GET /customers", _READ, PageOf[Customer], PAGED)
async def list_customers(call: AdminCall) -> Json:
    """Lists the customers with their balances."""
    found = await call.administration.customers(call.text("cursor"), call.limit)
    return call.page(found, "account")


@ROUTES.add("POST /customers", _WRITE, AddedCustomer)
async def add_customer(call: AdminCall, given: NewCustomer) -> Json:
    """Registers a customer with an account and an API key."""
    settings = call.settings
    if settings.register_key is None:
        raise ConfigurationError("Adding customers needs register_key in the gateway's settings.")
    try:
        daily_limit = call.amounts.read(given.daily_limit)
    except InvalidArgument as error:
        raise invalid_request("daily_limit", f"Invalid daily_limit: {error.message}") from None
    customer = await call.administration.add_customer(
        given.name,
        load_signer(settings.file(settings.register_key), call.client.genesis),
        daily_limit,
        zone=given.zone,
        restrictions=_restrictions(given),
    )
    principal = customer.owner.signer().principal
    ids = {"name": given.name, "principal": principal.hex(), "account": customer.account.hex()}
    return ids | {"api_key": customer.api_key, "owner_key_file": customer.owner.encode()}


@ROUTES.add("GET /keys", _READ, PageOf[Key], PAGED)
async def list_keys(call: AdminCall) -> Json:
    """Lists the API keys, including revoked ones."""
    keys = await asyncio.to_thread(call.keys.page, call.text("cursor"), call.limit)
    return call.page([*map(describe_key, keys)], "name")


@ROUTES.add("POST /keys", _WRITE, KeySecret)
async def add_key(call: AdminCall, given: NewKey) -> Json:
    """Creates an API key that pays like another, or under mandates."""
    name, restrictions = given.name, _restrictions(given)
    if given.like and not (given.mandates or given.customer):
        secret = await asyncio.to_thread(copy_key, call.keys, name, given.like, restrictions)
    elif given.mandates and given.customer and not given.like:
        mandates = {MandateId(bytes.fromhex(each)) for each in given.mandates}
        customer = PrincipalId(bytes.fromhex(given.customer))
        secret = await call.administration.add_mandated_key(name, mandates, customer, restrictions)
    else:
        raise invalid_request("like", "Pass either `like`, or both `mandates` and `customer`.")
    return {"name": name, "api_key": secret}


@ROUTES.add("GET /keys/{name}", _READ, Key)
async def get_key(call: AdminCall, name: str) -> Json:
    """Returns an API key, without its secret."""
    return describe_key(await asyncio.to_thread(call.keys.get, name))


@ROUTES.add("PATCH /keys/{name}", _WRITE, Key)
async def change_key(call: AdminCall, name: str, given: KeyChange) -> Json:
    """Changes an API key's restrictions or discount."""
    if given.discount is not None:
        arguments = call.keys, call.settings, name, given.discount, _restrictions(given)
        await asyncio.to_thread(set_discount, *arguments)
    return describe_key(await asyncio.to_thread(call.keys.restrict, name, _restrictions(given)))


@ROUTES.add("DELETE /keys/{name}", _WRITE, Key)
async def revoke_key(call: AdminCall, name: str) -> Json:
    """Revokes an API key, and its SPEND key unless another API key has that too."""
    return describe_key(await call.administration.revoke(name))


@ROUTES.add("POST /keys/{name}/rotate", _WRITE, KeySecret)
async def rotate_key(call: AdminCall, name: str) -> Json:
    """Replaces an API key's secret."""
    return {"name": name, "api_key": await asyncio.to_thread(call.keys.rotate, name)}


def _restrictions(given: Restrictions) -> Restrictions:
    names = {*Restrictions.model_fields}
    return Restrictions(**given.model_dump(include=names, exclude_unset=True))
