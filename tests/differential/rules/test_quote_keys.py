"""Since version 3, a quote becomes invalid when its signing key is revoked or expires."""

import pytest
from tests.differential.book import SECOND_NS, Book, MakeEngine, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import upgrade
from tests.differential.engines import KernelEngine, SpecEngine
from tests.differential.rules.quoted_deal import DAY_NS, Deal

from tallystick_ledger.codes import Code
from tallystick_ledger.records import Approval
from tallystick_ledger.signing.keys import SigningKey


@pytest.fixture(params=[2, 3])
def book(engine: MakeEngine, request: pytest.FixtureRequest) -> Book:
    return Book(engine, genesis_for_tests(rules_version=request.param))


def expected(book: Book) -> Code:
    return Code.BAD_QUOTE if book.rules_version == 3 else Code.OK


def test_key_revocation_invalidates_its_quotes(book: Book) -> None:
    """Existing holds are still paid at the quoted price."""
    deal = Deal.of(book)
    hold = book.ok(book.alice.key, deal.reserve()).ids[0]
    assert deal.codes(deal.meter(along=False), raw.extend(hold, 1)) == [Code.OK] * 2
    book.revoke_key(book.bob, deal.key.public_key)
    more = (deal.meter(), deal.meter(along=False), deal.reserve(), raw.extend(hold, 1))
    assert deal.codes(*more) == [expected(book)] * 4
    assert deal.codes(raw.extend(hold, 0, book.now_ns + 600 * SECOND_NS)) == [Code.OK]
    paid = raw.used(raw.capture(hold, 51, flags=raw.FINAL), deal.usage(51))
    assert book.codes(book.bob.key, paid) == [Code.OK]


def test_key_expiry_invalidates_its_quotes(book: Book) -> None:
    deal = Deal.of(book, book.now_ns + DAY_NS)
    assert deal.codes(deal.meter()) == [Code.OK]
    book.now_ns += DAY_NS
    assert deal.codes(deal.meter()) == [expected(book)]


def test_quote_from_rotated_key_is_valid_only_during_overlap(book: Book) -> None:
    deal = Deal.of(book)
    book.ok(book.alice.key, deal.meter())
    book.rotate_key(deal.key.public_key, book.now_ns + DAY_NS)
    assert deal.codes(deal.meter()) == [Code.OK], "both are good for a day"
    book.now_ns += DAY_NS
    assert deal.codes(deal.meter()) == [expected(book)]


def test_v2_quote_must_be_attached_again_after_upgrade() -> None:
    """Version 2 stored no key, so a quote must be attached again. Its holds can be extended."""
    books = [Book(make, genesis_for_tests(rules_version=2)) for make in (SpecEngine, KernelEngine)]
    for book in books:
        deal = Deal.of(book)
        hold = book.ok(book.alice.key, deal.reserve()).ids[0]
        key = SigningKey(bytes([1]) * 32)
        approval = Approval.sign(key, book.genesis.ledger_id, 3)
        book.rules_version = 3
        book.ok(book.operator.key, upgrade(3, [approval.encode()]))
        assert deal.codes(deal.meter(along=False), raw.extend(hold, 1)) == [
            Code.QUOTE_NOT_FOUND,
            Code.OK,
        ]
        failing = raw.transfer(book.alice.account, book.bob.account, 10**9)
        book.apply(book.envelope(book.alice.key, deal.meter(), failing, atomic=True))
        records = (deal.meter(along=False), deal.meter(), deal.meter(along=False))
        assert deal.codes(*records) == [Code.QUOTE_NOT_FOUND, Code.OK, Code.OK]
        if isinstance(book.engine, KernelEngine):
            book.engine = book.engine.restarted()
        book.revoke_key(book.bob, deal.key.public_key)
        assert deal.codes(deal.meter(), raw.extend(hold, 1)) == [Code.BAD_QUOTE] * 2
    assert books[0].engine.digest() == books[1].engine.digest()
