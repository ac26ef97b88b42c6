"""What grants pay of extensions and late captures, also of holds from before a rules upgrade."""

from random import Random

import pytest
from tests.accountant import calls, corrections, views
from tests.accountant.calls import Caller, part_of
from tests.accountant.ledger import USD, Profile, fake_node
from tests.accountant.market import Market

from tallystick import Client, LimitExceeded, LimitOf
from tallystick.statements.internal import RecentProjection


@pytest.fixture
def market(tmp_path):
    """Starts with rules version 4. Ann has a sponsor's 40 %, and then the seller's own 10 %."""
    (tmp_path / "node").mkdir()
    with fake_node(tmp_path / "node", rules_version=4) as node:
        made = Market(Profile(node, tmp_path / "profile"), Random(5))
        made.books.has_old_rules = True
        made.grant("city.usd", "ann", "0.4", amount=30 * USD, priority=0)
        made.grant("shop.usd", "ann", "0.1", cap=USD // 5, priority=1)
        yield made


def upgrade(market):
    market.profile.text("rules upgrade -k " + str(market.node.directory / "keys/operator.key"))
    market.books.has_old_rules = False


def ann_calls(market, factor):
    caller = Caller(market, "short", ("ann.usd", "shop.usd"))
    caller.reserve(int(factor * caller.cost), signer=caller.payer)
    return caller


def extend(caller, additional):
    receipt = caller.holds.extend(caller.call.hold, additional, signer=caller.payer)
    caller.market.booked(receipt)
    caller.books.extend(caller.call, caller.call.maximum + additional)


def check_reports(market):
    views.balances(market)
    for view, party in (views.sellers_bill, "shop"), (views.buyers_bill, "ann"):
        view(market, market.months[0], party)
    views.buyers_bill(market, market.months[0], "city")


def test_holds_that_are_open_or_expired_during_the_upgrade(market):
    expired = ann_calls(market, 2)
    market.wait(1_000)
    market.books.close(expired.call)
    small, large = ann_calls(market, 0.25), ann_calls(market, 20)
    large.capture(part_of(large.usage, 1, 2) | {"input": 1_000}, final=False)
    extend(small, small.cost // 4)
    upgrade(market)
    views.balances(market)
    large.capture(large.usage)
    extend(small, 2 * small.cost)
    views.balances(market)
    for caller in (small, expired):
        caller.capture(caller.usage)
    city = market.books.grants[0]
    for caller in (large, small, expired):
        paid = sum(each.shares.get(city, 0) for each in caller.call.payments)
        assert paid == caller.cost * 2 // 5
        corrections.refund_by_sdk(market, caller.call)
    check_reports(market)


def test_a_late_capture_frees_the_limit_and_can_leave_a_claim(market):
    upgrade(market)
    late, unused = ann_calls(market, 2), Caller(market, "short", ("ann.usd", "shop.usd"))
    of = LimitOf.account(market.ids["ann.usd"])
    market.client.limits.set(of, market.unit_id("ann.usd"), 100_000 * USD, signer=late.payer)
    unused.reserve(100_000 * USD, signer=unused.payer)
    market.wait(1_000)
    for caller in (late, unused):
        market.books.close(caller.call)
    with pytest.raises(LimitExceeded):
        market.transfer(("ann.usd", "lab.usd"), 1)
    market.client.holds.release(unused.call.hold, signer=unused.payee)
    market.transfer(("ann.usd", "lab.usd"), market.books.available("ann.usd") - late.cost // 10)
    late.capture(late.usage)
    assert 0 < late.call.debt < late.cost * 6 // 10
    corrections.refund_by_sdk(market, late.call)
    check_reports(market)


def test_recent_log_gives_no_report_of_an_extension_without_its_hold(market, tmp_path):
    def is_complete(since_ns):
        with RecentProjection(tmp_path / str(since_ns), client, since_ns, since_ns) as recent:
            return recent.load([market.ids["ann.usd"]])

    upgrade(market)
    caller = ann_calls(market, 0.25)
    (row,) = caller.holds.get([caller.call.hold], signer=caller.payer)
    extend(caller, caller.cost)
    with Client.from_profile(market.profile.directory, key="ann") as client:
        assert [is_complete(row.created_at_ns + each) for each in (0, 1)] == [True, False]


def test_usage_is_billed_at_the_prices_of_its_time(market):
    upgrade(market)
    for _ in range(3):
        corrections.refund_by_sdk(market, calls.dated(market))
    check_reports(market)
