"""What the ledger should have for a team or a member, as their rows store it. No I/O.

`customers/plan/` compares it with what the ledger has.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple, Self

from tallystick import Cursor

PENDING: Final = ""  # in place of a cursor, until the ledger confirms
LATEST: Final = 2**64 - 1  # the sequence number of a position that any later restore discards
NEVER_KNOWN: Final = -1  # in place of `restored_at`, if nobody has told the gateway the budget


class Change(NamedTuple):
    """One change of a limit. Amounts are in minor units, and None is no limit.

    Attributes:
        amount: The new limit.
        replaces: The limit that the ledger had before.
        zone: The ID of its time zone; empty to keep the ledger's.
        restored_at: When the database had last been restored. If it has been restored again, a
            later change may be lost.
        cursor: The position at which the ledger confirmed it, or `PENDING`.
    """

    amount: int | None
    replaces: int | None
    zone: str
    restored_at: int
    cursor: str = PENDING


class Logged(NamedTuple):
    """A period's changes as an audit log has them: in decimals, and oldest first."""

    amounts: list[str]
    restored_at: int
    cursor: str


Periods = Mapping[str, tuple[Change, ...]]
"""The latest changes of each period of a budget, oldest first."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """A team's limit or a member's budget, and the state of the key or account that it is for.

    Attributes:
        periods: The amounts.
        cursor: The position at which the ledger had the member's key, or the team's account.
        restored_at: As in `Change`, but for the whole budget.
        is_pending: Whether the ledger has yet to be compared with this.
        is_unchecked: Whether a team was out of reach when it should have been checked.
        is_retired: Whether an unmanaged member's SPEND key must be inactive.
        owner_key: The key to which a team's account was handed over.
        logged: Changes that only a process that knows the unit can convert to `periods`.
    """

    periods: Periods = field(default_factory=dict)
    cursor: str = Cursor.at(LATEST)
    restored_at: int = NEVER_KNOWN
    is_pending: bool = False
    is_unchecked: bool = False
    is_retired: bool = False
    owner_key: str = ""
    logged: Mapping[str, Logged] = field(default_factory=dict)

    @classmethod
    def decode(cls, text: str) -> Self:
        values = json.loads(text or "{}")
        stored = values.pop("periods", {})
        periods = {name: tuple(Change(*x) for x in changes) for name, changes in stored.items()}
        logged = {name: Logged(*x) for name, x in values.pop("logged", {}).items()}
        return cls(periods, logged=logged, **values)

    def encode(self) -> str:
        values = {name: getattr(self, name) for name in self.__dataclass_fields__}
        given = {name: x for name, x in values.items() if x != getattr(_DEFAULT, name)}
        return json.dumps(given, separators=(",", ":"), sort_keys=True) if given else ""

    @property
    def amounts(self) -> dict[str, int | None]:
        return {period: changes[-1].amount for period, changes in self.periods.items()}

    @property
    def cursors(self) -> set[str]:
        of_changes = (each.cursor for changes in self.periods.values() for each in changes)
        return {self.cursor, *of_changes, *(each.cursor for each in self.logged.values())}

    @property
    def needs_cursor(self) -> bool:
        return PENDING in self.cursors

    def with_later_export(self, read: "Wanted", stored: "Wanted") -> Self:
        """Keeps the amounts that `repeat-revocations` has stored since a plan read the row."""
        if stored.logged == read.logged:
            return self
        return replace(self, logged={**self.logged, **stored.logged}, is_pending=True)

    def confirmed(self, cursor: str) -> Self:
        periods = {
            period: tuple(each._replace(cursor=each.cursor or cursor) for each in changes)
            for period, changes in self.periods.items()
        }
        return replace(self, periods=periods, cursor=self.cursor or cursor, is_pending=False)


_DEFAULT: Final = Wanted()
