"""A ledger for the tests of rules version 5: Bob sells at 1 a unit, and Carol sponsors Alice."""

from dataclasses import dataclass

from tests.differential.book import OPERATORS, SECOND_NS, Book, Person, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import approved_upgrade
from tests.differential.debts import CardProvider
from tests.differential.rules.setups import restart

from tallystick_ledger.ids import grant_account
from tallystick_ledger.state_rows import LimitRow, Table

LIFETIME_NS = 5 * SECOND_NS
RETENTION_NS = 50 * SECOND_NS


@dataclass
class Market:
    book: Book
    shop: CardProvider
    carol: Person

    @classmethod
    def on(cls, engine, version=5, **parameters):
        book = Book(engine, genesis_for_tests(rules_version=version, **parameters))
        return cls(book, CardProvider.of(book, book.bob), book.customer())

    def upgrade(self):
        book = self.book
        book.rules_version = 5
        book.ok(book.operator.key, approved_upgrade(book.genesis.ledger_id, 5, OPERATORS[0]))
        restart(book)

    def grant(self, amount, percent, **terms):
        return self.book.grant(self.carol, self.book.alice, amount, ratio=percent * 10**4, **terms)

    def hold(self, maximum, overrun=raw.CAP, signer=None, **terms):
        """Places a hold of Alice that expires after five seconds."""
        book = self.book
        flat = raw.reserve(book.alice.account, book.bob.account, maximum, book.now_ns + LIFETIME_NS)
        terms = raw.terms(self.shop.card, self.shop.names.model, overrun=overrun, **terms)
        return book.ok(signer or book.alice.key, raw.priced(flat, terms)).ids[0]

    def expire(self):
        self.book.now_ns += LIFETIME_NS
        self.book.ok(self.book.node.key, raw.tick())

    def final(self, hold, amount):
        return self.shop.used(hold, amount, flags=raw.FINAL)

    def capture(self, hold, amount, flags=raw.FINAL):
        receipt = self.book.ok(self.book.bob.key, self.shop.used(hold, amount, flags=flags))
        restart(self.book)
        return receipt

    def paid(self, *grants):
        """Returns what Alice and each grant have paid."""
        accounts = (self.book.alice.account, *map(grant_account, grants))
        return [self.book.row(each).debits_posted for each in accounts]

    def reserved(self, *grants):
        accounts = (self.book.alice.account, *map(grant_account, grants))
        return [self.book.row(each).debits_pending for each in accounts]

    def used_of_limits(self):
        return [LimitRow.decode(row).used for row in self.book.engine.rows(Table.LIMIT)]
