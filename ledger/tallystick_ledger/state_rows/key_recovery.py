"""The state row of a pending key recovery."""

from dataclasses import dataclass

from tallystick_ledger.encoding.binary_layout import Layout, bytes_at, id_at, u64_at
from tallystick_ledger.ids import PrincipalId, PublicKey, SequenceNumber, TimestampNs
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class RecoveryRow(Row):
    """A key recovery that is waiting for its delay to pass.

    Attributes:
        principal: The principal whose OWNER keys will be replaced.
        key: The key that will become the OWNER key.
        recovery_key: The RECOVERY key that started the recovery.
        begun_at: The sequence number of the RECOVER.
        due_ns: The time at which it takes effect and can no longer be vetoed.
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
