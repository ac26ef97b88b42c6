"""The client's rate card cache.

A published card's price lines never change. Only its row does, when another card supersedes it with
at least one minute's notice. Rows are therefore refreshed after 30 seconds, while lines stay
cached.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from tallystick import limits
from tallystick_ledger.ids import CardId, NameId, PrincipalId, UnitId

if TYPE_CHECKING:  # every client has this cache, but few need to load the price catalogs
    from tallystick.reading.price_comparison import ListedCard
    from tallystick_ledger.state_rows import CardRow

_Key = tuple[CardId, NameId | None]


class CardCache:
    """An LRU cache of published rate cards, keyed by card and model.

    A model of None stands for the whole card.
    """

    def __init__(self) -> None:
        self._cards: Final[OrderedDict[_Key, ListedCard]] = OrderedDict()
        self._read_at_ns: Final[dict[_Key, int]] = {}  # when their rows were read
        self._line_count = 0
        self._in_force: Final[dict[tuple[PrincipalId, NameId | str], _Key]] = {}

    def get(self, card: CardId, model: NameId | None) -> ListedCard | None:
        found, whole = self._cards.get((card, model)), self._cards.get((card, None))
        if found is None and whole is not None:
            found = replace(whole, lines=tuple(each for each in whole.lines if each.model == model))
            self.keep(found, model, self._read_at_ns[card, None])
        elif found is not None:
            self._cards.move_to_end((card, model))
        return found

    def get_if_fresh(self, card: CardId, model: NameId | None, now_ns: int) -> ListedCard | None:
        """Returns a cached rate card only if its state was read from the ledger recently."""
        found = self.get(card, model)
        is_recent = 0 <= now_ns - self._read_at_ns.get((card, model), 0) < limits.CARD_ROW_NS
        return found if is_recent else None

    def current_card(
        self, owner: PrincipalId, model: NameId | str, now_ns: int
    ) -> ListedCard | None:
        """Returns the owner's current rate card for a model, if recently cached."""
        key = self._in_force.get((owner, model))
        return None if key is None else self.get_if_fresh(*key, now_ns)

    def set_current_card(self, owner: PrincipalId, model: NameId | str, key: _Key) -> None:
        """Records which of a provider's rate cards currently prices a model."""
        if len(self._in_force) >= limits.MAX_CARDS_IN_FORCE:
            self._in_force.clear()
        self._in_force[owner, model] = key

    def unit_of(self, card: CardId | None) -> UnitId | None:
        return next(
            (kept.row.unit for (each, _), kept in self._cards.items() if each == card), None
        )

    def get_updated(self, row: CardRow, model: NameId | None) -> ListedCard | None:
        """Returns a cached rate card updated with the newer state `row`, or None if it is not
        cached.

        Also returns None if the card was cached before its provider registered a name.
        """
        found = self.get(row.card, model)
        return replace(found, row=row) if found is not None and found.providers else None

    def keep(self, card: ListedCard, model: NameId | None, now_ns: int) -> None:
        """Caches a published rate card, evicting the least recently used if needed."""
        if not card.row.is_published:
            return
        key = (card.row.card, model)
        old = self._cards.pop(key, None)
        self._line_count += len(card.lines) - (0 if old is None else len(old.lines))
        self._cards[key], self._read_at_ns[key] = card, now_ns
        while self._line_count > limits.MAX_LINES_KEPT and len(self._cards) > 1:
            oldest, gone = self._cards.popitem(last=False)
            del self._read_at_ns[oldest]
            self._line_count -= len(gone.lines)
