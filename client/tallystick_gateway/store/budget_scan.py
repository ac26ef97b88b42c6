"""The queries with which the gateway watches balances and budgets. All of them block."""

from tallystick_gateway.store.api_keys import ApiKey, ApiKeys
from tallystick_gateway.store.schema import CUSTOMERS


def customers(keys: ApiKeys, after: str, size: int) -> list[tuple[str, str]]:
    """Returns the next accounts, each with its customer's name."""
    account = CUSTOMERS.c.account
    rows = keys.database.rows(CUSTOMERS, account > after, order=[account], limit=size)
    return [(row["account"], row["name"]) for row in rows]


def spenders(keys: ApiKeys, account: str) -> list[tuple[ApiKey, str]]:
    """Returns an account's API keys that have a SPEND key, each with its limits' subject."""
    found = (key for key, _ in keys.find(account=account))
    return [(key, key.spend_key) for key in found if key.spend_key and not key.parent]
