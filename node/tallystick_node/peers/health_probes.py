"""What the nodes know of each other's clocks and disks, and what follows from it.

Theory of operation
-------------------
Each node asks the others for their `HealthProbe` about once a second
(consensus/leader_eligibility.py). What a peer's clock said is kept against a clock that nobody
sets, so a node whose own clock jumps knows it at once.

One node can be wrong, or lie, and must not move the others. So nothing here follows from the word
of a single peer while more are there: a majority has to say the same. Where only just a majority is
left, two clocks differ and nobody can say which is right; then the later one counts, but at most
`MAX_UNDECIDED_NS` beyond the own one. That keeps payments going, and a node that lies can gain a
minute and no more.

Times are ns; `monotonic_ns` never goes back.
"""

import struct
from collections.abc import Collection
from dataclasses import astuple, dataclass, field, replace
from typing import Final, Self

from tallystick_ledger import rules
from tallystick_node.limits import (
    CLOCK_BEHIND_NS,
    CLOCK_FAR_NS,
    LISTEN_NS,
    MAX_UNDECIDED_NS,
    SLOW_SYNC_FACTOR,
    SLOW_SYNC_NS,
    VITALS_VALID_NS,
)

_VITALS: Final = struct.Struct("<9Q")
# Of nodes that say nothing of a draft, or of commit indexes.
_FORMER_BYTES: Final = 7 * 8


@dataclass(frozen=True, slots=True)
class HealthProbe:
    """What a node says of itself.

    Attributes:
        clock_ns: its clock.
        log_time_ns: smallest timestamp that a block behind its log may have.
        sync_ns: what its latest syncs of the log took; 0 before the first.
        term: its Raft term.
        last_term, last_index: of the last entry of its log.
        newest_rules: newest version of the rules that it knows.
        rules_draft: 0 unless it knows only a draft of that version.
        durable_commit_index: up to where it would know after a restart that entries are committed,
            and can prove who the nodes are: nodes that are removed stay until then.
        nodes: the state's table of nodes, once they have changed.
    """

    clock_ns: int
    log_time_ns: int
    sync_ns: int
    term: int = 0
    last_term: int = 0
    last_index: int = 0
    newest_rules: int = rules.NEWEST
    rules_draft: int = 0
    durable_commit_index: int = 0
    nodes: bytes = field(default=b"", repr=False, compare=False)

    def know_rules(self, version: int) -> bool:
        """Whether the node knows a version of the rules. A draft decides otherwise."""
        return version < self.newest_rules if self.rules_draft else version <= self.newest_rules

    def encode(self) -> bytes:
        """As it travels; later versions may append to it."""
        return _VITALS.pack(*astuple(self)[:-1]) + self.nodes

    @classmethod
    def decode(cls, content: bytes) -> Self | None:
        """From what a peer sent; None if it cannot be that."""
        if len(content) < _FORMER_BYTES:
            return None
        numbers = _VITALS.unpack_from(content.ljust(_VITALS.size, b"\0"))
        return replace(cls(*numbers), nodes=content[_VITALS.size :])


@dataclass(slots=True)
class Moment:
    """This node's clocks, read together."""

    clock_ns: int
    monotonic_ns: int


@dataclass(frozen=True, slots=True)
class _Reading:
    """`doubt_ns`: how far the peer's clock may have been from what was understood."""

    vitals: HealthProbe
    heard_ns: int
    doubt_ns: int

    def clock_ns(self, monotonic_ns: int) -> int:
        return self.vitals.clock_ns + monotonic_ns - self.heard_ns


