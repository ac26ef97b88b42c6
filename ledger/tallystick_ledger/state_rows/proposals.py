"""The state rows of rules upgrades and pending operator proposals."""

from dataclasses import dataclass

from tallystick_ledger.encoding.binary_layout import Layout, bytes_at, ids_at, u16_at, u64_at
from tallystick_ledger.ids import PrincipalId, SequenceNumber, TimestampNs
from tallystick_ledger.limits import HASH_BYTES, MAX_OPERATORS
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class RulesRow(Row):
    """The rules version in block headers. Stored only if it is newer than the genesis version.

    Attributes:
        version: The rules version.
        since: The first sequence number of the first block with that version.
    """

    TABLE = Table.RULES
    KEY_FIELDS = 0
    LAYOUT = Layout(16, version=u16_at(0), since=u64_at(8))

    version: int
    since: SequenceNumber


@dataclass(frozen=True, slots=True)
class ChangeOverRow(Row):
    """The point at which rules version 3 took effect in an upgraded ledger.

    Objects that expired earlier are still governed by the older rules.

    Attributes:
        since: The sequence number of the UPGRADE.
        since_ns: The timestamp of the UPGRADE.
    """

    TABLE = Table.CHANGE_OVER
    KEY_FIELDS = 0
    LAYOUT = Layout(16, since=u64_at(0), since_ns=u64_at(8))

    since: SequenceNumber
    since_ns: TimestampNs


@dataclass(frozen=True, slots=True)
class OrderRow(Row):
    """An operator proposal that is waiting for a quorum of signatures.

    Attributes:
        proposed_at: The sequence number of the first operator's record.
        timestamp_ns: The timestamp of that record.
        digest: The hash of the record's head.
        signers: The operators' principals, in the order in which they signed.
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
