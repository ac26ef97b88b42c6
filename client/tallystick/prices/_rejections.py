"""Decides which rejections of an import prevent the sale of a seller's own price list.

An import leaves out what it cannot read. Without a token price, a route would bill those tokens at
a broader meter's price, and without a band, long calls would cost as much as short ones. So these
prevent the sale. Anything else that is left out, such as a price per second or an entry without
prices, is only worth a warning: nothing is then sold at a wrong price.

A zero prevents only a route's sale. Public catalogs mark with it what is not sold, and a rate card
refuses the usage that needs a missing price.
"""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.prices.catalog import PriceCatalog
from tallystick.prices.import_report import Action, Item, Reason, _Listing

_SHOWN: Final = 5
_SHOWN_CHARACTERS: Final = 60
# These also match misspelt fields, which no importer can classify.
_TOKENS_OR_BANDS: Final = re.compile("tok|tier|pricing|above(?!_[0-9]+s_interval)")
_DIRECTION: Final = re.compile("input|output|cache|prompt|completion|reasoning|thinking")
_OTHER_ITEMS: Final = re.compile(
    "second|minute|hour|image|pixel|char|page|query|request|message|session"
)
_ZEROS: Final = frozenset({Reason.ZERO, Reason.ZERO_BAND})
_FIXES: Final = {
    Reason.NOT_A_NUMBER: "Write prices as JSON numbers, without quotation marks.",
    Reason.INEXACT: "Round prices to 9 decimals per million tokens, or use `tallystick card "
    "publish --repair`.",
    Reason.NO_METER: "Spell fields as input_cost_per_token_above_200k_tokens in LiteLLM's format, "
    "or as input_mtok in that of genai-prices.",
    Reason.ZERO: "Remove the field of a price that does not apply. For a price of zero, write free "
    "in a CSV or TOML table, or use `tallystick card publish --free-zeros`.",
}


@dataclass(frozen=True, slots=True)
class Rejections:
    """The rejected prices that prevent a sale (`blocking`), and all `others`."""

    blocking: list[Item]
    others: list[Item]


def find_rejections(
    book: PriceCatalog,
    provider: str | None = None,
    models: Collection[str] | None = None,
    *,
    for_routes: bool = False,
) -> Rejections:
    """Returns the rejections that concern a sale of `models` of `provider`. None means all.

    The sale is by rate card, unless it is `for_routes` of a gateway.
    """
    listings = book.report._listings  # noqa: SLF001 - shared within this package
    items = [each for each in book.report.items if each.action is Action.REFUSED]
    # The import ignores fields that look like misspelt prices. Here they count as rejections.
    items += [item for listing in listings.values() for item in listing.unread]
    rejections = Rejections([], [])
    for item in items:
        # An entry without a listing has no known provider, so it concerns every provider's sale.
        listing = listings.get(item.entry, _Listing("", item.entry))
        is_providers = provider is None or listing.provider.strip() in {provider, ""}
        is_chosen = models is None or listing.model in models
        # HOLE marks a price that was dropped with a rejected band. Only that band is reported.
        if is_providers and is_chosen and item.reason is not Reason.HOLE:
            blocks = _blocks_sale(item, listing) and (for_routes or item.reason not in _ZEROS)
            (rejections.blocking if blocks else rejections.others).append(item)
    return rejections


def _blocks_sale(item: Item, listing: _Listing) -> bool:
    """Whether calls could be sold at a wrong price without the rejected field.

    That holds for token prices and bands, which are recognized by the field's name.
    """
    field = item.what.lower()
    if item.reason is Reason.ZERO_ENTRY:  # the whole model is left out
        return False
    # A model without output, such as an embedding model, needs no output price.
    if item.reason is Reason.ZERO and field.startswith("output") and not listing.has_output:
        return False
    if item.reason is Reason.CONTRADICTS and field == "id":  # two sets of prices for one model
        return True
    if _TOKENS_OR_BANDS.search(field):
        return True
    # A field such as `input_cost` is taken for a token price, unless it names another quantity.
    return bool(_DIRECTION.search(field)) and not _OTHER_ITEMS.search(field)


def describe(items: Sequence[Item]) -> str:
    """Returns the first few rejections, each with its model, field, value and reason."""
    texts = [_describe(item) for item in items[:_SHOWN]]
    more = [f"and {len(items) - _SHOWN} more"] if items[_SHOWN:] else []
    return "; ".join(texts + more)


def describe_for_card(items: Sequence[Item]) -> str:
    """Returns the sentences of a warning about what a rate card leaves out.

    A zero may have been meant as free, so zeros come first, and get advice.
    """
    text = f"{describe(sorted(items, key=lambda item: item.reason not in _ZEROS))}."
    if any(item.reason is Reason.ZERO for item in items):
        text += " If zero means free, use --free-zeros, or ImportPolicy(free_zeros=True)."
    return text


def _describe(item: Item) -> str:
    reason = item.reason.value.partition(";")[0]  # the rest is advice for `prices import`
    if item.reason is Reason.NOT_A_MODEL:
        # The usual text describes a public catalog's documentation entries, not a malformed entry.
        reason = "the entry is not an object with a litellm_provider"
    if not item.what:  # the whole entry was rejected, not one of its fields
        return f"{item.entry} ({reason})"
    return f"{item.entry}: {item.what} is {item.literal[:_SHOWN_CHARACTERS]!r} ({reason})"


def advice_for(items: Sequence[Item]) -> str:
    reasons = {item.reason for item in items}
    fixes = (fix for reason, fix in _FIXES.items() if reason in reasons)
    return " ".join(["Correct the price list.", *fixes])
