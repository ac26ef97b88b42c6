"""The commands' reports of one scripted month equal the accountant's, on a fake node."""

from random import Random

import pytest
from tests.accountant import calls, corrections, views
from tests.accountant.ledger import Profile, fake_node
from tests.accountant.market import Market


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
