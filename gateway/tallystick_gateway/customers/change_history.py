"""What the audit log knows about the changes that the gateway has made on the ledger. It blocks."""

from collections import defaultdict
from dataclasses import dataclass, field

from tallystick_gateway.customers.budgets import WINDOWS
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.audit_log import Entry
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.key_rows import ApiKey

BudgetEntries = dict[str, Entry]
"""The entry that has last set each period of a budget."""


@dataclass(slots=True)
class CustomerHistory:
    """The latest entries about one customer.

    Attributes:
        opened: The entry that followed the opening of its account.
        taken_over: The entry of its takeover.
        rekeyed: The entry of its latest move to another custody seed.
        limit: Those of its limit.
        budgets: Those of its members' budgets, by the tag of an API key, or else by its name.
        created: The creation of each API key, by its tag.
        revoked: The revocation of each API key, by its tag.
        tags: The tag that each API key's name has last meant.
    """

    opened: Entry | None = None
    taken_over: Entry | None = None
    rekeyed: Entry | None = None
    limit: BudgetEntries = field(default_factory=dict)
    budgets: dict[str, BudgetEntries] = field(default_factory=dict)
    created: dict[str, Entry] = field(default_factory=dict)
    revoked: dict[str, Entry] = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict)

    def add(self, entry: Entry) -> None:
        periods = {name: entry for name in WINDOWS if name in entry.details}
        tag = str(entry.details.get("tag", ""))
        match entry.action:
            case "customer.created" | "customer.account_replaced":
                self.opened = entry
            case "customer.taken_over":
                self.taken_over = entry
            case "customer.rekeyed":
                self.rekeyed = entry
            case "customer.limited":
                self.limit |= periods
            case "key.budget_set":
                key = self.tags.get(entry.subject, entry.subject)
                self.budgets.setdefault(key, {}).update(periods)
            case "key.created":
                self.tags[entry.subject] = tag
                self.created[tag] = entry
            case "key.revoked":
                self.revoked[tag] = entry

    def budget_of(self, keys: list[ApiKey]) -> BudgetEntries:
        """Returns the budget of the member that has, or has had, these API keys."""
        found = [
            period
            for key in keys
            for name in (key.tag, key.name)
            for period in self.budgets.get(name, {}).items()
        ]
        return dict(sorted(found, key=lambda period: period[1].number))


def read_histories(database: Database) -> defaultdict[str, CustomerHistory]:
    """Reads the whole audit log, and returns each customer's history by its current account."""
    histories = defaultdict[str, CustomerHistory](CustomerHistory)
    for entry in audit_log.entries(database):
        if entry.action.startswith(("customer.", "key.")) and "account" in entry.details:
            account = entry.text("account")
            if entry.action == "customer.account_replaced":
                histories[account] = histories[entry.text("lost_account")]
            histories[account].add(entry)
    return histories
