"""Since version 5, a DATED METER is priced at its time of use."""

import pytest
from tests.differential.book import SECOND_NS
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import reference_window
from tests.differential.cases.prices import MINUTE_NS
from tests.differential.rules.fifth import Market

from tallystick_ledger.codes import Code
from tallystick_ledger.spec.envelopes import Sweeper

DAY_NS = 86_400 * SECOND_NS


def market_of(engine, version=5, keys_ns=100 * DAY_NS):
    return Market.on(engine, version, hold_max_lifetime_ns=7 * DAY_NS, reference_window_ns=keys_ns)


def event(market, at_ns, *, card=None, amount=3, key=0, flags=raw.DATED):
    """Builds a METER for three units."""
    book, names = market.book, market.shop.names
    content = raw.metered(card or market.shop.card, names.model, raw.usage([(names.meter, 3)]))
    accounts = book.alice.account, book.bob.account
    flags |= raw.UNIQUE * bool(key)
    return raw.meter(*accounts, amount, content, key, flags=flags, occurred_at_ns=at_ns)


def code_of(market, record, at_ns=None):
    (code,) = market.book.codes(market.book.alice.key, record, at_ns=at_ns)
    return code


def publish(market, from_ns, *prices):
    """Supersedes the card. Each price is a factor, and further fields of its line."""
    book, names, envelope_id = market.book, market.shop.names, market.book.new_id()
    card = book.derived(book.bob.principal, envelope_id, 0)
    lines = [raw.price(card, names.model, names.meter, x * 10**6, **fields) for x, fields in prices]
    root = raw.lines_root(lines)
    draft = raw.card(book.usd, from_ns, len(lines), root, supersedes=market.shop.card)
    book.ok(book.bob.key, draft, *lines, raw.card_publish(card), envelope_id=envelope_id)
    return card


def test_usage_before_a_price_rise_costs_the_old_price_for_seven_days(engine):
    market = market_of(engine)
    book = market.book
    rise_ns = book.now_ns + 2 * MINUTE_NS
    new = publish(market, rise_ns, (2, {}))
    book.now_ns = rise_ns + DAY_NS
    for record, code in (
        (event(market, rise_ns - 1), Code.OK),
        (event(market, rise_ns - 1, flags=0), Code.CARD_NOT_EFFECTIVE),
        (event(market, rise_ns), Code.CARD_NOT_EFFECTIVE),
        (event(market, rise_ns - 1, card=new, amount=6), Code.CARD_NOT_EFFECTIVE),
        (event(market, rise_ns, card=new, amount=6), Code.OK),
    ):
        assert code_of(market, record) is code
    last = event(market, rise_ns - 1)
    codes = book.codes(book.alice.key, last, last, at_ns=rise_ns - 1 + 7 * DAY_NS)
    assert codes == [Code.OK, Code.USAGE_TOO_OLD]


def test_the_time_of_use_selects_the_time_window(engine):
    market = market_of(engine)
    book = market.book
    midnight_ns = (book.now_ns // DAY_NS + 2) * DAY_NS
    mornings, evenings = {"window": (0, 720, 127)}, {"window": (720, 1_440, 127)}
    card = publish(market, book.now_ns + 2 * MINUTE_NS, (2, mornings), (5, evenings))
    book.now_ns = midnight_ns + MINUTE_NS
    codes = [code_of(market, event(market, midnight_ns - 1, card=card, amount=x)) for x in (6, 15)]
    assert codes == [Code.PRICE_MISMATCH, Code.OK]


def test_usage_in_the_future_is_too_early(engine):
    market = market_of(engine)
    now_ns = market.book.now_ns
    assert code_of(market, event(market, now_ns + 1), now_ns) is Code.USAGE_TOO_EARLY
    assert code_of(market, event(market, now_ns + DAY_NS), now_ns + DAY_NS) is Code.OK


@pytest.mark.parametrize("is_changed", [False, True])
def test_an_event_is_too_old_before_its_key_is_forgotten(engine, is_changed):
    market = market_of(engine, keys_ns=100 * DAY_NS if is_changed else DAY_NS)
    book = market.book
    if is_changed:
        book.ok(book.operator.key, reference_window(DAY_NS, 1_000))
        book.now_ns += 101 * DAY_NS
    at_ns = book.now_ns
    record = event(market, at_ns, key=17)
    codes = [code_of(market, record, at_ns + age_ns) for age_ns in (0, DAY_NS, DAY_NS + SECOND_NS)]
    assert codes == [Code.OK, Code.REFERENCE_USED, Code.USAGE_TOO_OLD]


def test_a_repeat_is_recognized_even_if_it_is_too_old(engine):
    market = market_of(engine)
    at_ns = market.book.now_ns
    record = event(market, at_ns, key=17)
    codes = [code_of(market, record, at_ns + age_ns) for age_ns in (0, 8 * DAY_NS)]
    assert codes == [Code.OK, Code.REFERENCE_USED]


@pytest.mark.parametrize("is_swept", [True, False])
def test_grants_are_those_at_the_time_of_recording(engine, monkeypatch, is_swept):
    market = market_of(engine)
    if not is_swept:  # as in a block with too many expiries, but only in the specification
        monkeypatch.setattr(Sweeper.__init__, "__defaults__", (0,))
    market.grant(100, 100)
    at_ns = market.book.now_ns
    assert code_of(market, event(market, at_ns), at_ns + DAY_NS) is Code.OK
    assert market.paid() == [3]


def test_earlier_rules_refuse_the_flag(engine):
    market = market_of(engine, 4)
    assert code_of(market, event(market, market.book.now_ns)) is Code.UNKNOWN_FLAGS
