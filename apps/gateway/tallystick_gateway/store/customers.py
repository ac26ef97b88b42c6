"""The gateway's customers: one row for each account that has had an API key. All of it blocks."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any, Final, Self

from sqlalchemy import ColumnElement, and_, func, or_, select

from tallystick import AccountId, InvalidArgument
from tallystick_gateway.problems.errors import AlreadyTaken, NotFound, Rejected
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.database import Database, Row, WriteTransaction
from tallystick_gateway.store.schema import API_KEYS, CUSTOMERS
from tallystick_gateway.store.terms import Terms
from tallystick_gateway.store.wanted import Wanted

PAUSED: Final = "paused"
CLOSING: Final = "closing"
CLOSED: Final = "closed"
_BY_NAME: Final = (CUSTOMERS.c.name, CUSTOMERS.c.account)


@dataclass(frozen=True, slots=True)
class Customer:
    """A customer, which is also a team. Ids and keys are in hexadecimal.

    Attributes:
        account: The account that pays, which is also the customer's permanent ID.
        principal: That account's owner.
        name: Its name in commands and URLs.
        display_name: Its name on pages, in any script; empty for `name`.
        contact: How the seller reaches it.
        state: Empty while it is active, or `PAUSED`, `CLOSING` or `CLOSED`.
        is_managed: Whether the gateway has its OWNER key.
        team_key: The public SPEND key that has the team's limit, if there is one.
        zone: The time zone of its budgets.
        default_budget: That of new members, as JSON.
        takeover: The code of a takeover that awaits the seller's approval.
        terms: Those for all of its API keys.
        wanted_json: `wanted` as it is stored. Few readers need it decoded.
    """

    account: str
    principal: str
    name: str
    display_name: str = ""
    contact: str = ""
    state: str = ""
    is_managed: bool = False
    team_key: str = ""
    zone: str = "UTC"
    default_budget: str = ""
    takeover: str = ""
    terms: Terms = field(default_factory=dict, compare=False)
    wanted_json: str = field(default="", compare=False, repr=False)

    @property
    def wanted(self) -> Wanted:
        """Its limit and its account, as the ledger should have them."""
        return Wanted.decode(self.wanted_json)

    def with_wanted(self, wanted: Wanted) -> Self:
        return replace(self, wanted_json=wanted.encode())

    @property
    def id(self) -> AccountId:
        return AccountId(bytes.fromhex(self.account))

    @property
    def title(self) -> str:
        return self.display_name or self.name

    @property
    def is_open(self) -> bool:
        return self.state in {"", PAUSED}

    def describe(self) -> dict[str, Any]:
        names = "account", "principal", "name", "display_name", "contact", "is_managed"
        return {x: getattr(self, x) for x in names} | {"state": self.state or "active"}


def find(database: Database, account: str) -> Customer | None:
    return next(map(from_row, database.rows(CUSTOMERS, account=account)), None)


def find_all(database: Database, accounts: Iterable[str]) -> dict[str, Customer]:
    rows = database.rows_in(CUSTOMERS, "account", accounts)
    return {row["account"]: from_row(row) for row in rows}


def get(database: Database, customer: str) -> Customer:
    """Returns a customer by its name, its display name or its account's id."""
    account = account_of(database, customer)
    if found := account and find(database, account.hex()):
        return found
    raise NotFound(f"Customer {customer[:64]!r} not found. Expected a name or account id.")


def principal_of(database: Database, customer: str) -> str:
    """Returns the principal of the customer with this name or account, or else the text itself."""
    account = account_of(database, customer)
    found = find(database, account.hex()) if account else None
    return found.principal if found else customer


def managed(database: Database) -> list[Customer]:
    return [*map(from_row, database.rows(CUSTOMERS, is_managed=1))]


def unfinished(database: Database) -> list[Customer]:
    """Returns the customers that are closing, or whose own row the ledger has yet to confirm."""
    return [*map(from_row, database.rows(CUSTOMERS, is_unfinished=1))]


def require_free(database: Database, name: str) -> None:
    if database.rows(CUSTOMERS, name=name) or database.rows(API_KEYS, name=name, revoked_at=0):
        raise AlreadyTaken("A customer or an API key is already named %(name)s.", "name", name=name)


def require_open(customer: Customer) -> None:
    if not customer.is_open:
        raise Rejected("The customer %(name)s is closed.", name=customer.name)


