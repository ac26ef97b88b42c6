"""The permanent record of money that the seller takes back from customers. All functions block.

A debit is a row of `withdrawals` and a document, which change together by compare-and-swap.
Replicas of release 0.5.0 know only the row: they send its envelope, and delete the row if the
ledger refuses. So an envelope that repeats a lost debit is stored in the document instead.
"""

from dataclasses import dataclass, replace
from typing import Final

from tallystick import reference_number
from tallystick_gateway.store import audit_log, customers
from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.schema import DOCUMENTS, WITHDRAWALS

RETURN: Final = "return"
CHARGEBACK: Final = "chargeback"
_NS_PER_S: Final = 1_000_000_000
_EPOCH_DOCUMENT: Final = "debits epoch"
_UNSETTLED: Final = "unsettled debit "  # starts the names of empty documents that form an index
_DOCUMENT_FIELDS: Final = (
    "created_at_ns",
    "sequence",
    "epoch",
    "may_be_lost",
    "repeated_amount",
    "shortfall",
)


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
        """The transfer's idempotency key. It must never change."""
        return reference_number(f"withdrawal {self.id}")

    @property
    def is_pending(self) -> bool:
        return bool(self.envelope) or self.may_be_lost

    @property
    def is_legacy(self) -> bool:
        return not self.created_at_ns

    @property
    def time_ns(self) -> int:
        """Its place among the credits. A legacy debit follows those of the same second."""
        return self.created_at_ns or (self.created_at + 1) * _NS_PER_S


def get(database: Database, account: str, debit_id: str) -> Debit | None:
    # The document is read first, so that a concurrent change cannot make an old amount look final.
    document = database.read_document(f"debit {account} {debit_id}") or {}
    for row in database.rows(WITHDRAWALS, account=account, id=debit_id):
        amounts = int(row["requested"]), int(row["amount"])
        envelope = row["envelope"] or bytes.fromhex(document.get("envelope", ""))
        more = {name: document[name] for name in _DOCUMENT_FIELDS if name in document}
        return Debit(account, debit_id, row["kind"], *amounts, row["created_at"], envelope, **more)
    return None


def of_account(database: Database, account: str, limit: int | None = None) -> list[Debit]:
    """Returns a customer's debits, newest first."""
    newest = WITHDRAWALS.c.created_at.desc()
    rows = database.rows(WITHDRAWALS, order=[newest], limit=limit, account=account)
    return _load(database, {(account, row["id"]) for row in rows})[::-1]


def unsettled(database: Database) -> list[Debit]:
    """Returns the debits that are pending or have a shortfall, oldest first."""
    in_flight = database.rows(WITHDRAWALS, WITHDRAWALS.c.envelope != b"")
    names = {(row["account"], row["id"]) for row in in_flight}
    for row in database.rows(DOCUMENTS, DOCUMENTS.c.name.startswith(_UNSETTLED)):
        account, _, debit_id = row["name"].removeprefix(_UNSETTLED).partition(" ")
        names.add((account, debit_id))
    return _load(database, names)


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
        _delete_document(change, f"debit {seen.account} {seen.id}")
        _record(change, "customer.debit_failed", seen, seen.requested)
    return True


def checked_epoch(database: Database) -> int:
    """Returns the latest restore epoch that `reopen` has handled."""
    return database.read_document(_EPOCH_DOCUMENT) or 0


def reopen(database: Database, epoch: int, last_sequence: int, since_s: int) -> None:
    """Makes the debits pending that a restore of the ledger may have lost. One without a sequence
    number counts only if it was recorded after `since_s`.
    """
    with database.change(is_bulk=True) as change:
        if checked_epoch(database) == epoch:
            return
        for debit in _load(database, {(x["account"], x["id"]) for x in database.rows(WITHDRAWALS)}):
            if debit.is_pending:  # so that a receipt from before the restore cannot complete it
                _put(change, replace(debit, epoch=epoch))
            elif debit.amount and (
                debit.sequence > last_sequence if debit.sequence else debit.created_at > since_s
            ):
                _put(change, replace(debit, epoch=epoch, may_be_lost=True))
        database.write_document(_EPOCH_DOCUMENT, epoch)


def reopen_after(change: WriteTransaction, account: str, sequence: int) -> None:
    """Makes the debits pending that followed a lost credit, even if no restore is known."""
    for debit in of_account(change.database, account):
        if debit.sequence > sequence:
            _put(change, replace(debit, may_be_lost=True))


def _load(database: Database, names: set[tuple[str, str]]) -> list[Debit]:
    found = filter(None, (get(database, *name) for name in names))
    return sorted(found, key=lambda debit: (debit.time_ns, debit.id))


def _put(change: WriteTransaction, debit: Debit) -> None:
    database, name = change.database, f"{debit.account} {debit.id}"
    row = {x: str(getattr(debit, x)) for x in ("account", "id", "kind", "requested", "amount")}
    first, repeated = (b"", debit.envelope) if debit.may_be_lost else (debit.envelope, b"")
    database.put(change, WITHDRAWALS, [row], created_at=debit.created_at, envelope=first)
    document = {x: getattr(debit, x) for x in _DOCUMENT_FIELDS}
    database.write_document(f"debit {name}", document | {"envelope": repeated.hex()})
    if debit.may_be_lost or debit.shortfall:
        database.write_document(_UNSETTLED + name, {})
    else:
        _delete_document(change, _UNSETTLED + name)


def _delete_document(change: WriteTransaction, name: str) -> None:
    change.connection.execute(DOCUMENTS.delete().where(DOCUMENTS.c.name == name))


def _record(change: WriteTransaction, action: str, debit: Debit, amount: int) -> None:
    customer = customers.find(change.database, debit.account)
    details = {"account": debit.account, "id": debit.id, "kind": debit.kind}
    subject = customer.name if customer else debit.account
    audit_log.record(change, action, subject, **details, minor_units=str(amount))
