"""Records the acknowledgements that clients receive and detects contradictions.

The log stores the first acknowledgement of each envelope, independently of the nodes, and compares
later ones with it. It also checks real-time order: an envelope sent after another was acknowledged
must have a higher sequence number.

Not thread-safe: use it from one event loop.
"""

import asyncio
import heapq
from collections import Counter

from tallystick_demo.log_replay import Acknowledgement, NodeReplay, header_digest
from tallystick_ledger.codes import Code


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


def compare(
    holdings: list[NodeReplay], witness: AcknowledgementLog, told_digest: bytes | None = None
) -> list[str]:
    """Returns all inconsistencies among the nodes and the clients' acknowledgements.

    `told_digest` is the final state digest that the running nodes reported, if known.
    """
    faults: list[str] = []
    first = holdings[0]
    for holding in holdings:
        name = f"node {holding.raft_id}"
        for digest, told in witness.told.items():
            found = holding.executed.get(digest, [])
            if found != [told]:
                faults.append(
                    f"{name}: envelope {digest.hex()[:16]} acknowledged as {told}, stored as "
                    f"{found}"
                )
        faults += [
            f"{name}: envelope {digest.hex()[:16]} executed {len(times)} times"
            for digest, times in holding.executed.items()
            if len(times) != 1
        ]
        faults += [f"{name}: {violation}" for violation in holding.violations]
        if holding.entries != first.entries:
            faults.append(f"{name}: its log differs from that of node {first.raft_id}")
        if holding.state_digest != (told_digest or first.state_digest):
            faults.append(f"{name}: the replay produced a different state digest")
    return faults
