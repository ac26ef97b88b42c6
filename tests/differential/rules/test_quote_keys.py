"""Since version 3, a quote becomes invalid when its signing key is revoked or expires."""

from dataclasses import dataclass

import pytest
from tests.differential.book import SECOND_NS, Book, MakeEngine, genesis_for_tests
from tests.differential.builders import raw, raw_quotes
from tests.differential.builders.raw_proposals import upgrade
from tests.differential.cases.prices import Names, names_of
from tests.differential.engines import KernelEngine, SpecEngine

from tallystick_ledger.codes import Code
from tallystick_ledger.records import Approval
from tallystick_ledger.signing.keys import SigningKey

DAY_NS = 86_400 * SECOND_NS


@dataclass(slots=True)
class Deal:
    """A quote from Bob to Alice: 1 per metered unit, valid for 300 days."""

    book: Book
    key: SigningKey
    names: Names
    quote: bytes
    signed: bytes

    @classmethod
    def of(cls, book: Book, until_ns: int = 0) -> "Deal":
        names, key = names_of(book), book.signing_key(book.bob, raw.PRICE_SCOPE, until_ns)
        line = raw_quotes.quote_line(names.model, names.meter, 1_000_000)
        terms = (book.usd, 500, book.now_ns + 300 * DAY_NS, [line])
        body = raw_quotes.quote_body(key.public_key, book.alice.principal, *terms)
        return cls(book, key, names, raw_quotes.quote_id(body), book.quote(key, body))

    def usage(self, amount: int) -> bytes:
        return raw.usage([(self.names.meter, amount)])

    def meter(self, amount: int = 10, *, along: bool = True) -> bytes:
        content = raw.metered(self.quote, self.names.model, self.usage(amount))
        accounts = self.book.alice.account, self.book.bob.account
        head = raw.meter(*accounts, amount, content)
        return raw_quotes.meter_quoted(head, content, self.signed if along else b"")

    def reserve(self, maximum: int = 50, *, along: bool = True) -> bytes:
        accounts = self.book.alice.account, self.book.bob.account
        flat = raw.reserve(*accounts, maximum, self.book.now_ns + 500 * SECOND_NS)
        terms = raw.terms(self.quote, self.names.model)
        return raw_quotes.quoted(flat, terms, self.signed if along else b"")

    def codes(self, *records: bytes) -> list[Code]:
        return self.book.codes(self.book.alice.key, *records)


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
