"""Since version 5, a grant pays its ratio of a hold's charge, also if extended or late."""

import pytest
from tests.differential.builders import raw, raw_grants
from tests.differential.builders.raw_proposals import SUSPEND, suspend
from tests.differential.rules.fifth import Market
from tests.differential.rules.setups import restart

from tallystick_ledger.codes import Code
from tallystick_ledger.results import Cause


@pytest.fixture
def market(engine):
    return Market.on(engine)


@pytest.mark.parametrize(("version", "paid"), [(4, [75, 25]), (5, [0, 100])])
def test_trial_credit_pays_all_of_a_small_charge_on_a_large_hold(engine, version, paid):
    market = Market.on(engine, version)
    grant = market.grant(200, 100)
    market.capture(market.hold(800), 100)
    assert market.paid(grant) == paid
    assert market.reserved(grant) == [0, 0]


def test_a_grant_pays_its_ratio_rounded_down_until_its_share_is_used(market):
    grant = market.grant(500, 40, cap=30)
    hold = market.hold(200)
    for total, paid in ((4, [3, 1]), (5, [3, 2]), (74, [45, 29]), (100, [70, 30])):
        market.capture(hold, total, flags=0)
        assert market.paid(grant) == paid


def test_grants_pay_in_order_and_never_more_than_the_charge(market):
    first, second = market.grant(500, 60, priority=1), market.grant(500, 60, priority=2)
    market.capture(market.hold(100), 50)
    assert market.paid(first, second) == [0, 30, 20]


def test_grants_pay_what_rounding_would_leave_to_a_payer_who_has_reserved_nothing(market):
    first, second = market.grant(500, 50, priority=1), market.grant(500, 50, priority=2)
    hold = market.hold(10)
    market.capture(hold, 1, flags=0)
    assert market.paid(first, second) == [0, 1, 0]
    market.capture(hold, 10)
    assert market.paid(first, second) == [0, 5, 5]


def test_a_hold_from_before_the_upgrade_catches_up_but_takes_nothing_back(engine):
    market = Market.on(engine, 4)
    grant = market.grant(500, 40, cap=20)
    hold = market.hold(200)
    market.capture(hold, 30, flags=0)
    market.upgrade()
    market.capture(hold, 35, flags=0)
    assert market.paid(grant) == [27, 8]
    market.capture(hold, 45)
    assert market.paid(grant) == [27, 18]


def test_a_grant_does_not_catch_up_on_a_waived_overrun(market):
    book, grant = market.book, market.grant(500, 40)
    hold = market.hold(10, raw.DEBT, debt_limit=1_000)
    book.ok(book.alice.key, raw.transfer(book.alice.account, market.carol.account, 994))
    market.capture(hold, 1_010, flags=0)
    book.ok(book.bob.key, raw.waive_claim(hold))
    book.issue(book.alice.account, 594)
    book.ok(book.alice.key, raw.extend(hold, 990))
    market.capture(hold, 1_406)
    assert market.paid(grant) == [994 + 244, 162]  # of the 406 that were paid


def test_an_extension_that_overflows_raises_no_share(market):
    market.grant(500, 40)
    codes = market.book.codes(market.book.alice.key, raw.extend(market.hold(10), 2**128 - 1))
    assert codes == [Code.INSUFFICIENT_FUNDS]


@pytest.mark.parametrize(
    ("version", "terms", "reserved"),
    [
        (4, {"amount": 500}, [96, 4]),
        (5, {"amount": 500}, [60, 40]),
        (5, {"amount": 500, "cap": 25}, [75, 25]),
        (5, {"amount": 15}, [85, 15]),
    ],
)
def test_an_extension_raises_a_share_within_the_grants_cap_and_funds(
    engine, version, terms, reserved
):
    market = Market.on(engine, version)
    grant = market.grant(percent=40, **terms)
    hold = market.hold(10)
    effects = market.book.ok(market.book.alice.key, raw.extend(hold, 90)).effects
    assert market.reserved(grant) == reserved
    increases = [(Cause.INCREASE, reserved[0] - 6), (Cause.INCREASE, reserved[1] - 4)]
    assert [(x.cause, x.amount) for x in effects] == (increases if version == 5 else [])
    market.capture(hold, 100)
    assert market.paid(grant) == reserved


