"""A payment at the price of a signed quote."""

from dataclasses import dataclass

from tests.differential.book import SECOND_NS, Book
from tests.differential.builders import raw, raw_quotes
from tests.differential.cases.prices import Names, names_of

from tallystick_ledger.codes import Code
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
