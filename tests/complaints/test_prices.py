"""C5, C6, C16, C17: tokens counted twice, missing and changing prices, and money as floats."""

import pytest
from tests.differential.book import SECOND_NS, Book
from tests.differential.builders import raw, raw_quotes
from tests.differential.cases.prices import MINUTE_NS, names_of, published_card

from tallystick import errors
from tallystick.building.draft import require_amount
from tallystick.prices import Card, Meter, PriceLine, Served, Unpriced, Usage, read_usage
from tallystick_ledger.codes import Code

CARD = Card(
    "p",
    "USD",
    tuple(
        PriceLine("m", meter, price)  # nano-USD for a million tokens
        for meter, price in (
            (Meter.INPUT, 3_000_000_000),
            (Meter.CACHE_READ, 300_000_000),
            (Meter.OUTPUT, 15_000_000_000),
        )
    ),
)


def test_c05_cached_tokens_are_counted_exactly_once() -> None:
    # The same request as two APIs report it: 1,000 input tokens, 900 of them cached.
    openai = {"prompt_tokens": 1_000, "completion_tokens": 10, "total_tokens": 1_010}
    openai_body = {
        "model": "m",
        "usage": openai | {"prompt_tokens_details": {"cached_tokens": 900}},
    }
    anthropic_body = {
        "model": "m",
        "usage": {"input_tokens": 100, "cache_read_input_tokens": 900, "output_tokens": 10},
    }

    # Naive: one formula for both. Whichever way it is written, one of them is wrong.
    def naive(input_tokens: int, cached: int, *, subtracts: bool) -> int:
        return 3_000 * (input_tokens - cached if subtracts else input_tokens) + 300 * cached

    right = 100 * 3_000 + 900 * 300
    assert naive(1_000, 900, subtracts=True) == naive(100, 900, subtracts=False) == right
    assert naive(1_000, 900, subtracts=False) > 5 * right
    assert naive(100, 900, subtracts=True) < 0

    # Here: an adapter for each API converts the counts to meters that do not overlap.
    usages = [read_usage(body).usage for body in (openai_body, anthropic_body)]
    assert usages[0] == usages[1]
    charge = CARD.price(usages[0], Served("m", 0))
    assert charge.amount_nano == right + 10 * 15_000


def priced_hold(book: Book, card: bytes, model: bytes) -> bytes:
    """RESERVE by Alice for Bob, at the prices of his card."""
    until_ns = book.now_ns + 600 * SECOND_NS
    flat = raw.reserve(book.alice.account, book.bob.account, 100, until_ns)
    return raw.priced(flat, raw.terms(card, model))


def test_c06_missing_price_is_rejected_instead_of_billed_as_zero(book: Book) -> None:
    # Naive: prices.get(meter, 0).
    prices = {"input": 3_000, "output": 15_000}
    usage = {"input": 10, "reasoning": 1_000_000}
    assert sum(prices.get(meter, 0) * count for meter, count in usage.items()) == 30_000
    # Here: usage without a price cannot be charged.
    with pytest.raises(Unpriced):
        CARD.price(Usage({Meter.INPUT: 10, Meter.REASONING: 1_000_000}), Served("m", 0))
    with pytest.raises(Unpriced):
        CARD.price(Usage({Meter.INPUT: 10}), Served("redirected", 0))
    # The ledger rejects it too, whatever amount the payee specifies.
    names = names_of(book)
    card = published_card(book, book.bob, names)
    book.now_ns += 3 * MINUTE_NS
    hold = book.ok(book.alice.key, priced_hold(book, card, names.model)).ids[0]
    for lines in ([(names.other, 10)], sorted([(names.meter, 1), (names.other, 10)])):
        for amount in (1, 10):
            capture = raw.used(raw.capture(hold, amount), raw.usage(lines))
            assert book.codes(book.bob.key, capture) == [Code.UNPRICED]
    assert book.codes(book.alice.key, priced_hold(book, card, names.other)) != [Code.OK]


def test_c16_amounts_are_exact_integers_and_floats_are_rejected(book: Book) -> None:
    # Naive: ten tenths do not add up to one, and large sums lose their last digit.
    huge = 9_007_199_254_740_993  # 2**53 + 1
    assert sum([0.1] * 10) != 1.0
    assert int(float(huge)) != huge
    # Here: 128-bit integers from record to row. The SDK accepts nothing else.
    book.issue(book.alice.account, huge)
    book.ok(book.alice.key, raw.transfer(book.alice.account, book.bob.account, huge))
    assert book.available(book.bob) == 1_000 + huge
    for wrong in (0.1, 1.0, True):
        with pytest.raises(TypeError):
            require_amount(wrong)  # type: ignore[arg-type]
    assert issubclass(errors.InvalidArgument, ValueError)
    # A charge is summed exactly and rounded once: forty halves are twenty, not forty.
    halves = Card("p", "USD", tuple(PriceLine("m", meter, 500_000) for meter in Meter))
    charge = halves.price(Usage(dict.fromkeys(Meter, 1)), Served("m", 0))
    assert charge.amount_nano == (len(Meter) + 1) // 2


def test_c17_hold_is_billed_at_the_agreed_card_and_model(book: Book) -> None:
    # Naive: one price table, read at billing time. The agreed price is not stored.
    prices = {"m": 1}
    agreed = 10 * prices["m"]
    prices["m"] = 5  # meanwhile
    assert 10 * prices["m"] == 5 * agreed
    # Here: a card never changes, and a hold names its card and its model.
    names = names_of(book)
    first = published_card(book, book.bob, names)  # 1 per token
    book.now_ns += 3 * MINUTE_NS
    hold = book.ok(book.alice.key, priced_hold(book, first, names.model)).ids[0]
    envelope_id = book.new_id()
    second = book.derived(book.bob.principal, envelope_id, 0)
    line = raw.price(second, names.model, names.meter, 5_000_000)
    effective_ns = book.now_ns + 2 * MINUTE_NS
    draft = raw.card(book.usd, effective_ns, 1, raw.lines_root([line]), (), first)
    book.ok(book.bob.key, draft, envelope_id=envelope_id)
    book.ok(book.bob.key, line, raw.card_publish(second))
    book.now_ns += 3 * MINUTE_NS
    ten = raw.usage([(names.meter, 10)])
    at_new_price = raw.used(raw.capture(hold, 50), ten)
    assert book.codes(book.bob.key, at_new_price) == [Code.PRICE_MISMATCH]
    receipt = book.ok(book.bob.key, raw.used(raw.capture(hold, 10), ten))
    assert [effect.card for effect in receipt.effects] == [first]
    # New holds must use the new card.
    refused = book.codes(book.alice.key, priced_hold(book, first, names.model))
    assert refused == [Code.CARD_NOT_EFFECTIVE]
    book.ok(book.alice.key, priced_hold(book, second, names.model))
    # A signed quote locks in a price for longer: the card's price has risen, but not the quote's.
    key = book.price_key(book.bob)
    until_ns = book.now_ns + 60 * SECOND_NS
    quoted = [raw_quotes.quote_line(names.model, names.meter, 1_000_000)]
    alice = book.alice.principal
    body = raw_quotes.quote_body(key.public_key, alice, book.usd, 10, until_ns, quoted)
    content = raw.metered(raw_quotes.quote_id(body), names.model, ten)
    accounts = (book.alice.account, book.bob.account)
    for amount, code in ((50, Code.PRICE_MISMATCH), (10, Code.OK)):
        record = raw.meter(*accounts, amount, content)
        sent = raw_quotes.meter_quoted(record, content, book.quote(key, body))
        assert book.codes(book.alice.key, sent) == [code]
