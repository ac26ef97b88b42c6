"""`transfer` pays a relayer's price only if a person or a limit has accepted it."""

from pathlib import Path

import pytest
import typer
from tests.cli.commands.command_line import cluster, market, run
from tests.client.cross_ledger.introduction_samples import KEY, URL, made

from tallystick import Client, RouteOffer
from tallystick.cross_ledger import http_client
from tallystick.cross_ledger.introductions import make_introduction
from tallystick.cross_ledger.route_offers import sign_offers
from tallystick.texts.address_book import load_book
from tallystick_cli.support import session

__all__ = ["cluster", "market", "run"]
CENT = 10**7


@pytest.mark.usefixtures("market")
@pytest.mark.parametrize(
    ("words", "is_terminal", "code", "held_cents"),
    [
        ("1 CNY", False, 2, 0),
        ("1 CNY --yes", True, 2, 0),
        ("1 CNY --json", True, 2, 0),
        ("1 CNY --at-most 0.99USD", False, 1, 0),
        ("1 CNY --at-most 1USD", False, 4, 100),
        ("1 CNY", True, 4, 100),
        ("0.50 USD", False, 4, 50),
    ],
)
def test_a_price_needs_a_confirmation_or_a_limit(
    run, cluster, monkeypatch, words, is_terminal, code, held_cents
):
    book, payee = load_book(Path()), made()
    inbox = book.account("shop"), book.unit("USD")
    with Client.from_profile() as client:
        relayer = make_introduction(KEY, client.genesis, *inbox, "USD", 9, name="a", url=URL)
        client.bridges.introduce(relayer, "swift")
        client.bridges.introduce(payee, "shop@north")
    ends = relayer.ledger_id, *inbox, payee.ledger_id, payee.unit
    offer = RouteOffer(*ends, CENT, 1, 0, 0, 1, 999, 60, 0, 2**63, "CNY", 2)

    async def get(*_):
        return sign_offers([offer], KEY)

    monkeypatch.setattr(http_client, "get", get)
    monkeypatch.setattr(session, "can_ask", lambda: is_terminal)
    monkeypatch.setattr(typer, "confirm", lambda *_, **__: True)
    ran = run("transfer", "till", "shop@north", *words.split(), "--wait-s", "0")
    held = cluster.ledger.state.accounts[book.account("till")].debits_pending
    assert (ran.exit_code, held) == (code, held_cents * CENT), ran.err
