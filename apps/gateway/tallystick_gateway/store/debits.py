"""The permanent record of money that the seller takes back from customers. All functions block.

A debit is a row of `withdrawals`, which changes by compare-and-swap.
"""

from collections.abc import Iterable
from dataclasses import asdict, dataclass, fields, replace
from typing import Final

from sqlalchemy import or_

from tallystick import reference_number
from tallystick_gateway.store import audit_log, customers
from tallystick_gateway.store.database import Database, Row, WriteTransaction
from tallystick_gateway.store.schema import RESTORE_CHECKS, WITHDRAWALS
from tallystick_ledger.ids import NS_PER_S

RETURN: Final = "return"
CHARGEBACK: Final = "chargeback"
CLOSING_PREFIX: Final = "close-"  # of the IDs of the returns that closing a customer makes
_SUBJECT: Final = "debits"  # in `restore_checks`
_AMOUNTS: Final = ("requested", "amount", "repeated_amount", "shortfall")  # stored as text


@dataclass(frozen=True, slots=True)
class Debit:
    """A transfer from a customer to the seller, with amounts in minor units.

    Attributes:
        account: The customer's account, in hexadecimal.
        id: Unique for that account.
        kind: `RETURN` or `CHARGEBACK`.
        requested: What the seller asked for.
        amount: What the ledger has moved, or will move while the debit is pending.
        created_at: When it was first recorded.
        envelope: Its transfer, while that may be in flight.
        created_at_ns: 0 if release 0.5.0 recorded it.
        sequence: The transfer's sequence number, or 0 if that is unknown.
        epoch: The latest restore of the ledger that may have affected it.
        may_be_lost: Whether it was complete, and must be checked because of that restore.
        repeated_amount: The amount in the envelope that repeats it.
        shortfall: What was once reported as taken, and could not be taken again.
    """

    account: str
    id: str
    kind: str
    requested: int
    amount: int
    created_at: int
    envelope: bytes = b""
    created_at_ns: int = 0
    sequence: int = 0
    epoch: int = 0
    may_be_lost: bool = False
    repeated_amount: int = 0
    shortfall: int = 0

    @property
    def name(self) -> str:
        return f"Debit {self.id} of {self.account}"

    @property
    def key(self) -> int:
        return key_of(self.id)

    @property
    def is_pending(self) -> bool:
        return bool(self.envelope) or self.may_be_lost

    @property
    def is_legacy(self) -> bool:
        return not self.created_at_ns

    @property
    def time_ns(self) -> int:
        """Its place among the credits. A legacy debit follows those of the same second."""
        return self.created_at_ns or (self.created_at + 1) * NS_PER_S


def key_of(debit_id: str) -> int:
    """Returns the idempotency key of a debit's transfer. It must never change."""
    return reference_number(f"withdrawal {debit_id}")


def get(database: Database, account: str, debit_id: str) -> Debit | None:
    row = database.row(WITHDRAWALS, account=account, id=debit_id)
    return _from_row(row) if row else None


def of_account(database: Database, account: str, limit: int | None = None) -> list[Debit]:
    """Returns a customer's debits, newest first."""
    newest = WITHDRAWALS.c.created_at.desc()
    rows = database.rows(WITHDRAWALS, order=[newest], limit=limit, account=account)
    return _oldest_first(rows)[::-1]


def returned_at_closing(database: Database, account: str) -> int:
    return sum(x.amount for x in of_account(database, account) if x.id.startswith(CLOSING_PREFIX))


def of_accounts(database: Database, accounts: Iterable[bytes]) -> list[Debit]:
    rows = database.rows_in(WITHDRAWALS, "account", (each.hex() for each in accounts))
    return _oldest_first(rows)


