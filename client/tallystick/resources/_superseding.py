"""Decides which of a seller's rate cards a new price list replaces.

Buyers pick the cheapest card in effect. So after a list is published, no other card of its provider
and unit may price one of its models. A card supersedes at most one other.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.reading.price_comparison import ListedCard
from tallystick_ledger.ids import NO_ID, CardId, NameId
from tallystick_ledger.state_rows import CardRow

_NO_CARD: Final = CardId(NO_ID)
_SHOWN_MODELS: Final = 5


@dataclass(frozen=True, slots=True)
class WantedCard:
    """One card of a price list. `published` is the identical card, if the ledger has one."""

    models: set[NameId]
    published: CardRow | None

    def competes_with(self, other: ListedCard) -> bool:
        """Whether both cards would price a model at the same time."""
        if self.published and (
            0 < self.published.superseded_from_ns <= other.row.effective_from_ns
            or 0 < other.row.superseded_from_ns <= self.published.effective_from_ns
        ):
            return False
        return not self.models.isdisjoint(other.models)

    def likeness(self, other: ListedCard) -> int:
        """Ranks the cards that this card could supersede. A withdrawal card comes last."""
        return -1 if other.is_end else len(self.models.intersection(other.models))


def choose_superseded(
    wanted: Sequence[WantedCard], own: Sequence[ListedCard], provider: str, requested: CardId
) -> list[CardId]:
    """Returns the card that each wanted card supersedes, or zero.

    Args:
        wanted: The cards of the list.
        own: The seller's cards in the list's unit that have not ended when the list takes effect.
        provider: The name under which the list is sold.
        requested: The card that the seller wants to replace, or zero.

    Raises:
        InvalidArgument: Another card would still price one of the models.
    """
    listed = {model for each in wanted for model in each.models}
    kept = {each.published.card for each in wanted if each.published} | {requested}
    rivals = [
        card
        for card in own
        if card.row.card not in kept
        and provider in card.providers
        and any(each.competes_with(card) for each in wanted)
    ]
    covered = [x for x in rivals if listed >= {*x.models} and x.providers == (provider,)]
    # A withdrawal card sells nothing, so superseding it frees its slot.
    free = [x for x in own if (x in covered or x.is_end) and not x.row.superseded_from_ns]
    chosen = []
    for each in wanted:
        if each.published or requested != _NO_CARD or not free:
            chosen.append(requested)
            continue
        best = max(free, key=each.likeness)
        free.remove(best)
        chosen.append(best.row.card)
    if left := [card for card in rivals if card.row.card not in chosen]:
        raise _still_priced_error(left, listed)
    return chosen


def _still_priced_error(cards: Sequence[ListedCard], listed: set[NameId]) -> InvalidArgument:
    card, card_id = cards[0], cards[0].row.card.hex()
    shared = _names(card, [each for each in card.models if each in listed])
    dropped = _names(card, [each for each in card.models if each not in listed])
    if card.row.superseded_from_ns:
        advice = (
            "Its successor is scheduled and cannot be brought forward. Let the new prices take "
            f"effect after it ends, with --in. For that time: tallystick card show {card_id}"
        )
    elif dropped and len(cards) == 1:
        advice = (
            f"To keep selling {dropped}, add that to the list. Otherwise pass --supersedes "
            f"{card_id}, or first run: tallystick card end {card_id}"
        )
    else:
        ends = "; ".join(f"tallystick card end {each.row.card.hex()}" for each in cards)
        advice = f"List all the models that you sell, and first run: {ends}"
    return InvalidArgument(
        f"Card {card_id} would still price {shared}, so buyers could keep the old prices.",
        advice=advice,
    )


def _names(card: ListedCard, models: Sequence[NameId]) -> str:
    more = f" and {len(models) - _SHOWN_MODELS} more" if len(models) > _SHOWN_MODELS else ""
    return ", ".join(map(card.text, models[:_SHOWN_MODELS])) + more
