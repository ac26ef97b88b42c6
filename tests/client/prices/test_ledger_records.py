"""Converting catalog cards to ledger cards rejects anything that the ledger cannot express."""

import pytest
from tests.client.prices.name_ids import names_of

from tallystick.errors import InvalidArgument
from tallystick.prices import ANY, Meter, PriceLine
from tallystick.prices.ledger_records import Names, ledger_card
from tallystick.prices.rate_card import Card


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
