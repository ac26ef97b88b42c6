"""Rows of what operators decide together: the rules in force, and orders that wait for more."""

from dataclasses import dataclass

from tallystick_ledger.encoding.layout import Layout, bytes_at, ids_at, u16_at, u64_at
from tallystick_ledger.ids import PrincipalId, SequenceNumber, TimestampNs
from tallystick_ledger.limits import HASH_BYTES, MAX_OPERATORS
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class RulesRow(Row):
    """The rules version that blocks name after an upgrade; there is no row before the first.

    Attributes:
        version: Of the rules.
        since: First sequence number of the first block that named it.
    """

    TABLE = Table.RULES
    KEY_FIELDS = 0
    LAYOUT = Layout(16, version=u16_at(0), since=u64_at(8))

    version: int
    since: SequenceNumber


@dataclass(frozen=True, slots=True)
class ChangeOverRow(Row):
    """When the ledger changed over to version 3 of the rules; there is no row if it began with it.

    What ended before that stays as it was by the older rules.

    Attributes:
        since: Sequence number of the UPGRADE.
        since_ns: Timestamp of the same record.
    """

    TABLE = Table.CHANGE_OVER
    KEY_FIELDS = 0
    LAYOUT = Layout(16, since=u64_at(0), since_ns=u64_at(8))

    since: SequenceNumber
    since_ns: TimestampNs


@dataclass(frozen=True, slots=True)
class OrderRow(Row):
    """A record that some operators have signed, and that waits for more of them.

    Attributes:
        proposed_at: Sequence number of the first of these records.
        timestamp_ns: Of the same record.
        digest: Hash of its head.
        signers: Principals of the operators, in the order in which they signed.
    """

    TABLE = Table.ORDER
    LAYOUT = Layout(
        304,
        proposed_at=u64_at(0),
        timestamp_ns=u64_at(8),
        digest=bytes_at(16, HASH_BYTES),
        signers=ids_at(48, MAX_OPERATORS),
    )

    proposed_at: SequenceNumber
    timestamp_ns: TimestampNs
    digest: bytes
    signers: tuple[PrincipalId, ...]
