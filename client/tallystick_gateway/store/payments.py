"""The permanent record of outside payments. All methods block.

A row is written before its transfer, and is never deleted. It holds the payment's latest signed
envelope. Rows change only by compare-and-swap, so that processes need no lock.
"""

import re
from dataclasses import dataclass
from typing import Final, Self

from sqlalchemy import ColumnElement, Connection, RowMapping, func, select

from tallystick import AccountId, InvalidArgument
from tallystick.building.references import reference_number
from tallystick_gateway.errors import NotFound
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import CREDITS

NO_ACCOUNT: Final = AccountId(bytes(16))
NS_PER_S: Final = 1_000_000_000
MAX_NOTE_CHARACTERS: Final = 200
MAX_ID_CHARACTERS: Final = 255  # as Stripe's
CANCELLED: Final = "the seller has cancelled it"  # the `failure` of a cancelled payment
HELD: Final = "it is held for review, because it was partly refunded or is disputed"
_IS_OPEN: Final = CREDITS.c.sequence == 0, CREDITS.c.failure != CANCELLED


@dataclass(frozen=True, slots=True)
class Credit:
    """An outside payment.

    Attributes:
        source: Who took the payment, such as `bank`, `stripe` or `code`.
        payment_id: Its id there.
        account: The account to credit; `NO_ACCOUNT` if the payment named none.
        amount: In minor units.
        created_at_ns: When it was first recorded. Also the cursor of `TopUps.credits`.
        sequence: The transfer's sequence number; 0 while it is pending, or if it has failed.
        note: For the seller.
        failure: Why it cannot be credited as it is. The seller must assign or cancel it.
        float_account: The id of the float that has paid it, or for which its envelope is signed.
        is_new: Whether the call that returned it recorded it.
    """

    source: str
    payment_id: str
    account: AccountId
    amount: int
    created_at_ns: int
    sequence: int = 0
    note: str = ""
    failure: str = ""
    float_account: str = ""
    is_new: bool = False

    @classmethod
    def of(cls, row: RowMapping) -> Self:
        return cls(
            row["source"],
            row["payment_id"],
            AccountId(bytes.fromhex(row["account"])),
            int(row["amount"]),
            *(row[x] for x in ("created_at_ns", "sequence", "note", "failure", "float_account")),
        )

    @property
    def created_at(self) -> int:
        return self.created_at_ns // NS_PER_S

    @property
    def status(self) -> str:
        if self.failure == CANCELLED:
            return "cancelled"
        return "credited" if self.sequence else "failed" if self.failure else "pending"

    @property
    def name(self) -> str:
        return f"Payment {self.payment_id} from {self.source}"

    @property
    def key(self) -> int:
        """The transfer's idempotency key. It must never change: the history is searched for it."""
        return reference_number(f"top-up:{self.source}:{self.payment_id}")


@dataclass(frozen=True, slots=True)
class PaymentBacklog:
    """The payments that are neither credited nor cancelled. Each is in one of the counts."""

    pending_count: int
    failed_count: int
    held_count: int
    oldest_pending_s: int


