"""Converting catalog cards to ledger cards rejects anything that the ledger cannot express."""

import hashlib

import pytest

from tallystick.errors import InvalidArgument
from tallystick.prices import ANY, Meter, PriceLine
from tallystick.prices.ledger_records import Names, ledger_card
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.rate_card import Card
from tallystick_ledger.ids import NameId


def _id(text: str) -> NameId:
    return NameId(hashlib.sha256(text.encode()).digest()[:16])


def names_of(card: Card) -> Names:
    tiers = {line.tier for line in card.lines} | {STANDARD}
    regions = {line.region for line in card.lines} - {ANY}
    return Names(
        {model: _id(f"model {model}") for model in card.models},
        {meter: _id(f"meter {meter.label}") for meter in Meter},
        {tier: _id(f"tier {tier}") for tier in tiers},
        {region: _id(f"region {region}") for region in regions},
    )


def test_conversion_rejects_cards_the_ledger_cannot_represent() -> None:
    card = Card("p", "USD", (PriceLine("m", Meter.INPUT, 1_500),))
    names = names_of(card)
    assert ledger_card(card, names, exponent=11).lines[0].price == 150_000
    with pytest.raises(InvalidArgument, match="cannot be represented"):
        ledger_card(card, names, exponent=6)
    with pytest.raises(InvalidArgument, match="is not registered"):
        ledger_card(card, Names({}, names.meters, names.tiers, names.regions))
    anything = Card("p", "USD", (PriceLine(ANY, Meter.INPUT, 1),))
    with pytest.raises(InvalidArgument, match="wildcard model"):
        ledger_card(anything, names)
