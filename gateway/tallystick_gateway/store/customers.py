"""The gateway's customers: one row for each account that has had an API key. All of it blocks."""

import re
from collections.abc import Iterable
from dataclasses import asdict, dataclass, fields, replace
from itertools import islice
from typing import Any, Final

from sqlalchemy import or_

from tallystick import AccountId, InvalidArgument, PrincipalId, Signer, SigningKey
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.errors import AlreadyTaken, NotFound
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.api_keys import MAIN, ApiKeys, closed_error
from tallystick_gateway.store.database import Database, Row, WriteTransaction
from tallystick_gateway.store.schema import API_KEYS, CUSTOMERS, OWNER_KEYS

_IDS_PER_QUERY: Final = 500
_FEW: Final = 3
_HAS_SPEND_KEY: Final = API_KEYS.c.spend_key != ""
PAUSED: Final = "paused"
CLOSING: Final = "closing"
CLOSED: Final = "closed"


@dataclass(frozen=True, slots=True)
class Customer:
    """A customer, which is also a team. Ids and keys are in hexadecimal.

    Attributes:
        account: The account that pays.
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
    return next(map(_customer_of, database.rows(CUSTOMERS, account=account)), None)


def get(database: Database, customer: str) -> Customer:
    """Returns a customer by its name, its display name or its account's id."""
    account = account_of(database, customer)
    if found := account and find(database, account.hex()):
        return found
    raise NotFound(f"Customer {customer[:64]!r} not found. Expected a name or account id.")


def managed(database: Database) -> list[Customer]:
    return [*map(_customer_of, database.rows(CUSTOMERS, is_managed=1))]


def require_free(keys: ApiKeys, name: str) -> None:
    if keys.database.rows(CUSTOMERS, name=name) or keys.select(name=name, revoked_at=0):
        raise AlreadyTaken("A customer or an API key is already named %(name)s.", "name", name=name)


def require_open(customer: Customer) -> None:
    if not customer.is_open:
        raise closed_error(customer.name)


def save(
    database: Database,
    change: WriteTransaction,
    customer: Customer,
    action: str,
    **values: Any,  # noqa: ANN401 - fields of `Customer`
) -> Customer:
    """Stores a new customer, or changes some fields. An `action` goes into the audit log."""
    new = replace(find(database, customer.account) or customer, **values)
    database.put(change, CUSTOMERS, [asdict(new)])
    if action:
        audit_log.record(change, f"customer.{action}", new.name, account=new.account, **values)
    return new


def update(database: Database, customer: Customer, action: str, **values: object) -> Customer:
    with database.change(is_quiet=True) as change:
        return save(database, change, customer, action, **values)


def adopt_team_key(database: Database, customer: Customer, key: str) -> Customer:
    """Stores a team's key, unless a concurrent request was faster."""
    with database.change(is_quiet=True) as change:
        known = find(database, customer.account) or customer
        return save(database, change, customer, "", team_key=known.team_key or key)


def set_state(keys: ApiKeys, customer: Customer, state: str) -> Customer:
    """Changes a customer's state, and pauses, resumes or revokes its API keys to match."""
    database, account = keys.database, customer.account
    with database.change(is_bulk=True) as change:
        known = find(database, account) or customer
        if known.state == state or (known.state, state) == (CLOSED, CLOSING):
            return known
        if state in {CLOSING, CLOSED}:
            for key in keys.select(account=account, parent="", revoked_at=0):
                keys.revoke(key.name)
        elif known.is_managed and not known.is_open:
            raise closed_error(known.name)
        rows = database.rows(API_KEYS, account=account, revoked_at=0)
        database.put(change, API_KEYS, rows, revision=change.revision, is_paused=bool(state))
        action = {"": "resumed"}.get(state, state)
        return save(database, change, known, action, state=state)


def page(database: Database, after: str, size: int | None) -> list[Customer]:
    """Returns the customers whose accounts follow `after`."""
    account = CUSTOMERS.c.account
    rows = database.rows(CUSTOMERS, account > after, order=[account], limit=size)
    return [*map(_customer_of, rows)]


