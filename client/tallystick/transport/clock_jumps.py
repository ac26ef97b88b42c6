"""Interprets ID_IN_FUTURE from a node that ignores a jump of its clock to the payer's time.

If the node will accept its new time before the envelope expires, the SDK keeps resending it.
Otherwise the envelope fails at once. No node can confirm that rejection, because log time has not
passed the envelope's expiry. So the error is also an `OutcomeUnknown`, and a payment is retryable
only with an idempotency key. A hold pays nothing by itself, so it is also retryable if a second
node reports the jump.
"""

import math
from dataclasses import dataclass, field

from tallystick.errors import NodeClockJumped
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NS_PER_S
from tallystick_ledger.limits import MAX_ID_AHEAD_NS
from tallystick_proto.clock import JUMP_WAIT_NS


@dataclass(slots=True)
class JumpReports:
    """What nodes have said about their clocks, in their responses to one envelope.

    Attributes:
        left_ms: The time left according to the latest ID_IN_FUTURE, or 0 before one.
        ends_in_time: Whether the latest report says that the jump ends before the envelope does.
        outlasting: The addresses of the nodes that will ignore the jump until the envelope expires.
    """

    left_ms: int = 0
    ends_in_time: bool = False
    outlasting: set[str] = field(default_factory=set)

    def add(self, source: str, left_ms: int, valid_for_ns: int) -> None:
        # The payer's clock may be a little ahead of the node's.
        self.ends_in_time = left_ms * 1_000_000 <= valid_for_ns + MAX_ID_AHEAD_NS
        if not self.ends_in_time:
            self.outlasting.add(source)

    @property
    def is_confirmed(self) -> bool:
        return len(self.outlasting - {""}) > 1  # a hint could name the same node twice


def node_clock_jumped(left_ms: int, envelope_id: bytes = b"") -> NodeClockJumped:
    left_s = min(math.ceil(left_ms / 1000), JUMP_WAIT_NS // NS_PER_S)
    error = NodeClockJumped(
        Code.ID_IN_FUTURE,
        envelope_id,
        message="The clock of the ledger's node has jumped ahead, as after a paused machine. The "
        f"node ignores the new time for up to {left_s} more seconds.",
        advice="Retry after that time.",
    )
    error.retry_after_s = left_s
    return error