def unsettled(database: Database) -> list[Debit]:
    """Returns the debits that are pending or have a shortfall, oldest first."""
    columns = WITHDRAWALS.c
    is_unsettled = or_(columns.envelope != b"", columns.may_be_lost != 0, columns.shortfall != "0")
    return _oldest_first(database.rows(WITHDRAWALS, is_unsettled))


def pending(database: Database) -> list[Debit]:
    return [each for each in unsettled(database) if each.is_pending]


def has_any(database: Database) -> bool:
    return bool(database.rows(WITHDRAWALS, limit=1))


def swap(database: Database, seen: Debit | None, new: Debit) -> bool:
    """Stores a debit unless another process has changed it. Returns whether it did."""
    with database.change(is_quiet=True) as change:
        if get(database, new.account, new.id) != seen:
            return False
        _put(change, new)
        if new.is_pending:
            return True
        if seen is None or not seen.may_be_lost:
            _record(change, "customer.debited", new, new.amount)
            return True
        if seen.envelope and new.amount:
            _record(change, "customer.debit_repeated", new, new.amount)
        if new.shortfall > seen.shortfall:
            _record(change, "alert.debit_shortfall", new, new.shortfall - seen.shortfall)
    return True


def discard(database: Database, seen: Debit) -> bool:
    """Deletes a debit that has moved nothing, unless it has changed. Returns whether it did."""
    with database.change(is_quiet=True) as change:
        if get(database, seen.account, seen.id) != seen:
            return False
        where = WITHDRAWALS.c.account == seen.account, WITHDRAWALS.c.id == seen.id
        change.connection.execute(WITHDRAWALS.delete().where(*where))
        _record(change, "customer.debit_failed", seen, seen.requested)
    return True


def checked_epoch(database: Database) -> int:
    """Returns the latest restore epoch that `reopen` has handled."""
    row = database.row(RESTORE_CHECKS, subject=_SUBJECT)
    return row["epoch"] if row else 0


def reopen(database: Database, epoch: int, last_sequence: int, since_s: int) -> None:
    """Makes the debits pending that a restore of the ledger may have lost. One without a sequence
    number counts only if it was recorded after `since_s`.
    """
    with database.change(is_bulk=True) as change:
        if checked_epoch(database) == epoch:
            return
        for debit in _oldest_first(database.rows(WITHDRAWALS)):
            if debit.is_pending:  # so that a receipt from before the restore cannot complete it
                _put(change, replace(debit, epoch=epoch))
            elif debit.amount and (
                debit.sequence > last_sequence if debit.sequence else debit.created_at > since_s
            ):
                _put(change, replace(debit, epoch=epoch, may_be_lost=True))
        database.save(RESTORE_CHECKS, {"subject": _SUBJECT, "epoch": epoch})


def reopen_after(change: WriteTransaction, account: str, sequence: int) -> None:
    """Makes the debits pending that followed a lost credit, even if no restore is known."""
    for debit in of_account(change.database, account):
        if debit.sequence > sequence:
            _put(change, replace(debit, may_be_lost=True))


def _oldest_first(rows: list[Row]) -> list[Debit]:
    return sorted(map(_from_row, rows), key=lambda debit: (debit.time_ns, debit.id))


def _from_row(row: Row) -> Debit:
    values = {each.name: row[each.name] for each in fields(Debit)}
    values |= {name: int(row[name]) for name in _AMOUNTS}
    values["may_be_lost"] = bool(row["may_be_lost"])
    return Debit(**values)


def _put(change: WriteTransaction, debit: Debit) -> None:
    amounts = {name: str(getattr(debit, name)) for name in _AMOUNTS}
    change.database.put(change, WITHDRAWALS, [asdict(debit) | amounts])


def _record(change: WriteTransaction, action: str, debit: Debit, amount: int) -> None:
    customer = customers.find(change.database, debit.account)
    details = {"account": debit.account, "id": debit.id, "kind": debit.kind}
    subject = customer.name if customer else debit.account
    audit_log.record(change, action, subject, **details, minor_units=str(amount))
