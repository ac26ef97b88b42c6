"""The admin API's endpoints for customers and their API keys."""

import asyncio
import re
from typing import Final, Literal

from pydantic import StrictBool

from tallystick import KeyFile, MandateId, PrincipalId
from tallystick.texts.settings_files import Section
from tallystick_gateway.api_keys import Restrictions
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.customers.administration import (
    add_any_customer,
    copy_key,
    describe_key,
    read_discount,
    revocation_warning,
)
from tallystick_gateway.customers.budgets import WINDOWS, Budget, read_amount
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.member_import import import_staff
from tallystick_gateway.customers.teams import NewMember
from tallystick_gateway.errors import Rejected, invalid_request
from tallystick_gateway.http.admin_routes import (
    PAGED,
    AdminCall,
    AdminRoutes,
    ListOf,
    PageOf,
    Reply,
)
from tallystick_gateway.settings import Name
from tallystick_gateway.store import customers
from tallystick_gateway.store.admin_tokens import AdminScope
from tallystick_gateway.store.api_keys import MAIN
from tallystick_gateway.store.providers import Id

ROUTES: Final = AdminRoutes()
_READ, _WRITE = AdminScope.CUSTOMERS_READ, AdminScope.CUSTOMERS_WRITE
_CUSTODY: Final = AdminScope.CUSTODY


class Amounts(Section):
    """Decimal amounts. `none` lifts a limit."""

    daily_limit: str | None = None
    monthly_limit: str | None = None
    total_limit: str | None = None


class NewCustomer(Restrictions, Amounts):
    name: str
    managed: StrictBool = False
    display_name: str = ""
    contact: str = ""
    zone: str = ""


class CustomerChange(Amounts):
    display_name: str | None = None
    contact: str | None = None
    default_budget: Amounts | None = None


class NewKey(Restrictions, Amounts):
    name: Name
    like: Name | None = None
    mandates: tuple[Id, ...] = ()
    customer: str | None = None
    member: str = ""
    is_lead: StrictBool = False


class KeyChange(Restrictions, Amounts):
    discount: str | None = None


class MemberFile(Section):
    csv: str


class NewDebit(Section):
    id: str
    kind: Literal["return", "chargeback"] = "return"
    amount: str | None = None


class Takeover(Section):
    code: str


class Customer(Reply):
    name: str
    principal: str
    account: str
    available: str | None
    held: str | None
    unit: str
    display_name: str
    contact: str
    is_managed: bool
    state: Literal["active", "paused", "closing", "closed"]


class BudgetUse(Reply):
    amount: str
    used: str


class Member(Reply):
    member: str
    name: str
    label: str
    budget: dict[str, BudgetUse]


class Team(Customer):
    zone: str
    takeover: str | None
    limit: dict[str, BudgetUse]
    default_budget: dict[str, str]
    members: list[Member]


class Debit(Reply):
    id: str
    kind: str
    unit: str
    amount: str
    requested: str
    shortfall: str


class KeySecret(Reply):
    name: str
    api_key: str


class AddedCustomer(KeySecret):
    principal: str
    account: str
    owner_key_file: str | None


class MemberSecret(KeySecret):
    member: str


class ImportedMembers(ListOf[MemberSecret]):
    ignored_columns: list[str]
    disabled: list[str]
    unknown_models: list[str]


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


class RevokedKey(Key):
    warning: str | None


@ROUTES.add("GET /customers", _READ, PageOf[Customer], PAGED)
async def list_customers(call: AdminCall) -> Json:
    """Lists the customers with their balances."""
    found = await call.administration.customers(call.text("cursor"), call.limit)
    return call.page(found, "account")


@ROUTES.add("POST /customers", _WRITE, AddedCustomer)
async def add_customer(call: AdminCall, given: NewCustomer) -> Json:
    """Registers a customer with an account and an API key. An unmanaged one needs a limit."""
    service, limit = Customers(call.client, call.keys, call.settings), _budget(call, given)
    if not (given.managed or any(each is not None for each in limit.values())):
        raise invalid_request("daily_limit", "Missing daily_limit, monthly_limit or managed.")
    details = CustomerDetails(
        given.name, given.display_name, given.contact, limit, given.zone, _restrictions(given)
    )
    files: list[KeyFile] = []
    hand_over = None if given.managed else files.append
    customer, secret = await add_any_customer(service, details, service.registrar(), hand_over)
    ids = {"name": customer.name, "principal": customer.principal, "account": customer.account}
    return ids | {"api_key": secret, "owner_key_file": files[0].encode() if files else None}


