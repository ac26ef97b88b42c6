"""The gateway's customers: one row for each account that has had an API key. All of it blocks."""

import re
from collections.abc import Iterable
from itertools import islice
from typing import Final

from sqlalchemy import or_

from tallystick import AccountId, InvalidArgument
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.store.api_keys import ApiKeys
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import API_KEYS, CUSTOMERS

_IDS_PER_QUERY: Final = 500
_HAS_SPEND_KEY: Final = API_KEYS.c.spend_key != ""


def page(
    keys: ApiKeys, after: str, size: int | None
) -> tuple[list[dict[str, str]], dict[str, Payer]]:
    """Returns the customers whose accounts follow `after`, and by account their SPEND keys."""
    account = CUSTOMERS.c.account
    found = keys.database.rows(CUSTOMERS, account > after, order=[account], limit=size)
    rows = [{name: row[name] for name in ("account", "principal", "name")} for row in found]
    in_page = API_KEYS.c.account.between(after, rows[-1]["account"] if rows else after)
    return rows, {key.account: payer for key, payer in keys.find(in_page, _HAS_SPEND_KEY)}


def search(database: Database, text: str, start: int, size: int) -> list[bytes]:
    """Returns the accounts whose id or customer's name contains a text, ordered by name."""
    name, account = CUSTOMERS.c.name, CUSTOMERS.c.account
    where = [or_(*(x.icontains(text, autoescape=True) for x in (name, account)))] if text else []
    rows = database.rows(CUSTOMERS, *where, order=[name, account], offset=start, limit=size)
    return [bytes.fromhex(row["account"]) for row in rows]


def names_of(database: Database, accounts: Iterable[bytes]) -> dict[bytes, str]:
    ids, found = (each.hex() for each in accounts), dict[bytes, str]()
    while part := [*islice(ids, _IDS_PER_QUERY)]:
        rows = database.rows(CUSTOMERS, CUSTOMERS.c.account.in_(part))
        found |= {bytes.fromhex(row["account"]): row["name"] for row in rows}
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
    if len(found) > 1:
        raise InvalidArgument(f"Several customers are named {customer}. Pass the account's id.")
    return found[0] if found else None


def spenders(keys: ApiKeys, accounts: Iterable[bytes]) -> list[Payer]:
    """Returns the payers of these accounts' unrevoked parent keys that have a SPEND key."""
    is_wanted = API_KEYS.c.account.in_([each.hex() for each in accounts])
    return [payer for _, payer in keys.find(is_wanted, _HAS_SPEND_KEY, API_KEYS.c.parent == "")]
