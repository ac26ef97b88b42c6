"""Every figure that a party is shown equals the accountant's."""

from random import Random

import pytest
from tests.accountant import calls, corrections, views
from tests.accountant.calls import buy
from tests.accountant.ledger import Profile, running_node
from tests.accountant.market import Market
from tests.accountant.story import Story
from tests.tiers import first_in_ci

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running_node(tmp_path_factory.mktemp("node")) as running:
        yield running


@pytest.mark.parametrize(
    ("seed", "view_count"), first_in_ci([(14, len(views.OF_A_MONTH)), (0, 1), (6, 1)])
)
def test_a_story(node, tmp_path, seed, view_count):
    Story(node, tmp_path, seed, view_count).play()


@pytest.fixture
def market(node, tmp_path):
    return Market(Profile(node, tmp_path), Random(1))


def test_a_joint_expiry_changes_no_closed_month(market):
    market.grant("city.usd", "ann", "0.4")
    buy(market, "ann.usd"), buy(market, "bob.usd")
    closed = views.one_customers_bill(market, market.months[0], "shop")
    market.wait_for_month_end(-60)
    calls.joint_expiry(market, ("ann.usd", "bob.usd"))
    assert views.one_customers_bill(market, market.months[0], "shop") == closed


@pytest.mark.extended
@pytest.mark.parametrize("is_refunded", [False, True])
def test_bills_have_the_shares_of_grants_that_have_ended(market, is_refunded):
    market.grant("shop.usd", "ann", "0.2")
    market.grant("city.usd", "bob", "0.4")
    bought = buy(market, "ann.usd"), buy(market, "bob.usd")
    market.end_grants(market.books.grants)
    for call in bought if is_refunded else ():
        corrections.refund_by_sdk(market, call)
    views.sellers_bill(market, market.months[0], "shop")
    views.buyers_bill(market, market.months[0], "city")


def test_a_receipt_leads_to_the_whole_call(market):
    call = buy(market, "ann.usd", 3)
    views.check_receipt(market, call.payments[-1])
    corrections.reprice_call(market, call)
    corrections.refund_call(market, call)
    views.balances(market)


def test_a_refund_counts_the_claim(market):
    call = calls.buy_on_credit(market, "ann.usd")
    corrections.refund(market, call)
    assert call.debt
    views.sellers_bill(market, market.months[0], "shop")


def test_a_returned_prepayment_is_neither_revenue_nor_usage(market):
    corrections.refund_by_sdk(market, market.transfer(("ann.usd", "shop.usd")))
    market.exchange()
    assert not views.focus(market, market.months[0], "ann")
    views.bill_summary(market, market.months[0], "shop")
