"""Since version 5, a payee takes a hold once."""

import pytest
from tests.differential.builders import raw
from tests.differential.rules.fifth import Market
from tests.differential.rules.setups import restart

from tallystick_ledger.codes import Code


@pytest.fixture
def market(engine):
    return Market.on(engine)


def test_only_one_of_two_workers_takes_a_hold_and_the_call_goes_on(market):
    book, hold = market.book, market.hold(100)
    first, second = (book.add_key(book.bob, raw.METER_SCOPE) for _ in range(2))
    assert book.ok(first, raw.take(hold)).effects == []
    restart(book)
    book.ok(book.alice.key, raw.extend(hold, 50))
    assert book.codes(second, raw.take(hold)) == [Code.HOLD_TAKEN]
    assert book.hold(hold).is_taken
    market.capture(hold, 120)
    assert market.paid() == [120]


def test_earlier_rules_do_not_know_it(engine):
    market = Market.on(engine, 4)
    book, hold = market.book, market.hold(100)
    assert book.codes(book.bob.key, raw.take(hold)) == [Code.UNKNOWN_KIND]
    market.upgrade()
    book.ok(book.bob.key, raw.take(hold))


def test_a_charged_ended_or_expired_hold_cannot_be_taken(market):
    book, (charged, released, expired) = market.book, (market.hold(100) for _ in range(3))
    market.capture(charged, 1, flags=0)
    book.ok(book.bob.key, raw.release(released))
    codes = book.codes(book.bob.key, raw.take(charged), raw.take(released))
    assert codes == [Code.HOLD_TAKEN, Code.HOLD_ENDED]
    at_ns = book.hold(expired).expires_at_ns
    assert book.codes(book.bob.key, raw.take(expired), at_ns=at_ns) == [Code.HOLD_EXPIRED]


def test_a_payee_that_could_not_be_paid_takes_nothing(market):
    book, hold = market.book, market.hold(100)
    book.ok(book.bob.key, raw.account(raw.FREEZE, account_id=book.bob.account))
    assert book.codes(book.bob.key, raw.take(hold)) == [Code.ACCOUNT_FROZEN]


def test_a_hold_with_a_destination_is_for_a_relayer(market):
    book = market.book
    flat = raw.reserve(book.alice.account, book.bob.account, 5, book.now_ns + 10**10)
    (hold,) = book.ok(book.alice.key, raw.patched(flat, 80, b"\1" * 32)).ids
    assert book.codes(book.bob.key, raw.take(hold)) == [Code.HOLD_MODE]


def test_a_failed_envelope_takes_nothing(market):
    book, hold = market.book, market.hold(100)
    book.send(book.bob.key, raw.take(hold), raw.take(hold), atomic=True)
    restart(book)
    book.ok(book.bob.key, raw.take(hold))
