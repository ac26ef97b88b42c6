"""The permanent record of outside payments. All methods block.

A row is written before its transfer, and is never deleted. It holds the payment's latest signed
envelope. Rows change only by compare-and-swap.
"""

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final, Self

from sqlalchemy import ColumnElement, select

from tallystick import AccountId, InvalidArgument
from tallystick.building.references import reference_number
from tallystick_gateway.problems.errors import NotFound
from tallystick_gateway.problems.seller_problems import translatable
from tallystick_gateway.store import audit_log, debits
from tallystick_gateway.store.database import Database, Row, WriteTransaction
from tallystick_gateway.store.schema import CREDITS
from tallystick_ledger.ids import NS_PER_S

NO_ACCOUNT: Final = AccountId(bytes(16))
MAX_NOTE_CHARACTERS: Final = 200
MAX_ID_CHARACTERS: Final = 255  # as Stripe's
CANCELLED: Final = "the seller has cancelled it"  # the `failure` of a cancelled payment
MISSING_ACCOUNT: Final = translatable("the account does not exist")
HELD: Final = translatable("it is held for review, because it was partly refunded or is disputed")
DUPLICATE: Final = translatable(
    "it is held for review, because the account has a payment with this ID and amount from another "
    "source. Cancel it. If it is a different payment, then credit it under another ID"
)
# The `float_account` of a held duplicate, so that replicas of release 0.5.0 cannot pay it.
NO_FLOAT: Final = "none"
_RECENT_PAYMENTS: Final = 1_000  # enough to have every source that is in use
_USUAL_SOURCES: Final = "bank", "console", "stripe"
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
    def of(cls, row: Row) -> Self:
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
    def is_held(self) -> bool:
        return self.failure in {HELD, DUPLICATE}

    @property
    def name(self) -> str:
        return f"Payment {self.payment_id} from {self.source}"

    @property
    def key(self) -> int:
        """The transfer's idempotency key. It must never change: the history is searched for it."""
        return reference_number(f"top-up:{self.source}:{self.payment_id}")


@dataclass(frozen=True, slots=True)
class PaymentBacklog:
    """The credits and debits that are neither complete nor cancelled. Each is in one count."""

    pending_count: int
    failed_count: int
    held_count: int
    oldest_pending_s: int


