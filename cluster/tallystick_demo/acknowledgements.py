"""Records the acknowledgements that clients receive and detects contradictions.

The log stores the first acknowledgement of each envelope, independently of the nodes, and compares
later ones with it. It also checks real-time order: an envelope sent after another was acknowledged
must have a higher sequence number.

Not thread-safe: use it from one event loop.
"""

import asyncio
import hashlib
import heapq
from collections import Counter
from dataclasses import dataclass

from tallystick_ledger.codes import Code
from tallystick_ledger.limits import ENVELOPE_HEADER_BYTES


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """The outcome of one envelope, as reported to a client or found in a node's log.

    The timestamp is the first record's. `results` has 16 bytes per record, or none if all are OK.
    """

    first_sequence: int
    timestamp_ns: int
    results: bytes


def header_digest(envelope: bytes | memoryview) -> bytes:
    """Returns the SHA-256 hash of the envelope's header, which identifies it."""
    return hashlib.sha256(envelope[:ENVELOPE_HEADER_BYTES]).digest()


class AcknowledgementLog:
    """Collects the acknowledgements of all clients and checks their consistency.

    `told` has each envelope's first acknowledgement, by header digest, and `repeats` counts later
    ones. `refused` counts envelopes rejected before sequencing, by code.
    """

    def __init__(self) -> None:
        self.told: dict[bytes, Acknowledgement] = {}
        self.repeats = 0
        self.refused: Counter[str] = Counter()
        self.contradictions: list[str] = []
        self._newest = 0
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []
        self._number = 0

    @property
    def count(self) -> int:
        return len(self.told)

    @property
    def newest(self) -> int:
        """The highest `first_sequence` of any acknowledged envelope. Read this property before
        sending an envelope.
        """
        return self._newest

    def record(self, envelope: bytes, told: Acknowledgement, sent_after: int) -> None:
        """Records an acknowledgement and checks it against earlier ones.

        `sent_after` is the value of `newest` before the envelope was first sent.
        """
        digest = header_digest(envelope)
        before = self.told.get(digest)
        if before is not None:
            self.repeats += 1
            if before != told:
                self._report_conflict(digest, f"acknowledged as {before}, then as {told}")
            return
        self.told[digest] = told
        if told.first_sequence <= sent_after:
            self._report_conflict(
                digest,
                f"sent after sequence number {sent_after} was acknowledged, but sequenced "
                f"earlier: {told}",
            )
        self._newest = max(self._newest, told.first_sequence)
        while self._waiting and self._waiting[0][0] <= len(self.told):
            future = heapq.heappop(self._waiting)[2]
            if not future.done():
                future.set_result(None)

    def record_rejection(self, envelope: bytes, code: Code) -> None:
        """Records an envelope's permanent rejection, and reports a contradiction if the envelope
        was also acknowledged.
        """
        self.refused[code.name] += 1
        digest = header_digest(envelope)
        if digest in self.told:
            self._report_conflict(
                digest, f"acknowledged as {self.told[digest]}, then rejected with {code.name}"
            )

    async def wait_for_total(self, count: int) -> None:
        if len(self.told) >= count:
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._number += 1
        heapq.heappush(self._waiting, (count, self._number, future))
        await future

    async def more(self, count: int) -> None:
        await self.wait_for_total(len(self.told) + count)

    def _report_conflict(self, digest: bytes, what: str) -> None:
        self.contradictions.append(f"envelope {digest.hex()[:16]}: {what}")
