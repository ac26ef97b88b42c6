"""Since version 5, a key with limits spends only in their units."""

import pytest
from tests.differential.builders import raw
from tests.differential.rules.fifth import Market
from tests.differential.rules.setups import restart

from tallystick_ledger.codes import Code
from tallystick_ledger.results import LimitDetail

SHUT_OUT, OF_A_PARENT = LimitDetail(raw.OF_KEY, None, 0, 0), LimitDetail(raw.OF_KEY, None, 1, 0)


class TwoUnits:
    """Alice has a SPEND key, and money in USD and in EUR."""

    def __init__(self, engine, version=5):
        self.market = Market.on(engine, version)
        self.book = book = self.market.book
        self.eur, self.key = book.unit(b"EUR"), book.add_key(book.alice, raw.SPEND)
        self.accounts = [book.account(each, self.eur) for each in (book.alice, book.bob)]
        book.issue(self.accounts[0], 1_000, self.eur)

    def limit(self, unit, key=None, window=raw.MONTH, amount=10, **fields):
        return raw.limit(raw.OF_KEY, window, key or self.key, unit, amount, **fields)

    def set(self, *arguments, **fields):
        self.book.ok(self.book.alice.key, self.limit(*arguments, **fields))
        restart(self.book)

    def refusal(self, key=None, record=None):
        """Returns why a payment in EUR is refused, or None."""
        record = record or raw.transfer(*self.accounts, 5)
        result = self.book.send(key or self.key, record).results[0]
        assert result.code in {Code.OK, Code.LIMIT_EXCEEDED}
        return None if result.is_ok else LimitDetail.decode(result.detail)


@pytest.fixture
def ledger(engine):
    return TwoUnits(engine)


@pytest.mark.parametrize("window", [raw.DAY, raw.MONTH, raw.TOTAL])
def test_a_key_spends_only_in_the_units_of_its_limits(ledger, window):
    assert ledger.refusal() is None
    ledger.set(ledger.book.usd, window=window)
    assert ledger.refusal() == SHUT_OUT
    ledger.set(ledger.eur, window=window)
    assert ledger.refusal() is None


def test_holds_and_replacements_are_confined_too(ledger):
    book = ledger.book
    successor = book.rotate_key(ledger.key)
    ledger.set(book.usd, successor)
    hold = raw.reserve(*ledger.accounts, 5, book.now_ns + 10**10)
    assert ledger.refusal(book.rotate_key(successor), hold) == SHUT_OUT


def test_a_parents_limit_confines_the_keys_below_it(ledger):
    book, child = ledger.book, ledger.book.add_key(ledger.book.alice, raw.SPEND)
    book.ok(book.alice.key, raw.delegate(child, ledger.key))
    ledger.set(book.usd)
    ledger.set(ledger.eur, child)
    assert ledger.refusal(child) == OF_A_PARENT
    ledger.set(ledger.eur, child, amount=1)
    assert ledger.refusal(child).window == raw.MONTH  # the nearest key's refusal comes first


def test_a_key_without_limits_is_free_again(ledger):
    ledger.set(ledger.book.usd)
    ledger.set(ledger.book.usd, amount=0, operation=raw.END)
    assert ledger.refusal() is None


def test_a_spend_key_cannot_give_itself_another_unit(ledger):
    book = ledger.book
    ending = ledger.limit(ledger.eur, amount=0, operation=raw.END)
    usd, daily = ledger.limit(book.usd), ledger.limit(book.usd, window=raw.DAY)
    codes = book.codes(ledger.key, usd, ledger.limit(ledger.eur), ending, daily)
    assert codes == [Code.OK, Code.LIMIT_WIDENED, Code.OK, Code.OK]
    assert ledger.refusal() == SHUT_OUT


def test_a_meter_key_refunds_only_in_the_units_of_its_limits(ledger):
    book, meter = ledger.book, ledger.book.add_key(ledger.book.bob, raw.METER_SCOPE)
    paid = book.ok(book.alice.key, raw.transfer(*ledger.accounts, 5)).first_sequence
    book.ok(book.bob.key, ledger.limit(book.usd, meter))
    assert ledger.refusal(meter, raw.refund(paid, 1)) == SHUT_OUT


def test_a_key_from_before_the_upgrade_stays_as_it_is_until_a_limit_is_set(engine):
    ledger = TwoUnits(engine, 4)
    book = ledger.book
    ledger.set(book.usd)
    ledger.market.upgrade()
    book.send(book.alice.key, ledger.limit(book.usd), raw.take(raw.ZERO_ID), atomic=True)
    assert ledger.refusal() is None
    ledger.set(book.usd)
    assert ledger.refusal() == SHUT_OUT