@ROUTES.add("GET /customers/{name}", _READ, Team)
async def get_customer(call: AdminCall, name: str) -> Json:
    """Returns a customer with its limit, and its members with their budgets and spending."""
    service, customer = await _find(call, name)
    return await service.describe(customer)


@ROUTES.add("PATCH /customers/{name}", _WRITE, Team)
async def change_customer(call: AdminCall, name: str, given: CustomerChange) -> Json:
    """Changes a customer's display name, contact, limit or default budget."""
    (service, customer), limit = await _find(call, name), _budget(call, given)
    default = _budget(call, given.default_budget or Amounts())
    values = service.checked_names(customer, given.display_name, given.contact)
    if limit:
        await service.set_limit(customer, limit)
    if default:
        await service.set_default_budget(customer, default)
    if given.display_name is not None or given.contact is not None:
        await service.rename(customer, **values)
    return await get_customer(call, customer.account)


@ROUTES.add("POST /customers/{name}/pause", _WRITE, Team)
async def pause_customer(call: AdminCall, name: str) -> Json:
    """Refuses new calls with all of a customer's API keys."""
    service, customer = await _find(call, name)
    return await service.describe(await service.pause(customer))


@ROUTES.add("POST /customers/{name}/resume", _WRITE, Team)
async def resume_customer(call: AdminCall, name: str) -> Json:
    """Ends a pause."""
    service, customer = await _find(call, name)
    return await service.describe(await service.pause(customer, is_paused=False))


@ROUTES.add("POST /customers/{name}/close", _CUSTODY, Team)
async def close_customer(call: AdminCall, name: str) -> Json:
    """Revokes all API keys. A managed customer's credit is taken back, and its account closed."""
    service, customer = await _find(call, name)
    return await service.describe(await service.close(customer))


@ROUTES.add("POST /customers/{name}/debits", _CUSTODY, Debit)
async def debit_customer(call: AdminCall, name: str, given: NewDebit) -> Json:
    """Takes back a managed customer's credit, once for each id. Without an amount, all of it."""
    service, customer = await _find(call, name)
    amount = None if given.amount is None else read_amount(call.amounts, given.amount, "amount")
    done = await service.withdraw(customer, given.kind, given.id, amount)
    return {**service.debits.describe(done)}


@ROUTES.add("POST /customers/{name}/takeover", _CUSTODY, Team)
async def approve_takeover(call: AdminCall, name: str, given: Takeover) -> Json:
    """Hands a managed customer's account over to the key in a takeover code."""
    service, customer = await _find(call, name)
    return await service.describe(await service.approve_takeover(customer, given.code))


@ROUTES.add("POST /customers/{name}/replace-key", _WRITE, KeySecret)
async def replace_customers_key(call: AdminCall, name: str) -> Json:
    """Gives a customer a new main API key, also after the old one was revoked."""
    service, customer = await _find(call, name)
    return dict(zip(("name", "api_key"), await service.replace_key(customer), strict=True))


@ROUTES.add("POST /customers/{name}/members", _WRITE, ImportedMembers)
async def import_members(call: AdminCall, name: str, given: MemberFile) -> Json:
    """Adds all members in a CSV text, or none."""
    service, team = await _find(call, name)
    staff, added = await import_staff(service, team, given.csv)
    return {"object": "list", "data": added, **staff.warnings()}


@ROUTES.add("GET /keys", _READ, PageOf[Key], PAGED)
async def list_keys(call: AdminCall) -> Json:
    """Lists the API keys, including revoked ones."""
    keys = await asyncio.to_thread(call.keys.page, call.text("cursor"), call.limit)
    return call.page([*map(describe_key, keys)], "name")