def test_a_payer_without_money_extends_on_its_credit_alone(market):
    book, grant = market.book, market.grant(100, 100)
    book.ok(book.alice.key, raw.transfer(book.alice.account, book.bob.account, 1_000))
    hold = market.hold(10)
    codes = book.codes(book.alice.key, raw.extend(hold, 91), raw.extend(hold, 90))
    assert codes == [Code.INSUFFICIENT_FUNDS, Code.OK]
    assert market.reserved(grant) == [0, 100]


def test_a_share_rises_by_at_most_the_increase(engine):
    market = Market.on(engine, 4)
    book, grant = market.book, market.grant(500, 100)
    hold = market.hold(10)
    book.ok(book.alice.key, raw.extend(hold, 90))
    market.upgrade()
    book.ok(book.alice.key, raw.extend(hold, 5))
    assert market.reserved(grant) == [90, 15]


def relate(market, _):
    parties = sorted((market.book.alice.principal, market.book.bob.principal))
    market.book.ok(market.carol.key, raw_grants.relation(parties))


def suspend_pool(market, _):
    market.book.ok(market.book.operator.key, suspend(SUSPEND, market.carol.account))


def claw_back(market, grant):
    market.book.ok(market.carol.key, raw_grants.claw_back(grant))


@pytest.mark.parametrize("stop", [relate, suspend_pool, claw_back])
def test_a_grant_that_may_no_longer_pay_funds_no_extension_and_no_late_capture(market, stop):
    book, grant = market.book, market.grant(500, 100, registrar=market.carol.principal)
    extended, late = market.hold(1), market.hold(50)
    stop(market, grant)
    assert book.ok(book.alice.key, raw.extend(extended, 400)).effects == []
    market.capture(extended, 401)
    market.expire()
    market.capture(late, 50)
    assert market.paid() == [450]


@pytest.mark.parametrize(("version", "paid"), [(4, [50, 0]), (5, [30, 20])])
def test_a_grant_pays_its_ratio_of_a_late_capture(engine, version, paid):
    market = Market.on(engine, version)
    grant = market.grant(500, 40)
    hold = market.hold(100)
    market.expire()
    receipt = market.capture(hold, 50)
    assert market.paid(grant) == paid
    assert [(x.amount, x.beyond) for x in receipt.effects] == [(x, x) for x in paid if x]

    market.book.ok(market.book.bob.key, raw.refund(receipt.first_sequence, 50))
    assert market.book.available(market.book.alice) == 1_000


def test_a_late_capture_stays_within_the_share_and_the_grants_free_funds(market):
    book, grant = market.book, market.grant(60, 100, cap=30)
    first, second = market.hold(100), market.hold(100)
    market.capture(first, 10, flags=0)
    market.expire()
    market.capture(first, 45)
    assert market.paid(grant) == [15, 30]
    book.reserve(book.alice, book.bob, 25)
    market.capture(second, 20)
    assert market.paid(grant) == [30, 35]


def test_a_grant_alone_pays_late_for_a_payer_without_money(market):
    book, grant = market.book, market.grant(100, 100)
    book.ok(book.alice.key, raw.transfer(book.alice.account, book.bob.account, 1_000))
    hold = market.hold(50)
    market.expire()
    assert [x.amount for x in market.capture(hold, 40).effects] == [0, 40]
    assert (market.paid(grant), book.engine.claims(book.alice.principal)) == ([1_000, 40], [])


def test_raising_a_late_capture_from_before_the_upgrade_costs_the_grant_nothing(engine):
    market = Market.on(engine, 4)
    grant = market.grant(500, 40)
    hold = market.hold(100)
    market.expire()
    market.capture(hold, 50)
    market.upgrade()
    market.capture(hold, 60)
    assert market.paid(grant) == [60, 0]


def test_a_failed_envelope_takes_an_extension_back(market):
    book, grant = market.book, market.grant(500, 40)
    hold = market.hold(10)
    book.send(book.alice.key, raw.extend(hold, 90), raw.extend(hold), atomic=True)
    restart(book)
    assert market.reserved(grant) == [6, 4]
    market.capture(hold, 10)
    assert market.paid(grant) == [6, 4]
