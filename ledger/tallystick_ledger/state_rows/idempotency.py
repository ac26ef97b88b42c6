"""The state rows that deduplicate envelopes and idempotency keys."""

from dataclasses import dataclass

from tallystick_ledger.encoding.binary_layout import (
    Layout,
    bytes_at,
    id_at,
    u16_at,
    u32_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import EnvelopeId, PrincipalId, SequenceNumber, TimestampNs
from tallystick_ledger.records.kinds import Group
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class LiveIdRow(Row):
    """A used envelope id, retained for as long as the envelope could be resent.

    Attributes:
        first_sequence: The sequence number of the envelope's first record.
        principal: The signer's principal.
        envelope_id: The envelope's id.
        header_digest: SHA-256 of the header, which distinguishes a duplicate from a conflict.
        block_timestamp_ns: The timestamp of the envelope's block.
        record_count: The number of records in the envelope.
    """

    TABLE = Table.LIVE_ID
    LAYOUT = Layout(
        88,
        first_sequence=u64_at(0),
        principal=id_at(8),
        envelope_id=id_at(24),
        header_digest=bytes_at(40, 32),
        block_timestamp_ns=u64_at(72),
        record_count=u32_at(80),
    )

    first_sequence: SequenceNumber
    principal: PrincipalId
    envelope_id: EnvelopeId
    header_digest: bytes
    block_timestamp_ns: TimestampNs
    record_count: int


@dataclass(frozen=True, slots=True)
class ReferenceRow(Row):
    """A used idempotency key (UNIQUE reference), retained to detect duplicates.

    Attributes:
        sequence_number: The sequence number of the record that used the key.
        principal: The signer's principal.
        group: The record's group. Keys are unique per principal and group.
        reference: The key itself; not 0.
        timestamp_ns: The record's timestamp.
    """

    TABLE = Table.REFERENCE
    LAYOUT = Layout(
        56,
        sequence_number=u64_at(0),
        principal=id_at(8),
        group=u16_at(24, Group),
        reference=u128_at(32),
        timestamp_ns=u64_at(48),
    )

    sequence_number: SequenceNumber
    principal: PrincipalId
    group: Group
    reference: int
    timestamp_ns: TimestampNs


@dataclass(frozen=True, slots=True)
class ReferenceWindowRow(Row):
    """The retention period and quota of idempotency keys, as set by the operators.

    Attributes:
        window_ns: The retention period of idempotency keys.
        former_ns: The previous, longer retention period, which existing keys keep.
        former_until_ns: The log time until which `former_ns` applies.
        cap: The maximum number of retained keys per principal.
    """

    TABLE = Table.REFERENCE_WINDOW
    KEY_FIELDS = 0
    LAYOUT = Layout(
        32,
        window_ns=u64_at(0),
        former_ns=u64_at(8),
        former_until_ns=u64_at(16),
        cap=u32_at(24),
    )

    window_ns: int
    former_ns: int
    former_until_ns: TimestampNs
    cap: int

    def at(self, now_ns: int) -> int:
        """Returns the retention period that applies at `now_ns`."""
        return self.former_ns if now_ns <= self.former_until_ns else self.window_ns
