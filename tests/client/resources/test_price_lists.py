"""Price lists built in code. `test_card_commands.py` covers cards that change."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.cli.commands.command_line import ACME, Run, cluster, market, run

from tallystick import Client, errors
from tallystick.prices import open_book

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]  # fixtures


@pytest.fixture
def shop(market: object) -> Iterator[Client]:
    """Sets up Bob as a seller."""
    del market
    with Client.from_profile(key="bob") as client:
        yield client


def test_a_price_list_is_published_in_one_call(shop: Client) -> None:
    Path("prices.json").write_text(json.dumps({"m": ACME, "n": ACME}))
    (first,) = shop.price_lists.publish("prices.json", "acme")
    assert (first.models, first.is_new) == (["m", "n"], True)
    (again,) = shop.price_lists.publish(open_book(Path("prices.json")), "acme", unit="USD")
    assert (again.card, again.is_new) == (first.card, False)
    Path("prices.json").write_text(json.dumps({"m": ACME, "n": ACME | {"mode": "chat"}, "o": ACME}))
    (more,) = shop.price_lists.publish("prices.json", "acme")
    assert (more.models, more.supersedes) == (["m", "n", "o"], first.card)
    (one,) = shop.price_lists.publish("prices.json", "acme", models="m", sold_as="bob")
    assert (one.models, one.supersedes) == (["m"], bytes(16))


def test_implausible_prices_are_not_published_by_default(shop: Client) -> None:
    Path("prices.json").write_text(json.dumps({"m": ACME | {"input_cost_per_token": 0.25}}))
    with pytest.raises(
        errors.InvalidArgument, match=r"250000\.00 USD for a million.*doubtful=True"
    ):
        shop.price_lists.publish("prices.json", "acme")
    with pytest.raises(errors.InvalidArgument, match="EUR is not in the address book"):
        shop.price_lists.publish("prices.json", "acme", unit="EUR", doubtful=True)
    assert not shop.cards()
    assert shop.price_lists.publish("prices.json", "acme", doubtful=True)[0].is_new


@pytest.mark.usefixtures("market")
def test_table_uses_its_declared_currency_or_the_publication_unit(run: Run) -> None:
    assert run("unit", "new", "EUR", "--issuer", "alice").exit_code == 0
    Path("prices.csv").write_text("model;input\nm;1,50\n")
    Path("dollars.csv").write_text("model;input USD\nm;1,50\n")
    with Client.from_profile(key="bob") as seller:  # whose address book has EUR
        (made,) = seller.price_lists.publish("prices.csv", "bob", unit="EUR")
        card = seller.cards.read(made.card)
        assert card is not None
        assert {line.price for line in card.lines} == {0, 1_500_000_000}
        with pytest.raises(errors.InvalidArgument, match="prices are in USD, not in EUR"):
            seller.price_lists.publish("dollars.csv", "bob", unit="EUR")
        (made,) = seller.price_lists.publish("dollars.csv", "bob", unit="EUR", rate="0.5")
        card = seller.cards.read(made.card)
        assert card is not None
        assert {line.price for line in card.lines} == {0, 750_000_000}
