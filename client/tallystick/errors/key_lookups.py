"""What the ledger knows about an idempotency key. `ReferenceUsed` carries this."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from tallystick.errors.refusals import Receipt
from tallystick_ledger.ids import SequenceNumber, TimestampNs

if TYPE_CHECKING:  # keeps `tallystick --help`, which imports this module, fast
    from tallystick_ledger.records import Record


class ReplayedReceipt(Receipt):
    """The receipt of an earlier record, without the other records of its envelope."""

    __slots__ = ()

    @property
    def replayed(self) -> bool:
        return True


@dataclass(frozen=True, slots=True)
class KeyLookup:
    """The result of a lookup by idempotency key. Its truth value is `used`.

    Attributes:
        sequence: The sequence number of the record that used the key, or 0 if none was found.
        timestamp_ns: That record's timestamp, or 0.
        complete_since_ns: The log time from which the ledger knows every used key. A key that was
            not found may have been used earlier, and a pending envelope may yet use it.
        record: The record. None if none was found, or if it is in an unreachable archive.
        receipt: The record's receipt, or None without `record`.
        made: The ID of the hold, channel or grant that `record` created, or empty.
    """

    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    complete_since_ns: TimestampNs
    record: "Record | None" = None
    receipt: Receipt | None = None
    made: bytes = b""

    @property
    def used(self) -> bool:
        """Whether a record with this key took effect."""
        return self.sequence != 0

    def __bool__(self) -> bool:
        return self.used
