"""Decides when the leader transfers leadership to the node that the operators prefer.

Each voter reports its `preferred_leader` setting in its health probes. Two rules keep leadership
from oscillating:

1. A node is preferred only if a majority of the voters name it. Two majorities overlap, so settings
   that disagree select one node or none.
2. Each time that the preferred node loses or fails to take leadership again, it must stay fit for
   twice as long before the next transfer. Every node counts these attempts, since any of them may
   lead next. The count survives a change of the preferred node, so a voter that reports different
   settings to different peers gains nothing.

The transfer itself is Raft's (Raft thesis, section 3.10), so safety depends on neither rule.
"""

from collections import Counter
from collections.abc import Mapping

from tallystick_node.limits import PREFERRED_FIRST_WAIT_S, PREFERRED_LONGEST_WAIT_S
from tallystick_node.peers.health_probes import LeaderPreference


class PreferredLeader:
    """Tracks which node is preferred, and whether it has been fit for long enough."""

    def __init__(self) -> None:
        self._preferred = 0
        self._fit_since_s: float | None = None
        self._leads_since_s: float | None = None
        self._counted_term = 0
        self._wait_s = 0.0

    def observe(self, reports: Mapping[int, LeaderPreference], majority: int, now_s: float) -> None:
        """Takes the reports of the voters that responded in this round of probes, by Raft id."""
        votes = Counter(each.preferred for each in reports.values())
        preferred = next((each for each in reports if votes[each] >= majority), 0)
        if not preferred or not reports[preferred].is_fit:
            self._fit_since_s = None
        elif preferred != self._preferred or self._fit_since_s is None:
            self._fit_since_s = now_s
        self._preferred = preferred or self._preferred

    def observe_leader(self, leader: int, term: int, now_s: float) -> None:
        """Counts each term of the preferred node, and forgets its failures after a long term."""
        if not leader or leader != self._preferred:
            self._leads_since_s = None
            return
        if term > self._counted_term:
            self.count_attempt(term)
        self._fit_since_s = None  # the wait starts when it loses leadership
        if self._leads_since_s is None:
            self._leads_since_s = now_s
        elif now_s - self._leads_since_s >= PREFERRED_LONGEST_WAIT_S:
            self._wait_s = 0.0

    def count_attempt(self, term: int) -> None:
        """Records that the preferred node leads in `term`, or was asked to."""
        if self._counted_term:  # the first restart costs no wait
            self._wait_s = min(2 * self._wait_s or PREFERRED_FIRST_WAIT_S, PREFERRED_LONGEST_WAIT_S)
        self._counted_term = term
        self._fit_since_s = None

    def successor(self, now_s: float) -> int:
        """Returns the preferred node if it has been fit for long enough, or else 0."""
        has_waited = self._fit_since_s is not None and now_s - self._fit_since_s >= self._wait_s
        return self._preferred if has_waited else 0
