"""Decides how long an upstream's next test must wait. No I/O.

The pause doubles for each cause separately, so one customer's bad requests do not delay the test
for an outage. A leaky bucket bounds the billed calls over all causes, and half of it is reserved
for new causes.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import NamedTuple, Self

from tallystick_gateway import limits
from tallystick_gateway.problems.server_faults import ServerFault, VendorLimit
from tallystick_gateway.routing.tally import Failure
from tallystick_proto.backoff import Backoff


class Evidence(Enum):
    """What has shown a fault. Stronger evidence of the same fault is a new cause."""

    MODEL_LIST = auto()
    ONE_CALL = auto()
    STREAK = auto()
    SEVERAL_CUSTOMERS = auto()
    STREAK_OF_SEVERAL = auto()
    LISTED_CAP = auto()  # a cap is refused again, which can hide an outage
    SERVED_CAP = auto()  # while a cap is listed, a lower one is no longer served
    TEST = auto()


class Cause(NamedTuple):
    """Why a test is wanted."""

    fault: ServerFault
    evidence: Evidence
    how: Failure | None = None  # a slow server has many silent calls, but only a hang times out
    limit: VendorLimit = VendorLimit.UNKNOWN  # an empty account no longer asks for a lower cap


class _Pause(NamedTuple):
    length_s: float
    ends_at: float


@dataclass(frozen=True, slots=True)
class Pacing:
    """The limits on one upstream's tests. Times are monotonic, and start at 0 or later.

    Attributes:
        pauses: The latest pause of each cause.
        retry_at: The end of the `Retry-After` in the response to a test call.
        empty_at: When the bucket of billed calls will have drained.
    """

    pauses: Mapping[Cause, _Pause] = field(default_factory=dict)
    retry_at: float = 0.0
    empty_at: float = 0.0

    def allows_at(self, cause: Cause, now: float) -> float:
        """Returns the earliest time for a test, which may be in the past."""
        burst_s = limits.BILLED_TEST_BURST * limits.BILLED_TEST_EVERY_S
        if pause := self._pause(cause, now):
            return max(self.retry_at, self.empty_at - burst_s / 2, pause.ends_at)
        return max(self.retry_at, self.empty_at - burst_s)

    def doubled(self, cause: Cause, now: float, longest_s: float) -> Self:
        """Starts a cause's next pause."""
        last = self._pause(cause, now)
        backoff = Backoff(limits.TEST_PAUSE_S, longest_s, bound_s=last.length_s if last else 0.0)
        length_s = backoff.next_delay_s()
        return replace(self, pauses={**self.pauses, cause: _Pause(length_s, now + length_s)})

    def after_call(self, now: float, retry_after_s: float, *, is_billed: bool) -> Self:
        empty_at = max(self.empty_at, now) + (limits.BILLED_TEST_EVERY_S if is_billed else 0)
        return replace(self, retry_at=now + retry_after_s, empty_at=empty_at)

    def after_cure(self) -> Self:
        """The next outage is found as quickly as the first, as far as the bucket allows."""
        return replace(self, pauses={}, retry_at=0.0)

    def _pause(self, cause: Cause, now: float) -> _Pause | None:
        """A cause that has been absent for long is new again."""
        pause = self.pauses.get(cause)
        return pause if pause and now < pause.ends_at + limits.MAX_TEST_PAUSE_S else None