def save(
    database: Database,
    change: WriteTransaction,
    customer: Customer,
    action: str,
    **values: Any,  # noqa: ANN401 - fields of `Customer`
) -> Customer:
    """Stores a new customer, or changes some fields. An `action` goes into the audit log."""
    new = replace(find(database, customer.account) or customer, **values)
    wanted = new.wanted
    is_unfinished = wanted.is_pending or wanted.is_unchecked or new.state == CLOSING
    database.put(change, CUSTOMERS, [asdict(new)], is_unfinished=is_unfinished)
    if action:
        audit_log.record(change, f"customer.{action}", new.name, account=new.account, **values)
    return new


def create(change: WriteTransaction, customer: Customer, sequence: int) -> None:
    """Stores a new customer, whose account was opened by the record with this sequence number."""
    save(change.database, change, customer, "")
    details = {"account": customer.account, "sequence": sequence}
    audit_log.record(change, "customer.created", customer.name, **details)


def update(database: Database, customer: Customer, action: str, **values: object) -> Customer:
    with database.change(is_quiet=True) as change:
        return save(database, change, customer, action, **values)


def change_wanted(database: Database, customer: Customer, **values: Any) -> None:  # noqa: ANN401
    """Changes some fields of a customer's `wanted`."""
    with database.change(is_quiet=True) as change:
        if stored := find(database, customer.account):
            wanted = replace(stored.wanted, **values)
            save(database, change, stored, "", wanted_json=wanted.encode())


def page(database: Database, after: str, size: int | None) -> list[Customer]:
    """Returns the customers whose accounts follow `after`."""
    account = CUSTOMERS.c.account
    rows = database.rows(CUSTOMERS, account > after, order=[account], limit=size)
    return [*map(from_row, rows)]


def search(database: Database, text: str, start: int, size: int) -> list[Customer]:
    """Returns the customers whose names, contact or account contain a text, ordered by name."""
    rows = database.rows(CUSTOMERS, *_containing(text), order=_BY_NAME, offset=start, limit=size)
    return [*map(from_row, rows)]


def search_names(database: Database, text: str, size: int) -> list[Customer]:
    """Returns the customers whose names contain a text, those that equal it first."""
    names = CUSTOMERS.c.name, CUSTOMERS.c.display_name
    has_text = or_(*(each.icontains(text, autoescape=True) for each in names))
    is_other = and_(*(func.lower(each) != func.lower(text) for each in names))
    rows = database.rows(CUSTOMERS, has_text, order=[is_other, *_BY_NAME], limit=size)
    return [*map(from_row, rows)]


def search_ranked(
    database: Database, text: str, start: int, size: int, amounts: Mapping[bytes, int]
) -> list[Customer]:
    """Like `search`, but the largest of `amounts`, which are by account, come first."""
    by_id = {account.hex(): amount for account, amount in amounts.items()}
    # Only the page's rows are decoded and authenticated.
    query = select(CUSTOMERS.c.account).where(*_containing(text)).order_by(*_BY_NAME)
    with database.connect() as connection:
        accounts: list[str] = [*connection.scalars(query)]
    page = sorted(accounts, key=lambda each: -by_id.get(each, 0))[start : start + size]
    found = find_all(database, page)
    return [found[each] for each in page if each in found]


def _containing(text: str) -> list[ColumnElement[bool]]:
    columns = (CUSTOMERS.c[each] for each in ("name", "account", "display_name", "contact"))
    return [or_(*(x.icontains(text, autoescape=True) for x in columns))] if text else []


def names_of(database: Database, accounts: Iterable[bytes]) -> dict[bytes, str]:
    found = find_all(database, (each.hex() for each in accounts))
    return {customer.id: customer.title for customer in found.values()}


def accounts_named(database: Database, name: str) -> list[AccountId]:
    return [AccountId(bytes.fromhex(x["account"])) for x in database.rows(CUSTOMERS, name=name)]


def accounts_titled(database: Database, name: str) -> list[AccountId]:
    """Returns the accounts of the customers with this name, or else with this display name."""
    if not (name and name.isprintable()):
        return []
    found = accounts_named(database, name)
    return found or [from_row(each).id for each in database.rows(CUSTOMERS, display_name=name)]


def account_of(database: Database, customer: str) -> AccountId | None:
    """Returns the account with this id, or that of the customer with this name.

    Raises:
        InvalidArgument: Several customers have the name.
    """
    if re.fullmatch("[0-9a-fA-F]{32}", customer):
        return AccountId(bytes.fromhex(customer))
    found = accounts_titled(database, customer)
    if len(found) > 1:
        raise InvalidArgument(f"Several customers are named {customer}. Pass the account's id.")
    return found[0] if found else None


def from_row(row: Row) -> Customer:
    values = {each.name: row[each.name] for each in fields(Customer)}
    return Customer(**values | {"is_managed": bool(row["is_managed"])})
