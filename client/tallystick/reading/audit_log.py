"""The trail: reads with AUDIT keys, and envelopes of operators."""

from dataclasses import dataclass

from tallystick.reading.reads import EnvelopeInfo, decode_envelope
from tallystick_ledger.ids import PublicKey, SequenceNumber, TimestampNs
from tallystick_ledger.limits import ID_BYTES
from tallystick_proto.v1 import ledger_pb2


@dataclass(frozen=True, slots=True)
class AuditRead:
    """One call with an AUDIT key.

    Attributes:
        number: Its place in the node's trail.
        timestamp_ns: When, by the node's clock.
        key: Whose.
        method: Name of the RPC, such as GetAccounts.
        asked: The request in words.
        concerned: Ids of what was asked for, of the accounts that it concerns, and their owners.
        concerns_more: Whether the node noted only some of these.
        answered: Whether the key got what it asked for.
    """

    number: int
    timestamp_ns: TimestampNs
    key: PublicKey
    method: str
    asked: str
    concerned: tuple[bytes, ...]
    concerns_more: bool
    answered: bool


@dataclass(frozen=True, slots=True)
class ReadsPage:
    """A part of one node's trail.

    Attributes:
        reads: In the order that was asked for; fewer than asked for where no more follow.
        complete_since_ns: Older reads may be missing.
        raft_id: Which node it is.
    """

    reads: tuple[AuditRead, ...]
    complete_since_ns: TimestampNs
    raft_id: int


@dataclass(frozen=True, slots=True)
class OperatorAct:
    """An envelope that an operator signed, or an AUDIT key of one.

    Attributes:
        operator: The operator's place in the genesis, from 1; 0 for one that joined later.
        sequence: Sequence number of its first record.
        timestamp_ns: Timestamp of its first record; each record behind it is 1 ns later.
        info: The envelope and what became of it.
    """

    operator: int
    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    info: EnvelopeInfo


def decode_act(act: ledger_pb2.OperatorAct) -> OperatorAct:
    """Reads one act.

    Raises:
        ProtocolError: Its envelope is unusable.
    """
    found = act.envelope
    return OperatorAct(
        act.operator,
        SequenceNumber(found.first_sequence),
        TimestampNs(found.timestamp_ns),
        decode_envelope(found),
    )


def decode_reads(answer: ledger_pb2.ListReadsResponse) -> ReadsPage:
    """Reads a node's answer."""
    reads = (
        AuditRead(
            read.number,
            TimestampNs(read.timestamp_ns),
            PublicKey(read.key),
            read.method,
            read.asked,
            tuple(
                read.concerned[start : start + ID_BYTES]
                for start in range(0, len(read.concerned), ID_BYTES)
            ),
            read.concerns_more,
            read.answered,
        )
        for read in answer.reads
    )
    return ReadsPage(tuple(reads), TimestampNs(answer.complete_since_ns), answer.raft_id)
