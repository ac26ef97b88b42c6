"""Rows of what must not come twice: envelope ids and UNIQUE references, and for how long."""

from dataclasses import dataclass

from tallystick_ledger.encoding.layout import (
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
    """An envelope id that is used up, for as long as it could come again.

    Attributes:
        first_sequence: Sequence number of the envelope's first record.
        principal: The signer's principal.
        envelope_id: The id.
        header_digest: SHA-256 of the header: tells the same envelope from another.
        block_timestamp_ns: When it was ordered.
        record_count: Records of the envelope.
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
    """A UNIQUE reference that was used.

    Attributes:
        sequence_number: Of the record that used it.
        principal: The signer's principal.
        group: References are unique per principal and group.
        reference: The number, not 0.
        timestamp_ns: Of the record.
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
    """How long references are remembered, after operators have changed it.

    Attributes:
        window_ns: How long references are remembered.
        former_ns: The former, longer time: references promised it are remembered that long.
        former_until_ns: The log time until which the former time applies.
        cap: How many of each principal.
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
        """Returns how long references are remembered at a moment."""
        return self.former_ns if now_ns <= self.former_until_ns else self.window_ns
