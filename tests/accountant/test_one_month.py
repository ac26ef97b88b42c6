"""The commands' reports of one scripted month equal the accountant's, on a fake node."""

import re
from pathlib import Path
from random import Random

import pytest
from tests.accountant import calls, corrections, model, views
from tests.accountant.ledger import Profile, fake_node
from tests.accountant.market import Market

from tallystick_cli import command_table
from tallystick_cli.commands.export import Format

# These commands change something, or show no figure that is derived from payments.
NO_REPORTS = {
    *("principal", "unit", "account", "transfer", "status", "issue", "burn", "credit", "exchange"),
    *("channel", "introduce", "outcome", "bridge", "market", "reserve", "extend", "capture"),
    *("release", "hold", "meter", "prices", "card", "name", "quote", "log-proxy", "address-book"),
    *("follow", "marketplace", "key", "limit", "mandate", "list", "relation", "rows", "zone"),
    *("members", "rules", "proposal", "repeated", "checkpoint", "trail"),
    *("gateway", "console", "top-up"),  # see test_shop.py
}


def test_each_reporting_command_and_export_has_a_reader():
    folder = Path(views.__file__).parent
    source = "".join((folder / each).read_text() for each in ("views.py", "corrections.py"))
    read = re.findall(r'(?:\.json\(|\.text\(|\.run\(|line = )\s*f?"([\w-]+) ', source)
    assert {name for panel in command_table.OWN.values() for name in panel} - {*read} == NO_REPORTS
    assert {*re.findall(r'_export\(market, month, party, "(\w+)"', source)} == {*Format}


def test_the_accountant_imports_nothing_of_the_product():
    assert not re.search(r"tallystick|tests\.", Path(model.__file__).read_text())


@pytest.fixture(scope="module")
def market(tmp_path_factory):
    with fake_node(tmp_path_factory.mktemp("node")) as node:
        made = Market(Profile(node, tmp_path_factory.mktemp("profile")), Random(1))
        made.grant("shop.usd", "ann", "0.2")
        made.grant("city.usd", "bob", "0.4")
        bought = [calls.buy(made, each, 2) for each in ("ann.usd", "bob.usd")]
        corrections.dispute(made, bought[0])
        made.end_grants(made.books.grants)
        corrections.refund(made, bought[1])
        corrections.refund_by_sdk(made, made.transfer(("ann.usd", "shop.usd")))
        made.exchange()
        corrections.reprice(made, calls.buy_on_credit(made, "ann.usd"))
        made.wait_for_month_end(-60)
        corrections.refund_call(made, bought[1])
        yield made


@pytest.mark.parametrize(("view", "parties"), views.OF_A_MONTH.items())
def test_a_view_of_the_month(market, view, parties):
    view(market, market.months[0], parties[0])


@pytest.mark.parametrize(
    "view", [views.balances, views.claims, views.grant_report, views.reconcile]
)
def test_a_view_of_today(market, view):
    view(market)
