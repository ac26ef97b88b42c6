"""The admin API's endpoints for customers and their API keys."""

import asyncio
import re
from typing import Final, Literal

from pydantic import Field, StrictBool

from tallystick import KeyFile, MandateId, PrincipalId
from tallystick.texts.settings_files import Section
from tallystick_gateway import limits
from tallystick_gateway.api_keys import Restrictions
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.customers import key_warnings
from tallystick_gateway.customers.budgets import WINDOWS, Budget, read_amount, read_budget
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.member_import import import_staff
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.customers.teams import describe_key
from tallystick_gateway.http.admin_routes import (
    PAGED,
    AdminCall,
    AdminRoutes,
    ListOf,
    PageOf,
    Reply,
)
from tallystick_gateway.problems.errors import Rejected, invalid_request
from tallystick_gateway.settings import Name
from tallystick_gateway.store import customers
from tallystick_gateway.store.admin_tokens import AdminScope
from tallystick_gateway.store.providers import Id
from tallystick_gateway.store.terms import ModelName

ROUTES: Final = AdminRoutes()
_READ, _WRITE = AdminScope.CUSTOMERS_READ, AdminScope.CUSTOMERS_WRITE
_CUSTODY: Final = AdminScope.CUSTODY


class Amounts(Section):
    """Decimal amounts. `none` lifts a limit."""

    daily_limit: str | None = None
    monthly_limit: str | None = None
    total_limit: str | None = None


class NewRestrictions(Restrictions):
    """Restrictions in a request. Stored ones may have longer lists."""

    models: tuple[ModelName, ...] = Field((), max_length=limits.MAX_RESTRICTION_NAMES)
    providers: tuple[Name, ...] = Field((), max_length=limits.MAX_RESTRICTION_NAMES)
    regions: tuple[Name, ...] = Field((), max_length=limits.MAX_RESTRICTION_NAMES)


class NewCustomer(NewRestrictions, Amounts):
    name: str
    managed: StrictBool = False
    display_name: str = ""
    contact: str = ""
    zone: str = ""


class CustomerChange(Amounts):
    name: Name | None = None
    display_name: str | None = None
    contact: str | None = None
    default_budget: Amounts | None = None


class NewKey(NewRestrictions, Amounts):
    name: Name
    like: Name | None = None
    mandates: tuple[Id, ...] = ()
    customer: str | None = None
    member: str = ""
    is_lead: StrictBool = False


class KeyChange(NewRestrictions, Amounts):
    acts_for: str | None = None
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
    id: str
    member: str
    name: str
    label: str
    budget: dict[str, BudgetUse]
    is_stopped: bool


class Team(Customer):
    owed: str | None
    zone: str
    takeover: str | None
    limit: dict[str, BudgetUse]
    uncovered: list[str]
    default_budget: dict[str, str]
    members: list[Member]


class Debit(Reply):
    id: str
    kind: str
    unit: str
    amount: str
    requested: str
    shortfall: str


class NamedSecret(Reply):
    name: str
    api_key: str


class KeySecret(NamedSecret):
    warning: str | None


class AddedKey(NamedSecret):
    warning: str | None


class AddedCustomer(NamedSecret):
    principal: str
    account: str
    owner_key_file: str | None


class MemberSecret(NamedSecret):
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
    id: str
    member_id: str
    identity: str
    made_by: str
    acts_for: str


class ChangedKey(Key):
    warning: str | None


class RevokedKey(Key):
    warning: str | None


@ROUTES.add("GET /customers", _READ, PageOf[Customer], PAGED)
async def list_customers(call: AdminCall) -> Json:
    """Lists the customers with their balances."""
    found = await call.customers.page(call.text("cursor"), call.limit)
    return call.page(found, "account")


@ROUTES.add("POST /customers", _WRITE, AddedCustomer)
async def add_customer(call: AdminCall, given: NewCustomer) -> Json:
    """Registers a customer with an account and an API key. An unmanaged one needs a limit."""
    limit = _budget(call, given)
    if not (given.managed or any(each is not None for each in limit.values())):
        raise invalid_request("daily_limit", "Missing daily_limit, monthly_limit or managed.")
    details = CustomerDetails(
        given.name, given.display_name, given.contact, limit, given.zone, given
    )
    files: list[KeyFile] = []
    hand_over = None if given.managed else files.append
    customer, secret = await call.customers.create(details, hand_over=hand_over)
    ids = {"name": customer.name, "principal": customer.principal, "account": customer.account}
    return ids | {"api_key": secret, "owner_key_file": files[0].encode() if files else None}


