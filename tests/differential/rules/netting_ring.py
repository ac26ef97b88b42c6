"""The members of a netting window."""

from tests.differential.book import Book, Member
from tests.differential.builders import raw

from tallystick_ledger.codes import Code
from tallystick_ledger.state_rows import MemberRow, PairRow, Table, WindowRow

MONEY = 1_000


class Ring:
    """Three funded members of a deferred unit, each of which may owe 100."""

    def __init__(self, book: Book, money: int = MONEY) -> None:
        self.book = book
        self.unit = book.deferred_unit()
        people = (book.alice, book.bob, book.customer())
        self.members = [book.member(person, self.unit, 100, money) for person in people]
        self.alice, self.bob, self.carol = self.members

    def pay(self, debtor: Member, creditor: Member, amount: int) -> int:
        """Sends a TRANSFER and returns its sequence number."""
        record = raw.transfer(debtor.account, creditor.account, amount)
        return self.book.ok(debtor.key, record).first_sequence

    def close(self, window: int = 1) -> None:
        self.book.ok(self.book.bank.key, raw.window_close(self.unit, window))

    def pairs(self, window: int = 1) -> dict[tuple[bytes, bytes], int]:
        rows = map(PairRow.decode, self.book.engine.rows(Table.PAIR))
        return {
            (row.debtor_account, row.creditor_account): row.amount
            for row in rows
            if row.window == window
        }

    def settlement(self, window: int = 1) -> bytes:
        debts = [(*pair, amount) for pair, amount in self.pairs(window).items()]
        return self.book.settle(self.unit, window, debts)

    def settle(self, window: int = 1) -> None:
        self.book.ok(self.book.bank.key, self.settlement(window))

    def fail(self, member: Member, window: int = 1) -> list[Code]:
        return self.book.codes(self.book.bank.key, raw.fail(self.unit, window, member.account))

    def balance(self, member: Member) -> int:
        return self.book.row(member.account).balance

    def money(self, member: Member) -> int:
        return self.book.row(member.settlement).balance

    def windows(self) -> list[WindowRow]:
        return [WindowRow.decode(row) for row in self.book.engine.rows(Table.WINDOW)]

    def member(self, member: Member) -> MemberRow:
        rows = map(MemberRow.decode, self.book.engine.rows(Table.MEMBER))
        return next(row for row in rows if row.account == member.account)

    def spend(self, member: Member) -> None:
        """Spends the member's money, so that it cannot settle."""
        away = raw.transfer(member.settlement, member.person.account, self.money(member))
        self.book.ok(member.key, away)
