"""Rows of recoveries that are pending: which key is to become OWNER, and when."""

from dataclasses import dataclass

from tallystick_ledger.encoding.layout import Layout, bytes_at, id_at, u64_at
from tallystick_ledger.ids import PrincipalId, PublicKey, SequenceNumber, TimestampNs
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class RecoveryRow(Row):
    """A recovery that waits for its time, or for a veto.

    Attributes:
        principal: The principal whose OWNER keys are to be replaced.
        key: The key that is to become OWNER.
        recovery_key: The RECOVERY key that began it.
        begun_at: Sequence number of its RECOVER.
        due_ns: When it takes effect; until before that it can be vetoed.
    """

    TABLE = Table.RECOVERY
    LAYOUT = Layout(
        96,
        principal=id_at(0),
        key=bytes_at(16, 32),
        recovery_key=bytes_at(48, 32),
        begun_at=u64_at(80),
        due_ns=u64_at(88),
    )

    principal: PrincipalId
    key: PublicKey
    recovery_key: PublicKey
    begun_at: SequenceNumber
    due_ns: TimestampNs