def backlog(database: Database) -> PaymentBacklog:
    query = select(CREDITS.c.failure, func.count(), func.min(CREDITS.c.created_at_ns))
    with database.connect() as connection:
        rows = connection.execute(query.where(*_IS_OPEN).group_by(CREDITS.c.failure)).all()
    counts = {failure: count for failure, count, _ in rows}
    pending, held = counts.pop("", 0), counts.pop(HELD, 0)
    ages_ns = [database.now_ns() - oldest_ns for failure, _, oldest_ns in rows if not failure]
    return PaymentBacklog(pending, sum(counts.values()), held, max([0, *ages_ns]) // NS_PER_S)


class Payments:
    def __init__(self, database: Database) -> None:
        self._database = database

    def record(
        self,
        source: str,
        payment_id: str,
        account: AccountId,
        amount: int,
        note: str,
        failure: str = "",
        *,
        replaces: bool = True,
    ) -> bool:
        """Records a payment unless it is known, and returns whether it did. A payment without a
        `failure` replaces the account and amount of one that has failed and is not cancelled,
        unless `replaces` is false.
        """
        if not re.fullmatch("[a-z0-9][a-z0-9._-]{0,31}", source):
            raise InvalidArgument(
                f"Invalid source: {source[:40]!r}. Expected up to 32 lowercase letters, digits, "
                "dots, dashes and underscores, such as bank."
            )
        require_id("payment id", payment_id)
        require_note(note)
        values = {"account": account.hex(), "amount": str(amount), "failure": failure}
        row = {"source": source, "payment_id": payment_id, "note": note, "envelope": b""}
        insert = self._database.insert(CREDITS).values(
            **values, **row, created_at_ns=self._database.now_ns(), sequence=0
        )
        if failure or not replaces:
            insert = insert.on_conflict_do_nothing()
        else:
            insert = insert.on_conflict_do_update(
                index_elements=list(CREDITS.primary_key),
                set_=values | ({"note": note} if note else {}),
                where=CREDITS.c.failure.not_in(("", CANCELLED)),
            )
        with self._database.connect() as connection:
            return bool(connection.execute(insert).rowcount)

    def get(self, source: str, payment_id: str) -> tuple[Credit, bytes]:
        """Returns a payment, and its latest envelope or b"". Raises NotFound."""
        require_id("source", source)
        require_id("payment id", payment_id)
        for row in self._rows(CREDITS.c.source == source, CREDITS.c.payment_id == payment_id):
            return Credit.of(row), row["envelope"]
        raise NotFound(f"Payment {payment_id} from {source} not found.")

    def swap(self, seen: Credit, seen_envelope: bytes, **values: object) -> bool:
        """Updates an unpaid payment unless it has changed. Returns whether it did."""
        update = CREDITS.update().where(
            *_same_id(seen),
            *_IS_OPEN,
            CREDITS.c.failure == seen.failure,
            CREDITS.c.account == seen.account.hex(),
            CREDITS.c.amount == str(seen.amount),
            CREDITS.c.envelope == seen_envelope,
        )
        with self._database.connect() as connection:
            return bool(connection.execute(update.values(values)).rowcount)

    def complete(self, transferred: Credit) -> None:
        """Records what the ledger has committed."""
        update = CREDITS.update().values(
            account=transferred.account.hex(),
            amount=str(transferred.amount),
            sequence=transferred.sequence,
            failure="",
            float_account=transferred.float_account,
        )
        with self._database.connect() as connection:
            connection.execute(update.where(*_same_id(transferred), CREDITS.c.sequence == 0))

    def paid_by(
        self, float_account: str, after: int, last: int = 2**63 - 1, limit: int | None = None
    ) -> list[Credit]:
        """Returns a float's credited payments in a range of sequence numbers."""
        own = CREDITS.c.float_account == float_account
        query = select(CREDITS).where(own, CREDITS.c.sequence.between(after + 1, last))
        with self._database.connect() as connection:
            return [*map(Credit.of, connection.execute(query.limit(limit)).mappings())]

    def reopen(self, connection: Connection, lost: Credit) -> None:
        """Makes a credited payment pending. It keeps its envelope, which may still be valid."""
        update = CREDITS.update().where(*_same_id(lost), CREDITS.c.sequence == lost.sequence)
        connection.execute(update.values(sequence=0))

    def with_note_ending(self, text: str) -> list[Credit]:
        return [*map(Credit.of, self._rows(CREDITS.c.note.endswith(text, autoescape=True)))]

    def page(
        self, account: AccountId | None, limit: int, before: int | None, *, only_open: bool
    ) -> list[Credit]:
        where = [*_IS_OPEN] if only_open else []
        where += [] if account is None else [CREDITS.c.account == account.hex()]
        where += [] if before is None else [CREDITS.c.created_at_ns < before]
        return [*map(Credit.of, self._rows(*where, limit=limit))]

    def open(self) -> list[Credit]:
        """Returns the pending and the failed payments, oldest first."""
        return [*map(Credit.of, reversed(self._rows(*_IS_OPEN)))]

    def _rows(self, *where: ColumnElement[bool], limit: int | None = None) -> list[RowMapping]:
        query = select(CREDITS).where(*where).order_by(CREDITS.c.created_at_ns.desc())
        with self._database.connect() as connection:
            return [*connection.execute(query.limit(limit)).mappings()]


def _same_id(credit: Credit) -> tuple[ColumnElement[bool], ...]:
    return CREDITS.c.source == credit.source, CREDITS.c.payment_id == credit.payment_id


def require_amount(amount: int) -> None:
    if type(amount) is not int or not 0 < amount < 2**128:
        raise InvalidArgument("Invalid amount. Expected more than 0 and below 2**128 minor units.")


def require_id(what: str, text: str) -> None:
    # ASCII, because the ledger's references do not distinguish Unicode's equivalent spellings.
    if not re.fullmatch("[!-~]([ -~]*[!-~])?", text) or len(text) > MAX_ID_CHARACTERS:
        raise InvalidArgument(
            f"Invalid {what}: {text[:40]!r}. Expected 1 to {MAX_ID_CHARACTERS} ASCII characters, "
            "without spaces around them."
        )


def require_note(note: str) -> None:
    if len(note) > MAX_NOTE_CHARACTERS or not re.sub(r"[\xa0\u3000]", " ", note).isprintable():
        raise InvalidArgument(
            f"Invalid note. Expected one line of at most {MAX_NOTE_CHARACTERS} characters."
        )
