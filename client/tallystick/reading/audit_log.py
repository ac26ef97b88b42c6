"""Entries of the audit log: auditors' reads and operators' actions."""

from dataclasses import dataclass

from tallystick.reading.envelope_lookup import EnvelopeInfo, decode_envelope
from tallystick_ledger.ids import PublicKey, SequenceNumber, TimestampNs
from tallystick_ledger.limits import ID_BYTES
from tallystick_proto.v1 import ledger_pb2


@dataclass(frozen=True, slots=True)
class AuditRead:
    """One read request that an AUDIT key made to a node.

    Attributes:
        number: The entry's position in the node's audit log.
        timestamp_ns: The time of the request, by the node's clock.
        key: The AUDIT key that made the request.
        method: The RPC's name, such as GetAccounts.
        asked: A text summary of the request.
        concerned: The IDs of the requested objects, the related accounts, and their owners.
        concerns_more: Whether `concerned` was truncated.
        answered: Whether the request succeeded.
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
    """A page of one node's audit log.

    Attributes:
        reads: The entries, in the requested order. A short page is the last one.
        complete_since_ns: The time before which entries may be missing.
        raft_id: The node's Raft ID.
    """

    reads: tuple[AuditRead, ...]
    complete_since_ns: TimestampNs
    raft_id: int


@dataclass(frozen=True, slots=True)
class OperatorAct:
    """An envelope signed by an operator, or by an operator's AUDIT key.

    Attributes:
        operator: The operator's position in the genesis, from 1, or 0 if added later.
        sequence: The sequence number of the first record.
        timestamp_ns: The timestamp of the first record. Each following record is 1 ns later.
        info: The envelope and its outcome.
    """

    operator: int
    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    info: EnvelopeInfo


def decode_act(act: ledger_pb2.OperatorAct) -> OperatorAct:
    """Decodes the protobuf message for an envelope that an operator signed.

    Raises:
        ProtocolError: The envelope is malformed.
    """
    found = act.envelope
    return OperatorAct(
        act.operator,
        SequenceNumber(found.first_sequence),
        TimestampNs(found.timestamp_ns),
        decode_envelope(found),
    )


def decode_reads(answer: ledger_pb2.ListReadsResponse) -> ReadsPage:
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