@ROUTES.add("POST /keys", _WRITE, KeySecret)
async def add_key(call: AdminCall, given: NewKey) -> Json:
    """Creates a team member's API key, or one that pays like another, or under mandates."""
    name, restrictions, budget = given.name, _restrictions(given), _budget(call, given)
    if given.customer and not (given.like or given.mandates):
        service, team = await _find(call, given.customer)
        identity = given.member or await service.identity_of(team, name)
        is_lead = given.is_lead or (identity == MAIN and not given.member)
        new = NewMember(identity, budget, name, restrictions=restrictions, is_lead=is_lead)
        ((_, secret),) = await service.add(team, [new])
    elif budget or given.member or given.is_lead:
        raise invalid_request(
            "customer", "A member needs `customer`, without `like` or `mandates`."
        )
    elif given.like and not (given.mandates or given.customer):
        secret = await asyncio.to_thread(copy_key, call.keys, name, given.like, restrictions)
    elif given.mandates and not given.like and re.fullmatch("[0-9a-f]{32}", given.customer or ""):
        mandates = {MandateId(bytes.fromhex(each)) for each in given.mandates}
        customer = PrincipalId(bytes.fromhex(given.customer or ""))
        secret = await call.administration.add_mandated_key(name, mandates, customer, restrictions)
    else:
        raise invalid_request(
            "like", "Pass `customer`, or `like`, or `mandates` with the `customer`'s principal."
        )
    return {"name": name, "api_key": secret}


@ROUTES.add("GET /keys/{name}", _READ, Key)
async def get_key(call: AdminCall, name: str) -> Json:
    """Returns an API key, without its secret."""
    return describe_key(await asyncio.to_thread(call.keys.get, name))


@ROUTES.add("PATCH /keys/{name}", _WRITE, Key)
async def change_key(call: AdminCall, name: str, given: KeyChange) -> Json:
    """Changes an API key's restrictions, discount or budget."""
    budget, discount = _budget(call, given), None
    if given.discount is not None:
        arguments = call.keys, call.settings, name, given.discount, _restrictions(given)
        discount = await asyncio.to_thread(read_discount, *arguments)
    if budget:
        key = await asyncio.to_thread(call.keys.get, name)
        if not key.member or key.parent or key.revoked_at:
            raise invalid_request(
                "name", f"{name} is not a team member's key, so it has no budget."
            )
        service, team = await _find(call, key.account)
        await service.set_budget(team, key.member, budget)
    if discount is not None:
        await asyncio.to_thread(call.keys.set_discount, name, discount)
    return describe_key(await asyncio.to_thread(call.keys.restrict, name, _restrictions(given)))


@ROUTES.add("DELETE /keys/{name}", _WRITE, RevokedKey)
async def revoke_key(call: AdminCall, name: str) -> Json:
    """Revokes an API key, and its SPEND key unless another API key has that too."""
    key = await call.administration.revoke(name)
    warning = await asyncio.to_thread(revocation_warning, call.keys, key)
    return describe_key(key) | {"warning": warning}


@ROUTES.add("POST /keys/{name}/rotate", _WRITE, KeySecret)
async def rotate_key(call: AdminCall, name: str) -> Json:
    """Replaces an API key's secret."""
    return {"name": name, "api_key": await asyncio.to_thread(call.keys.rotate, name)}


def _restrictions(given: Restrictions) -> Restrictions:
    names = {*Restrictions.model_fields}
    return Restrictions(**given.model_dump(include=names, exclude_unset=True))


async def _find(call: AdminCall, name: str) -> tuple[Customers, customers.Customer]:
    service = Customers(call.client, call.keys, call.settings)
    return service, await service.customer(name)


def _budget(call: AdminCall, given: Amounts) -> Budget:
    texts = {x: text for x in WINDOWS if (text := getattr(given, f"{x}_limit")) is not None}
    try:
        return {
            x: None if text == "none" else read_amount(call.amounts, text, f"{x}_limit")
            for x, text in texts.items()
        }
    except Rejected as error:
        raise invalid_request(error.field, f"Invalid {error.field}. {error.message}") from None
