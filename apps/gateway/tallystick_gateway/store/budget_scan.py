"""The queries with which the gateway watches balances and budgets. All of them block."""

from tallystick_gateway.store import key_rows
from tallystick_gateway.store.api_keys import ApiKey, ApiKeys
from tallystick_gateway.store.schema import CUSTOMERS


def customers(keys: ApiKeys, after: str, size: int) -> list[tuple[str, str]]:
    """Returns the next accounts, each with its customer's name."""
    account = CUSTOMERS.c.account
    rows = keys.database.rows(CUSTOMERS, account > after, order=[account], limit=size)
    return [(row["account"], row["name"]) for row in rows]


def spenders(keys: ApiKeys, account: str) -> list[ApiKey]:
    """Returns an account's API keys that have a SPEND key, without child keys."""
    found = keys.select(account=account, revoked_at=0)
    return [key for key in found if key.spend_key and not key.parent]


def limited(keys: ApiKeys, account: str) -> dict[str, list[ApiKey]]:
    """Returns an account's API keys by the subject of their limits. The team's key has none."""
    rows = keys.database.rows(CUSTOMERS, account=account)
    found: dict[str, list[ApiKey]] = {row["team_key"]: [] for row in rows}
    for each in key_rows.select(keys.database, account=account, revoked_at=0):
        found.setdefault(each.member.first_key, []).append(each.key)
    return found
