"""Since version 5, a late capture or a release closes an expired hold, and frees its limits."""

import pytest
from tests.differential.builders import raw
from tests.differential.builders.raw_mandated import mandated
from tests.differential.rules.fifth import LIFETIME_NS, RETENTION_NS, Market
from tests.differential.rules.setups import restart

from tallystick_ledger.codes import Code
from tallystick_ledger.state_rows import HoldStatus, MandateRow, Table


def with_expired_hold(engine, version=5, overrun=raw.CAP):
    """Alice has a limit of 100, and a hold of 90 that has expired."""
    market = Market.on(engine, version)
    book = market.book
    subject = book.alice.account + raw.ZERO_ID
    book.ok(book.alice.key, raw.limit(raw.OF_ACCOUNT, raw.TOTAL, subject, book.usd, 100))
    hold = market.hold(90, overrun)
    market.expire()
    return market, hold


@pytest.mark.parametrize(("version", "used", "second"), [(4, 90, Code.OK), (5, 1, Code.HOLD_ENDED)])
def test_a_late_capture_frees_the_limit_and_is_final(engine, version, used, second):
    market, hold = with_expired_hold(engine, version)
    book, ended_at_ns = market.book, market.book.hold(hold).ended_at_ns
    market.capture(hold, 1)
    assert market.used_of_limits() == [used]
    assert book.codes(book.bob.key, market.final(hold, 1), market.final(hold, 90)) == [
        Code.OK,
        second,
    ]
    assert (book.hold(hold).ended_at_ns, book.hold(hold).captured) == (ended_at_ns, 0)


@pytest.mark.parametrize(("version", "code", "used"), [(4, Code.HOLD_EXPIRED, 90), (5, Code.OK, 0)])
def test_a_release_frees_the_limit_and_gives_up_the_charge(engine, version, code, used):
    market, hold = with_expired_hold(engine, version)
    book = market.book
    assert book.codes(book.alice.key, raw.release(hold)) == [Code.NOT_PAYEE]
    receipt = book.send(book.bob.key, raw.release(hold))
    restart(book)
    assert (receipt.codes, receipt.effects, market.used_of_limits()) == ([code], [], [used])
    if version == 5:
        assert book.hold(hold).status is HoldStatus.RELEASED
        later = book.codes(book.bob.key, raw.release(hold), market.final(hold, 1))
        assert later == [Code.HOLD_ENDED] * 2


def test_a_hold_that_allows_no_late_capture_cannot_be_released_after_its_expiry(engine):
    market, hold = with_expired_hold(engine, overrun=raw.REJECT)
    assert market.book.codes(market.book.bob.key, raw.release(hold)) == [Code.HOLD_EXPIRED]


def test_repeating_a_late_capture_from_before_the_upgrade_closes_the_hold_unchecked(engine):
    market, hold = with_expired_hold(engine, 4)
    book = market.book
    market.capture(hold, 10)
    market.upgrade()
    book.ok(book.bob.key, raw.account(raw.FREEZE, account_id=book.bob.account))
    assert market.capture(hold, 10).effects == []
    assert (book.hold(hold).status, market.used_of_limits()) == (HoldStatus.CAPTURED, [10])


@pytest.mark.parametrize("is_release", [False, True])
def test_a_failed_envelope_leaves_the_hold_in_its_grace_period(engine, is_release):
    market, hold = with_expired_hold(engine)
    book = market.book
    closing = raw.release(hold) if is_release else market.final(hold, 1)
    book.send(book.bob.key, closing, raw.extend(hold), atomic=True)
    restart(book)
    assert (book.hold(hold).status, market.used_of_limits()) == (HoldStatus.EXPIRED, [90])


@pytest.mark.parametrize(("is_release", "used"), [(False, 17), (True, 10)])
def test_a_mandate_gets_the_rest_back_once(engine, is_release, used):
    market = Market.on(engine)
    book = market.book
    terms = book.alice.account, book.bob.principal, 100, 100, book.now_ns + 100 * RETENTION_NS
    (mandate,) = book.ok(book.alice.key, raw.mandate(*terms)).ids
    accounts, until_ns = (book.alice.account, book.bob.account), book.now_ns + LIFETIME_NS
    flat = raw.reserve(*accounts, 90, until_ns)
    priced = raw.terms(market.shop.card, market.shop.names.model, overrun=raw.CAP)
    record = mandated(raw.priced(flat, priced), mandate)
    (hold,) = book.ok(book.bob.key, record).ids
    market.capture(hold, 10, flags=0)
    market.expire()
    book.ok(book.bob.key, raw.release(hold) if is_release else market.final(hold, 17))
    for _ in range(2):
        assert [MandateRow.decode(x).used for x in book.engine.rows(Table.MANDATE)] == [used]
        book.now_ns += 2 * RETENTION_NS
        book.ok(book.node.key, raw.tick())
    assert book.engine.hold(hold) is None
