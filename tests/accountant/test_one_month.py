"""The commands' reports of one scripted month equal the accountant's, on a fake node."""

import re
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import pytest
from tests.accountant import calls, corrections, model, views
from tests.accountant.ledger import SECOND, Profile, fake_node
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
        corrections.reprice(made, calls.buy(made, "ann.usd", 1))
        corrections.refund(made, calls.buy_on_credit(made, "ann.usd"))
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


def instant(at_ns):
    seconds, fraction = divmod(at_ns, SECOND)
    return f"{datetime.fromtimestamp(seconds, UTC):%FT%T}.{fraction:09}Z"


@pytest.mark.parametrize("party", ["shop", "ann"])
def test_a_bill_between_two_records_is_exact_to_the_nanosecond(market, party):
    first, _, last, *_ = (each.at_ns for each in market.books.charges(market.months[0].period))
    for period in range(first, last + 1), range(first + 1, last), range(first, first + 1):
        bounds = f"--from {instant(period.start)} --to {instant(period.stop)}"
        shown = market.profile.json(f"bill {party} {bounds}", party)
        paid = [each for each in market.books.during(period) if not each.is_discount]
        sold = [each.amount for each in paid if model.owner(each.payee) == party]
        bought = [each.amount for each in paid if model.owner(each.payer) == party]
        totals = [int(shown[side].get("USD", 0)) for side in ("sold", "bought")]
        assert totals == [sum(sold), sum(bought)]
        assert (shown["from_ns"], shown["to_ns"]) == (period.start, period.stop)


def test_a_bill_names_its_period_and_refuses_two(market):
    summary = market.profile.text("bill ann --to 1980-01-01T12:00 --zone Asia/Tokyo", "ann")
    assert summary.startswith("ann, from the beginning to 1980-01-01 12:00:00, Asia/Tokyo: you ")
    shown = market.profile.json(
        "bill ann --from 1970-01-02 --to 1970-01-03 --zone Asia/Tokyo", "ann"
    )
    assert (shown["from_ns"], shown["to_ns"]) == (15 * 3_600 * SECOND, 39 * 3_600 * SECOND)
    for bound in ("--from", "--to"):
        refused = market.profile.run(f"bill --month 1990-01 {bound} 1990-01-05", "shop")
        assert refused.exit_code == 2
        assert f"--month cannot be combined with {bound}" in refused.err
