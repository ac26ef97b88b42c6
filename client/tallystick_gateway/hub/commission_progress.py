"""How far the hub has added up a provider's history, in a form that survives a ledger restore."""

from dataclasses import astuple, dataclass, field, replace
from typing import Any, Final, Self

from tallystick import Cursor
from tallystick.statements._expiries import DAY_NS
from tallystick.statements._restores import Restore
from tallystick.statements.commission import Position, Totals

# After a restore from an older backup than this, the totals are recomputed from the start.
_KEPT_DAYS: Final = 40


@dataclass(frozen=True, slots=True)
class CommissionCursor:
    """A position in the history of one restore epoch, with the last one of each earlier day."""

    position: Position = field(default_factory=Position)
    epoch: int = 0
    earlier: tuple[Position, ...] = ()

    def at(self, position: Position) -> Self:
        is_new_day = position.totals.until_ns // DAY_NS > self.position.totals.until_ns // DAY_NS
        earlier = (*self.earlier, self.position) if is_new_day else self.earlier
        return replace(self, position=position, earlier=earlier[-_KEPT_DAYS:])

    def rewound(self, restore: Restore) -> "CommissionCursor":
        """Returns the latest progress that includes no lost record."""
        known = (*self.earlier, self.position)
        *earlier, last = Position(), *(x for x in known if 0 < x.sequence <= restore.last_sequence)
        resumed = Position(last.totals, last.sequence)
        if last is self.position and last.cursor:
            first = min(Cursor(last.cursor).next_sequence, restore.last_sequence + 1)
            resumed = replace(resumed, cursor=Cursor.at(first, restore.epoch))
        return CommissionCursor(resumed, restore.epoch, tuple(earlier))

    def encode(self) -> object:
        # The cursor has its own key, so that replicas of earlier releases can read the positions.
        positions = [astuple(each)[:-1] for each in (*self.earlier, self.position)]
        return {"epoch": self.epoch, "positions": positions, "cursor": self.position.cursor}

    @classmethod
    def decode(cls, stored: dict[str, Any]) -> Self:
        *earlier, last = (Position(Totals(*totals), *rest) for totals, *rest in stored["positions"])
        return cls(replace(last, cursor=stored.get("cursor", "")), stored["epoch"], tuple(earlier))
