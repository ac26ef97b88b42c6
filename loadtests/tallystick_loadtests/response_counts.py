"""Counts the responses that a load driver receives.

No Python object is created per record. One driver fills an `Outcome` on one event loop. It tracks
the acknowledged envelopes so that they can be checked on a node's disk afterwards.
"""

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from tallystick_cluster.raw_submission import OUTCOME_BYTES, UNDECIDED
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.ids import EnvelopeId
from tallystick_ledger.limits import (
    ENVELOPE_HEADER_BYTES,
    ENVELOPE_PREFIX_BYTES,
    RECORD_BYTES,
    RESULT_BYTES,
)
from tallystick_proto.transport import wire

_COUNT: Final = HEADER.slice_of("record_count")
_ID: Final = HEADER.slice_of("envelope_id")
_WORDS: Final = OUTCOME_BYTES // 4


@dataclass(slots=True)
class Outcome:
    """The latencies and the counts of accepted and rejected work in one measurement.

    Attributes:
        latencies_ms: Latency of each completed message.
        ok_records: Number of records that succeeded.
        refused_records: Number of rejected records in sequenced envelopes.
        refused_envelopes: Number of envelopes that were not sequenced.
        envelopes: Number of envelopes that were sequenced and acknowledged.
        whole: Indexes of the messages whose envelopes were all acknowledged.
        partly: For each other message, the indexes of its acknowledged envelopes.
        ids: Ids of the acknowledged envelopes that the SDK created.
        elapsed_s: Time from the first message to the last response.
        rows_per_cpu_s: The rows that each kind of batch takes per second of the client's CPU time.
    """

    latencies_ms: list[float] = field(default_factory=list)
    ok_records: int = 0
    refused_records: int = 0
    refused_envelopes: int = 0
    envelopes: int = 0
    whole: list[int] = field(default_factory=list)
    partly: dict[int, list[int]] = field(default_factory=dict)
    ids: list[EnvelopeId] = field(default_factory=list)
    elapsed_s: float = 0.0
    rows_per_cpu_s: dict[str, int] | None = None

    @property
    def refused(self) -> int:
        """The number of rejected records plus the number of rejected envelopes."""
        return self.refused_records + self.refused_envelopes

    def take(self, answer: wire.SubmitResponse, position: int, latency_ms: float) -> bool:
        """Counts a response, or returns False if the message must be resent.

        `position` is the message's index. `latency_ms` counts from when it was sent or was due.
        """
        words = memoryview(answer.outcomes).cast("I")
        # Each outcome starts with two words: the u16 code with a reserved zero, then a record
        # count.
        codes = words[0::_WORDS].tolist()
        if codes[0] in UNDECIDED:
            return False
        self.latencies_ms.append(latency_ms)
        records = sum(words[1::_WORDS].tolist())
        refused = refused_results(answer.results)
        self.ok_records += records - refused
        self.refused_records += refused
        ordered = codes.count(Code.OK) + codes.count(Code.DUPLICATE)
        self.envelopes += ordered
        self.refused_envelopes += len(codes) - ordered
        if ordered == len(codes):
            self.whole.append(position)
        else:
            self.partly[position] = [
                index for index, code in enumerate(codes) if code in (Code.OK, Code.DUPLICATE)
            ]
        return True

    def digests(self, messages: list[bytes]) -> Iterator[bytes]:
        """Yields the header digest of each acknowledged envelope in `messages`."""
        for position in self.whole:
            yield from header_digests(messages[position])
        for position, indices in self.partly.items():
            digests = header_digests(messages[position])
            yield from (digests[index] for index in indices)


def refused_results(results: bytes) -> int:
    """Returns the number of results that are not OK."""
    if results.count(0) == len(results):
        return 0
    zero = bytes(RESULT_BYTES)
    return sum(
        results[at : at + RESULT_BYTES] != zero for at in range(0, len(results), RESULT_BYTES)
    )


def headers(envelopes: bytes) -> Iterator[bytes]:
    """Yields the 192-byte header of each concatenated envelope (format.md section 5)."""
    at = 0
    while at < len(envelopes):
        header = envelopes[at : at + ENVELOPE_HEADER_BYTES]
        yield header
        records = int.from_bytes(header[_COUNT], "little")
        at += ENVELOPE_PREFIX_BYTES + RECORD_BYTES * records


def header_digests(envelopes: bytes) -> list[bytes]:
    """Returns the SHA-256 hash of each envelope's header."""
    return [hashlib.sha256(header).digest() for header in headers(envelopes)]


def envelope_id(header: bytes) -> EnvelopeId:
    return EnvelopeId(header[_ID])
