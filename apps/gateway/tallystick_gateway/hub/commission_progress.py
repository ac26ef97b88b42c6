"""How far the hub has added up a provider's history, in a form that survives a ledger restore."""

from collections.abc import Mapping
from dataclasses import astuple, dataclass, field, replace
from typing import Any, Final, Self

from tallystick import Cursor, Restore
from tallystick.statements.commission import Position, Totals
from tallystick_ledger.time_zones import DAY_NS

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
        kept = (x for x in known if 0 < x.sequence <= restore.last_sequence or x.totals == Totals())
        *earlier, last = Position(), *kept
        resumed = Position(last.totals, last.sequence)
        if last.cursor:
            first = min(Cursor(last.cursor).next_sequence, restore.last_sequence + 1)
            resumed = replace(resumed, cursor=Cursor.at(first, restore.epoch))
        return CommissionCursor(resumed, restore.epoch, tuple(earlier))

    def encode(self) -> dict[str, object]:
        known = (*self.earlier, self.position)
        positions, cursors = [astuple(x)[:-1] for x in known], [x.cursor for x in known]
        return {"epoch": self.epoch, "positions": positions, "cursors": cursors}

    @classmethod
    def decode(cls, stored: Mapping[str, Any]) -> Self:
        positions = [Position(Totals(*totals), *rest) for totals, *rest in stored["positions"]]
        cursors = stored["cursors"]
        *earlier, last = (replace(x, cursor=y) for x, y in zip(positions, cursors, strict=True))
        return cls(last, stored["epoch"], tuple(earlier))
