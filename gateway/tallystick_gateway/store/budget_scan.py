"""The queries with which the gateway watches balances and budgets. All of them block."""

from tallystick_gateway.store import members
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


def limited(keys: ApiKeys, account: str) -> dict[str, list[str]]:
    """Returns the names of an account's API keys by the subject of their limits. The team's key
    has no names.
    """
    rows, team = (
        keys.database.rows(CUSTOMERS, account=account),
        members.of_team(keys.database, account),
    )
    found: dict[str, list[str]] = {row["team_key"]: [] for row in rows}
    for key in spenders(keys, account):
        subject = team[key.member].first_key if key.member in team else key.spend_key
        found.setdefault(subject, []).append(key.name)
    return found