def search(database: Database, text: str, start: int, size: int) -> list[Customer]:
    """Returns the customers whose names, contact or account contain a text, ordered by name."""
    name, account = CUSTOMERS.c.name, CUSTOMERS.c.account
    columns = name, account, CUSTOMERS.c.display_name, CUSTOMERS.c.contact
    where = [or_(*(x.icontains(text, autoescape=True) for x in columns))] if text else []
    rows = database.rows(CUSTOMERS, *where, order=[name, account], offset=start, limit=size)
    return [*map(_customer_of, rows)]


def names_of(database: Database, accounts: Iterable[bytes]) -> dict[bytes, str]:
    ids, found = (each.hex() for each in accounts), dict[bytes, str]()
    while part := [*islice(ids, _IDS_PER_QUERY)]:
        rows = database.rows(CUSTOMERS, CUSTOMERS.c.account.in_(part))
        found |= {bytes.fromhex(row["account"]): _customer_of(row).title for row in rows}
    return found


def accounts_named(database: Database, name: str) -> list[AccountId]:
    return [AccountId(bytes.fromhex(x["account"])) for x in database.rows(CUSTOMERS, name=name)]


def account_of(database: Database, customer: str) -> AccountId | None:
    """Returns the account with this id, or that of the customer with this name.

    Raises:
        InvalidArgument: Several customers have the name.
    """
    if re.fullmatch("[0-9a-fA-F]{32}", customer):
        return AccountId(bytes.fromhex(customer))
    found = accounts_named(database, customer) if customer.isprintable() else []
    if customer and customer.isprintable() and not found:
        found = [_customer_of(x).id for x in database.rows(CUSTOMERS, display_name=customer)]
    if len(found) > 1:
        raise InvalidArgument(f"Several customers are named {customer}. Pass the account's id.")
    return found[0] if found else None


def spenders(keys: ApiKeys, accounts: Iterable[bytes]) -> list[Payer]:
    """Returns keys that can read these accounts: the OWNER key of a managed customer, or the SPEND
    keys of unrevoked API keys. Of a team's members, a few are enough.
    """
    ids, database, found = (each.hex() for each in accounts), keys.database, list[Payer]()
    while part := {*islice(ids, _IDS_PER_QUERY)}:
        known = {x["account"]: x for x in database.rows(CUSTOMERS, CUSTOMERS.c.account.in_(part))}
        owners = database.rows(OWNER_KEYS, OWNER_KEYS.c.account.in_(part))
        for row, seeds in database.decrypted(OWNER_KEYS, owners):
            if customer := known.get(row["account"]):
                principal = PrincipalId(bytes.fromhex(customer["principal"]))
                signer = Signer(SigningKey(seeds[:32]), principal)
                found.append(Payer(_customer_of(customer).id, principal, signer))
                part.discard(row["account"])
        usable = _HAS_SPEND_KEY, API_KEYS.c.parent == ""
        own = keys.find(API_KEYS.c.account.in_(part), API_KEYS.c.member.in_(["", MAIN]), *usable)
        for account in part - {key.account for key, _ in own}:
            own += keys.find(*usable, account=account, limit=_FEW)
        found += [payer for _, payer in own]
    return found


def key_names(
    database: Database, accounts: Iterable[bytes], tags: Iterable[bytes]
) -> dict[bytes, str]:
    """Returns the titles of these accounts' API keys with these tags. Each names its member,
    because labels are not unique, and a member chooses those of its child keys.
    """
    ids, found = (each.hex() for each in tags), dict[bytes, str]()
    of_accounts = API_KEYS.c.account.in_([each.hex() for each in accounts])
    while part := [*islice(ids, _IDS_PER_QUERY)]:
        for row in database.rows(API_KEYS, of_accounts, API_KEYS.c.tag.in_(part)):
            member = "" if row["member"] == MAIN else row["member"]
            title = f"{row['label']} ({member})" if row["label"] and member else row["label"]
            found[bytes.fromhex(row["tag"])] = title or member or row["name"]
    return found


def parents_of(database: Database, account: str) -> dict[str, str]:
    """Returns the tags of an account's child keys, each with its parent's."""
    rows = database.rows(API_KEYS, API_KEYS.c.parent != "", account=account)
    return {row["tag"]: row["parent"] for row in rows}


def _customer_of(row: Row) -> Customer:
    values = {each.name: row[each.name] for each in fields(Customer)}
    return Customer(**values | {"is_managed": bool(row["is_managed"])})
