"""What pages and reports read about customers and their API keys.

Everything is found by permanent IDs, so a name that is used again never changes a past report.
"""

from collections.abc import Iterable, Mapping

from tallystick import AccountId
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.store import customers, key_changes, key_lookups, members
from tallystick_gateway.store.api_keys import ApiKey, ApiKeys, Ends
from tallystick_gateway.store.customers import CLOSED, Customer
from tallystick_gateway.store.members import MAIN, Member

__all__ = ["CLOSED", "MAIN", "Customer", "Ends", "Lookup", "Member"]


class Lookup:
    """A read-only view. All methods block, and none needs the ledger."""

    def __init__(self, keys: ApiKeys) -> None:
        self._keys = keys
        self._database = keys.database

    def customer(self, account: str) -> Customer | None:
        return customers.find(self._database, account)

    def search(self, text: str, start: int, size: int) -> list[Customer]:
        return customers.search(self._database, text, start, size)

    def search_ranked(
        self, text: str, start: int, size: int, amounts: Mapping[bytes, int]
    ) -> list[Customer]:
        return customers.search_ranked(self._database, text, start, size, amounts)

    def accounts_matching(self, text: str, size: int) -> list[AccountId]:
        """Returns the accounts of the customers with exactly this name, or else with this name in
        any case, or else of up to `size` customers with a name that contains it.
        """
        if not (text and text.isprintable()):
            return []
        if exact := customers.accounts_titled(self._database, text):
            return exact
        found = customers.search_names(self._database, text, size)
        same = [x for x in found if text.lower() in {x.name.lower(), x.display_name.lower()}]
        return [each.id for each in same or found]

    def page(self, after: str, size: int) -> list[Customer]:
        return customers.page(self._database, after, size)

    def customer_names(self, accounts: Iterable[bytes]) -> dict[bytes, str]:
        return customers.names_of(self._database, accounts)

    def closed_among(self, accounts: Iterable[bytes]) -> set[bytes]:
        found = customers.find_all(self._database, (each.hex() for each in accounts))
        return {each.id for each in found.values() if not each.is_open}

    def readers(self, accounts: Iterable[bytes]) -> list[Payer]:
        """Returns keys that can read these accounts on the ledger."""
        return key_lookups.spenders(self._keys, accounts)

    def with_keys_before(self, accounts: Iterable[bytes], at_ns: int) -> set[bytes]:
        return key_lookups.with_keys_before(self._database, accounts, at_ns)

    def valid_key(self, key_hash: str) -> tuple[ApiKey, Payer] | None:
        """Returns an API key with its payer, unless the key is unknown, revoked or expired."""
        found = self._keys.find_by_hash(key_hash)
        return found if found and found[0].is_valid_at(self._database.now_ns()) else None

    def closed_customer(self, key_hash: str) -> Customer | None:
        return key_changes.closed_customer(self._database, key_hash)

    def key(self, team: Customer, tag: str) -> ApiKey | None:
        """Returns a customer's newest API key with this tag, even if the key is revoked."""
        found = self._keys.select(account=team.account, tag=tag) if tag.isalnum() else []
        return found[-1] if found else None

    def keys_of(self, team: Customer) -> dict[str, ApiKey]:
        """Returns all of a customer's API keys by tag. A member's key that was created again has
        the tag of its predecessor, and takes its place.
        """
        return {key.tag: key for key in self._keys.select(account=team.account)}

    def family_of(self, key: ApiKey) -> dict[str, ApiKey]:
        """Returns an API key and its children by tag."""
        return {each.tag: each for each in (key, *self._keys.children(key))}

    def added_with(self, key: ApiKey) -> list[Member]:
        """Returns the members that a key has added, itself or through the keys that it has seen."""
        tags = {key.tag, *(each.tag for each in self._keys.made_with(key))}
        team = members.of_team(self._database, key.account)
        return [x for x in team if x.is_active and x.added_by in tags and x.id != key.member_id]

    def key_names(self, accounts: Iterable[bytes], tags: Iterable[bytes]) -> dict[bytes, str]:
        return key_lookups.key_names(self._database, accounts, tags)