class Clocks:
    """The latest vitals of all peers."""

    def __init__(self, majority: int, max_clock_ahead_ns: int) -> None:
        """Make it.

        Args:
            majority: how many nodes decide.
            max_clock_ahead_ns: blocks further ahead of a node's clock are not taken.
        """
        self._majority = majority
        self._voters: Collection[int] | None = None
        self._max_ahead_ns = max_clock_ahead_ns
        self._readings: dict[int, _Reading] = {}
        self._first_heard_ns = 0  # whoever it was

    def change_voters(self, voters: Collection[int], majority: int) -> None:
        """Others decide from now on, so many of them."""
        self._voters, self._majority = voters, majority

    def heard(self, peer: int, vitals: HealthProbe, asked_ns: int, answered_ns: int) -> None:
        """A peer has answered; both times are this node's monotonic clock."""
        self._first_heard_ns = self._first_heard_ns or asked_ns
        half_ns = (answered_ns - asked_ns) // 2
        self._readings[peer] = _Reading(vitals, asked_ns + half_ns, half_ns)

    def heard_ns(self, peer: int) -> int:
        """When a peer last answered, by this node's monotonic clock; 0 for never."""
        reading = self._readings.get(peer)
        return reading.heard_ns if reading else 0

    def taken_until_ns(self, now: Moment) -> int:
        """How late a block may be by the word of the others; 0 if they cannot say.

        A node takes what its clock takes, and what is behind its log already.
        """
        latest = sorted(
            (
                max(each.clock_ns(now.monotonic_ns) + self._max_ahead_ns, each.vitals.log_time_ns)
                for each in self._fresh(now)
            ),
            reverse=True,
        )
        if len(latest) >= self._majority:
            return latest[self._majority - 1]
        if latest and len(latest) == self._majority - 1:
            return min(latest[-1], now.clock_ns + MAX_UNDECIDED_NS)
        return 0

    def off_ns(self, now: Moment, log_time_ns: int) -> int:
        """How far this node's clock is ahead of the others' (behind: negative); 0 if it is right.

        Args:
            now: its clocks.
            log_time_ns: of its own log, 0 for an empty one.
        """
        near_ns = min(CLOCK_BEHIND_NS, CLOCK_FAR_NS, self._max_ahead_ns)
        for each in self._readings.values():
            if abs(now.clock_ns - each.clock_ns(now.monotonic_ns)) > near_ns:
                break
        else:  # as for nearly every block
            return 0
        ahead = [
            (now.clock_ns - each.clock_ns(now.monotonic_ns), each.doubt_ns)
            for each in self._fresh(now)
        ]
        for agreed in (
            [off_ns for off_ns, doubt_ns in ahead if off_ns + doubt_ns < -CLOCK_BEHIND_NS],
            [off_ns for off_ns, doubt_ns in ahead if off_ns - doubt_ns > self._max_ahead_ns],
        ):
            if len(agreed) >= self._majority:
                return min(agreed, key=abs)
        # Too few to outvote it: then the log is a witness, too.
        earliest_ns = log_time_ns - CLOCK_BEHIND_NS
        is_far = log_time_ns and now.clock_ns - log_time_ns > CLOCK_FAR_NS
        if (
            is_far
            and ahead
            and all(
                off_ns > CLOCK_FAR_NS and now.clock_ns - off_ns >= earliest_ns
                for off_ns, _ in ahead
            )
        ):
            return min(off_ns for off_ns, _ in ahead)
        return 0

    def refuse(self, log_time_ns: int, now: Moment) -> bool:
        """Whether too few peers would take the end of this node's log for it to be committed."""
        taking = [
            each
            for each in self._fresh(now)
            if max(each.clock_ns(now.monotonic_ns) + self._max_ahead_ns, each.vitals.log_time_ns)
            >= log_time_ns
        ]
        return len(taking) + 1 < self._majority

    def confirm(self, now: Moment) -> bool:
        """Whether a majority is heard, this node included, and all clocks agree with its own."""
        fresh = self._fresh(now)
        return len(fresh) + 1 >= self._majority and all(
            abs(now.clock_ns - each.clock_ns(now.monotonic_ns)) - each.doubt_ns <= CLOCK_BEHIND_NS
            for each in fresh
        )

    def would_take_id(self, id_time_ns: int, now: Moment, tolerance_ns: int) -> bool:
        """Whether an id is from the future for this node's clock alone.

        Args:
            id_time_ns: when the id was made, by its maker's clock.
            now: this node's clocks.
            tolerance_ns: how far ahead an id may be.
        """
        clocks = [each.clock_ns(now.monotonic_ns) - each.doubt_ns for each in self._fresh(now)]
        # Anybody can write such an id: it counts only if this clock is clearly behind.
        return len(clocks) >= max(1, self._majority - 1) and all(
            clock_ns > now.clock_ns + self._max_ahead_ns and id_time_ns <= clock_ns + tolerance_ns
            for clock_ns in clocks
        )

    def is_slow(self, sync_ns: int, now: Moment) -> bool:
        """Whether the own disk is slow, and a majority without this node would be much faster."""
        if sync_ns < SLOW_SYNC_NS:
            return False
        faster = [
            each
            for each in self._fresh(now)
            if 0 < each.vitals.sync_ns * SLOW_SYNC_FACTOR <= sync_ns
        ]
        return len(faster) >= self._majority

    def all_know_rules(
        self, version: int, peers: Collection[int], lost: Collection[int], now: Moment
    ) -> bool:
        """Whether each of these peers has said lately that it knows a version of the rules.

        One that is lost need not say anything; but if it does, it counts like the others. After a
        start it gets the time to do so.
        """
        fresh = self._fresh(now, peers)
        knowing = [each for each in fresh if each.vitals.know_rules(version)]
        has_listened = now.monotonic_ns - self._first_heard_ns >= LISTEN_NS
        silent = {peer for peer in lost if has_listened and self._readings.get(peer) not in fresh}
        return all(self._readings.get(peer) in knowing for peer in peers if peer not in silent)

    def _fresh(self, now: Moment, peers: Collection[int] | None = None) -> list[_Reading]:
        """What these peers have said lately; without any named, those that vote."""
        wanted = self._voters if peers is None else peers
        return [
            each
            for peer, each in self._readings.items()
            if now.monotonic_ns - each.heard_ns <= VITALS_VALID_NS
            and (wanted is None or peer in wanted)
        ]
