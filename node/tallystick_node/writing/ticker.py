"""Log time must go on while nobody submits: the leader's TICK envelopes.

A tick is needed when wall time has passed something that log time has not: the `valid_until` of an
id that was proposed here (until then a client cannot be told "never accepted") or of an envelope
that came too late (until then its client is told to come back), the expiry of an open hold (its
funds are freed by the next block), the moment at which a recovery replaces a principal's OWNER keys
(until then a node does not know the new one), or a decision to let the ledger go on without these
nodes (until then they take themselves for old ones after a restart, see peers/restore_epochs.py). A
new leader does not know what its predecessors admitted and assumes the longest life that an
envelope can have. There are no other ticks: an idle ledger with nothing undecided grows by nothing.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from tallystick_core import Kernel

from tallystick_ledger.encoding.envelope import seal
from tallystick_ledger.ids import EnvelopeId, LedgerId, TimestampNs, new_envelope_id
from tallystick_ledger.limits import MAX_ID_AHEAD_NS, NONCE_BYTES
from tallystick_ledger.records import Members, Tick
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.limits import TICK_CHECK_S, TICK_LIFETIME_NS
from tallystick_node.writing.pipeline import Pipeline

RANDOM_ID_BYTES = 10


@dataclass(kw_only=True)
class Ticker:
    """Submits a TICK, through the same pipeline as everybody's envelopes, when one is needed."""

    pipeline: Pipeline
    kernel: Kernel
    ledger_id: LedgerId
    signing_key: SigningKey
    max_lifetime_ns: int
    clock_ns: Callable[[], int]
    entropy: Callable[[int], bytes]
    undecided_until_ns: Callable[[], int]
    _leading: bool = field(default=False, init=False)
    _inherited_until_ns: int = field(default=0, init=False)

    def leadership_changed(self, *, leading: bool) -> None:
        """Starts or stops ticking."""
        self._leading = leading
        # Also with no live id in the state: what was lost with a predecessor left none.
        if leading:
            self._inherited_until_ns = self.clock_ns() + self.max_lifetime_ns + MAX_ID_AHEAD_NS

    async def run(self) -> None:
        """Looks about once a second whether a tick is due."""
        while True:
            await asyncio.sleep(TICK_CHECK_S)
            if self._leading and self.pipeline.idle and self.due(self.clock_ns()):
                await self.pipeline.submit(self.envelope(self.clock_ns()))

    def due(self, now_ns: int) -> bool:
        """Whether wall time has passed something that log time has not."""
        status = self.kernel.status()
        log_time_ns = status.min_next_timestamp_ns
        undecided_ns = max(self.pipeline.latest_valid_until_ns, self._inherited_until_ns)
        asked_ns = self.undecided_until_ns()  # 0: nobody did
        if log_time_ns <= undecided_ns < now_ns or (
            0 < asked_ns < now_ns and log_time_ns <= asked_ns
        ):
            return True
        return 0 < status.next_expiry_ns <= now_ns

    def envelope(self, now_ns: int, record: Tick | Members | None = None) -> bytes:
        """A signed envelope with one record; a TICK unless it is another."""
        envelope_id: EnvelopeId = new_envelope_id(
            now_ns // 1_000_000, self.entropy(RANDOM_ID_BYTES)
        )
        return seal(
            self.signing_key,
            ledger_id=self.ledger_id,
            envelope_id=envelope_id,
            valid_until_ns=TimestampNs(now_ns + min(self.max_lifetime_ns, TICK_LIFETIME_NS) // 2),
            records=(record or Tick()).encode(self.entropy(NONCE_BYTES)),
        )
