"""A cache of the transfers that a float has made, and how far it is complete. All methods block."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Final

from sqlalchemy import Connection, select

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.payments import Credit, Payments
from tallystick_gateway.store.schema import FLOAT_PROGRESS, FLOAT_TRANSFERS

_NEVER: Final = 2**63 - 1


@dataclass(frozen=True, slots=True)
class FloatCursor:
    """A position in the float's history, up to which the cache is complete.

    Attributes:
        epoch: The ledger's restore epoch.
        sequence: The sequence number of the last record that is accounted for.
        timestamp_ns: Its time.
        debits: The float's posted debits that are accounted for. No later transfer is among them.
        is_verified: Whether the search has reached the end of the history in this epoch.
    """

    epoch: int = 0
    sequence: int = 0
    timestamp_ns: int = 0
    debits: int = 0
    is_verified: bool = False


@dataclass(frozen=True, slots=True)
class CachedTransfer:
    """A row of the cache. `timestamp_ns` may be that of a later record, up to the progress."""

    reference: str
    float_account: str
    account: str
    amount: str
    sequence: int
    timestamp_ns: int


class FloatCache:
    def __init__(self, database: Database, float_account: str) -> None:
        self._database = database
        self._account = float_account

    def progress(self) -> FloatCursor:
        query = select(FLOAT_PROGRESS).where(FLOAT_PROGRESS.c.float_account == self._account)
        with self._database.connect() as connection:
            x = connection.execute(query).first()
        if x is None:
            return FloatCursor()
        return FloatCursor(x.epoch, x.sequence, x.timestamp_ns, int(x.debits), x.is_verified)

    def advance(
        self,
        old: FloatCursor,
        new: FloatCursor,
        transfers: Sequence[CachedTransfer],
        lost: Sequence[Credit],
        *,
        is_last: bool,
    ) -> bool:
        """Stores the transfers between two positions and reopens the lost payments, unless another
        process has changed the progress. Returns whether it did.
        """
        with self._database.connect() as connection:
            if not self._compare_and_swap(connection, old, new):
                return False
            self._replace(connection, old.sequence, _NEVER if is_last else new.sequence, transfers)
            for credit in lost:
                Payments(self._database).reopen(connection, credit)
        return True

    def _compare_and_swap(self, connection: Connection, old: FloatCursor, new: FloatCursor) -> bool:
        seen, row = (
            asdict(x) | {"float_account": self._account, "debits": str(x.debits)}
            for x in (old, new)
        )
        update = FLOAT_PROGRESS.update().filter_by(**seen).values(row)
        insert = self._database.insert(FLOAT_PROGRESS).values(row).on_conflict_do_nothing()
        return bool(
            connection.execute(update).rowcount
            or (old == FloatCursor() and connection.execute(insert).rowcount)
        )

    def _replace(
        self, connection: Connection, after: int, last: int, new: Sequence[CachedTransfer]
    ) -> None:
        """Replaces the transfers in a range of sequence numbers."""
        columns, delete = FLOAT_TRANSFERS.c, FLOAT_TRANSFERS.delete()
        in_range = columns.sequence.between(after + 1, last)
        connection.execute(delete.where(columns.float_account == self._account, in_range))
        if rows := {each.reference: asdict(each) for each in new}:
            connection.execute(self._database.upsert(FLOAT_TRANSFERS), [*rows.values()])

    def find(self, reference: str) -> CachedTransfer | None:
        query = select(FLOAT_TRANSFERS).where(FLOAT_TRANSFERS.c.reference == reference)
        with self._database.connect() as connection:
            row = connection.execute(query).first()
        return None if row is None else CachedTransfer(*row)