def backlog(database: Database) -> PaymentBacklog:
    unpaid = Payments(database).open()
    failures = Counter(each.failure for each in unpaid if each.failure)
    held = failures.pop(HELD, 0) + failures.pop(DUPLICATE, 0)
    pending_since_ns = [each.created_at_ns for each in unpaid if not each.failure]
    pending_since_ns += [each.time_ns for each in debits.pending(database)]
    now_ns = database.now_ns()
    oldest_s = (now_ns - min([now_ns, *pending_since_ns])) // NS_PER_S
    return PaymentBacklog(len(pending_since_ns), failures.total(), held, oldest_s)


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
        unless `replaces` is false. A possible duplicate gets the failure `DUPLICATE`.
        """
        if not re.fullmatch("[a-z0-9][a-z0-9._-]{0,31}", source):
            raise InvalidArgument(
                f"Invalid source: {source[:40]!r}. Expected up to 32 lowercase letters, digits, "
                "dots, dashes and underscores, such as bank."
            )
        require_id("payment id", payment_id)
        require_note(note)
        values = {"account": account.hex(), "amount": str(amount), "failure": failure}
        with self._database.change(is_quiet=True) as change:
            known = self._database.rows(CREDITS, source=source, payment_id=payment_id)
            if known and (failure or not replaces or known[0]["failure"] in {"", CANCELLED}):
                return False
            others = self.duplicates_of(Credit(source, payment_id, account, amount, 0))
            if known and known[0]["float_account"] == NO_FLOAT:
                values["float_account"] = ""
            if not failure and any(x.failure not in {CANCELLED, DUPLICATE} for x in others):
                values |= {"failure": DUPLICATE, "float_account": NO_FLOAT}
                if known and all(known[0][name] == value for name, value in values.items()):
                    return False
            new = {"source": source, "payment_id": payment_id, "note": "", "envelope": b""}
            rows = known or [new | {"created_at_ns": self._database.now_ns(), "sequence": 0}]
            self._database.put(change, CREDITS, rows, **values, note=note or rows[0]["note"])
            row = {**rows[0], **values}
            _record(change, "cancelled" if failure == CANCELLED else "recorded", row)
            if row["failure"] == DUPLICATE:
                _record(change, "held", row)
        return True

    def duplicates_of(self, credit: Credit) -> list[Credit]:
        """Returns the account's payments with the same ID and amount from other sources."""
        rows = self._database.rows(
            CREDITS, account=credit.account.hex(), payment_id=credit.payment_id
        )
        found = map(Credit.of, rows)
        return [x for x in found if x.amount == credit.amount and x.source != credit.source]

    def unrecorded_sources(self, credit: Credit) -> set[str]:
        """Returns the usual and the recent sources without this ID for this account."""
        account, newest = credit.account.hex(), CREDITS.c.created_at_ns.desc()
        query = select(CREDITS.c.source).order_by(newest).limit(_RECENT_PAYMENTS)
        with self._database.connect() as connection:
            sources = {*_USUAL_SOURCES, *connection.scalars(query)}
        rows = self._database.rows(CREDITS, account=account, payment_id=credit.payment_id)
        return sources - {row["source"] for row in rows}

    def get(self, source: str, payment_id: str) -> tuple[Credit, bytes]:
        """Returns a payment, and its latest envelope or b"". Raises NotFound."""
        require_id("source", source)
        require_id("payment id", payment_id)
        for row in self._database.rows(CREDITS, source=source, payment_id=payment_id):
            return Credit.of(row), row["envelope"]
        raise NotFound(f"Payment {payment_id} from {source} not found.")

    def swap(self, seen: Credit, seen_envelope: bytes, **values: object) -> bool:
        """Updates an unpaid payment unless it has changed. Returns whether it did."""
        same = {"failure": seen.failure, "account": seen.account.hex(), "amount": str(seen.amount)}
        with self._database.change(is_quiet=True) as change:
            rows = self._row_of(seen, sequence=0, envelope=seen_envelope, **same)
            if seen.failure == CANCELLED or not self._database.put(change, CREDITS, rows, **values):
                return False
            if (failure := str(values.get("failure", seen.failure))) != seen.failure:
                actions = {CANCELLED: "cancelled", HELD: "held", DUPLICATE: "held"}
                _record(change, actions.get(failure, "failed"), {**rows[0], **values})
        return True

    def cancel_again(self, source: str, payment_id: str) -> None:
        """Repeats a cancellation that a restore has undone. Raises NotFound if there is no need."""
        is_new = self.record(source, payment_id, NO_ACCOUNT, 0, "", CANCELLED)
        if not (is_new or self.swap(*self.get(source, payment_id), failure=CANCELLED)):
            raise NotFound(f"Payment {payment_id} from {source} is not open.")

    def complete(self, transferred: Credit) -> None:
        """Records what the ledger has committed."""
        with self._database.change(is_quiet=True) as change:
            values = {
                "account": transferred.account.hex(),
                "amount": str(transferred.amount),
                "sequence": transferred.sequence,
                "failure": "",
                "float_account": transferred.float_account,
            }
            for row in self._row_of(transferred, sequence=0):
                self._database.put(change, CREDITS, [row], **values)
                _record(change, "credited", {**row, **values})

    def paid_by(
        self, float_account: str, after: int, last: int = 2**63 - 1, limit: int | None = None
    ) -> list[Credit]:
        """Returns a float's credited payments in a range of sequence numbers."""
        in_range = CREDITS.c.sequence.between(after + 1, last)
        rows = self._database.rows(CREDITS, in_range, limit=limit, float_account=float_account)
        return [Credit.of(row) for row in rows if after < row["sequence"] <= last]

    def reopen(self, change: WriteTransaction, lost: Credit) -> None:
        """Makes a credited payment pending. It keeps its envelope, which may still be valid."""
        for row in self._row_of(lost, sequence=lost.sequence):
            self._database.put(change, CREDITS, [row], sequence=0)
            _record(change, "reopened", row)
            debits.reopen_after(change, row["account"], lost.sequence)

    def unpaid(self, account: str) -> list[Credit]:
        return [*map(Credit.of, self._database.rows(CREDITS, account=account, sequence=0))]

    def credited(self, account: AccountId) -> list[Credit]:
        rows = self._database.rows(CREDITS, account=account.hex())
        return [Credit.of(row) for row in rows if row["sequence"]]

    def credited_totals(
        self, accounts: Iterable[bytes], from_ns: int, to_ns: int, source: str | None = None
    ) -> Counter[bytes]:
        """Adds up each account's credited payments in a period, from one source or from all."""
        totals = Counter[bytes]()
        for row in self._database.rows_in(CREDITS, "account", (each.hex() for each in accounts)):
            # A payment has a sequence number only once its transfer has succeeded.
            is_wanted = source in {None, row["source"]} and from_ns <= row["created_at_ns"] < to_ns
            if row["sequence"] and is_wanted:
                totals[bytes.fromhex(row["account"])] += int(row["amount"])
        return totals

    def floats_of(self, accounts: Iterable[bytes]) -> set[str]:
        """Returns the IDs of the floats that have credited these accounts."""
        rows = self._database.rows_in(CREDITS, "account", (each.hex() for each in accounts))
        return {row["float_account"] for row in rows if row["sequence"]}

    def sequences_of(self, accounts: Iterable[bytes], source: str) -> set[int]:
        """Returns the sequence numbers of these accounts' payments from a source, 0 if unpaid."""
        rows = self._database.rows_in(CREDITS, "account", (each.hex() for each in accounts))
        return {row["sequence"] for row in rows if row["source"] == source}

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

    def _rows(self, *where: ColumnElement[bool], limit: int | None = None) -> list[Row]:
        newest = CREDITS.c.created_at_ns.desc()
        return self._database.rows(CREDITS, *where, order=[newest], limit=limit)

    def _row_of(self, credit: Credit, **equal: Any) -> list[Row]:  # noqa: ANN401
        source, payment_id = credit.source, credit.payment_id
        return self._database.rows(CREDITS, source=source, payment_id=payment_id, **equal)


def _record(change: WriteTransaction, action: str, row: Row) -> None:
    details = {name: row[name] for name in ("source", "account", "failure") if row[name]}
    audit_log.record(
        change, f"payment.{action}", row["payment_id"], **details, minor_units=row["amount"]
    )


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