@ROUTES.add("GET /customers/{name}", _READ, Team)
async def get_customer(call: AdminCall, name: str) -> Json:
    """Returns a customer with its limit, and its members with their budgets and spending."""
    service, customer = await _find(call, name)
    return await service.describe(customer)


@ROUTES.add("PATCH /customers/{name}", _WRITE, Team)
async def change_customer(call: AdminCall, name: str, given: CustomerChange) -> Json:
    """Changes a customer's names, contact, limit or default budget."""
    service, customer = await _find(call, name)
    await service.edit(
        customer,
        name=given.name,
        display_name=given.display_name,
        contact=given.contact,
        limit=_budget(call, given),
        default_budget=_budget(call, given.default_budget or Amounts()),
    )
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
    return await _describe_secret(call, *await service.replace_key(customer))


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


@ROUTES.add("POST /keys", _WRITE, AddedKey)
async def add_key(call: AdminCall, given: NewKey) -> Json:
    """Creates a team member's API key, or one that pays like another, or under mandates."""
    name = given.name
    budget = _budget(call, given)
    if given.customer and not (given.like or given.mandates):
        service, team = await _find(call, given.customer)
        new = NewMember(given.member, budget, name, restrictions=given, is_lead=given.is_lead)
        ((_, secret),) = await service.add(team, [new])
    elif budget or given.member or given.is_lead:
        raise invalid_request(
            "customer", "A member needs `customer`, without `like` or `mandates`."
        )
    elif given.like and not (given.mandates or given.customer):
        secret = await asyncio.to_thread(call.keys.make_copy, name, given.like, given)
    elif given.mandates and not given.like and given.customer:
        principal = await asyncio.to_thread(customers.principal_of, call.database, given.customer)
        if not re.fullmatch("[0-9a-f]{32}", principal):
            raise invalid_request("customer", "Expected a customer's name or principal.")
        mandates = {MandateId(bytes.fromhex(each)) for each in given.mandates}
        customer = PrincipalId(bytes.fromhex(principal))
        secret = await call.customers.add_mandated(name, mandates, customer, given)
    else:
        raise invalid_request(
            "like", "Pass `customer`, or `like`, or `mandates` with the `customer`'s principal."
        )
    warning = await asyncio.to_thread(
        key_warnings.after_adding, call.keys, name, has_mandates=bool(given.mandates)
    )
    return {"name": name, "api_key": secret, "warning": warning}


@ROUTES.add("GET /keys/{name}", _READ, Key)
async def get_key(call: AdminCall, name: str) -> Json:
    """Returns an API key, without its secret."""
    return describe_key(await asyncio.to_thread(call.keys.get, name))


@ROUTES.add("PATCH /keys/{name}", _WRITE, ChangedKey)
async def change_key(call: AdminCall, name: str, given: KeyChange) -> Json:
    """Changes an API key's restrictions, discount or budget, or lets it act for its team."""
    budget = _budget(call, given)
    key = await call.customers.change_key(name, given, given.discount, budget, given.acts_for)
    warning = await asyncio.to_thread(key_warnings.after_change, call.keys, key, given)
    return describe_key(key) | {"warning": warning}


@ROUTES.add("DELETE /keys/{name}", _WRITE, RevokedKey)
async def revoke_key(call: AdminCall, name: str) -> Json:
    """Revokes an API key, and its SPEND key unless another API key has that too."""
    key = await call.customers.revoke(name)
    warning = await call.customers.revocation_warning(key)
    return describe_key(key) | {"warning": warning}


@ROUTES.add("POST /keys/{name}/rotate", _WRITE, KeySecret)
async def rotate_key(call: AdminCall, name: str) -> Json:
    """Replaces an API key's secret."""
    return await _describe_secret(call, name, await asyncio.to_thread(call.keys.rotate, name))


async def _describe_secret(call: AdminCall, name: str, secret: str) -> Json:
    key = await asyncio.to_thread(call.keys.get, name)
    warning = key.expiry_warning(call.keys.database.now_ns())
    return {"name": name, "api_key": secret, "warning": warning}


async def _find(call: AdminCall, name: str) -> tuple[Customers, customers.Customer]:
    service = call.customers
    return service, await service.customer(name)


def _budget(call: AdminCall, given: Amounts) -> Budget:
    texts = {period: getattr(given, f"{period}_limit") for period in WINDOWS}
    try:
        for period, text in texts.items():
            if text is not None and not text.strip():  # unlike in a form, it lifts no limit
                read_amount(call.amounts, text, period)
        return read_budget(call.amounts, texts)
    except Rejected as error:
        field = f"{error.field}_limit"
        raise invalid_request(field, f"Invalid {field}. {error.message}") from None
