"""A cache of the transfers that a float has made, and how far it is complete. All methods block."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass, fields
from typing import Final

from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.payments import Credit, Payments
from tallystick_gateway.store.schema import FLOAT_PROGRESS, FLOAT_TRANSFERS

_NEVER: Final = 2**63 - 1


@dataclass(frozen=True, slots=True)
class FloatCursor:
    """A position in the float's history, up to which the cache is complete.

    Attributes:
        epoch: The ledger's restore epoch.
        sequence: The sequence number of the last record that is accounted for.
        debits: The float's posted debits that are accounted for. No later transfer is among them.
        is_verified: Whether the search has reached the end of the history in this epoch.
    """

    epoch: int = 0
    sequence: int = 0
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
        for x in self._database.rows(FLOAT_PROGRESS, float_account=self._account):
            return FloatCursor(x["epoch"], x["sequence"], int(x["debits"]), x["is_verified"])
        return FloatCursor()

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
        with self._database.change(is_quiet=True) as change:
            if self.progress() != old:
                return False
            row = asdict(new) | {"float_account": self._account, "debits": str(new.debits)}
            self._database.put(change, FLOAT_PROGRESS, [row | {"timestamp_ns": 0}])
            self._replace(change, old.sequence, _NEVER if is_last else new.sequence, transfers)
            for credit in lost:
                Payments(self._database).reopen(change, credit)
        return True

    def _replace(
        self, change: WriteTransaction, after: int, last: int, new: Sequence[CachedTransfer]
    ) -> None:
        """Replaces the transfers in a range of sequence numbers."""
        columns, delete = FLOAT_TRANSFERS.c, FLOAT_TRANSFERS.delete()
        in_range = columns.sequence.between(after + 1, last)
        change.connection.execute(delete.where(columns.float_account == self._account, in_range))
        self._database.put(change, FLOAT_TRANSFERS, {x.reference: asdict(x) for x in new}.values())

    def find(self, reference: str) -> CachedTransfer | None:
        for row in self._database.rows(FLOAT_TRANSFERS, reference=reference):
            return CachedTransfer(*(row[each.name] for each in fields(CachedTransfer)))
        return None
