"""Health probes, with which nodes compare their clocks, disks and logs.

Each node requests a `HealthProbe` from its peers about once per second
(consensus/leader_eligibility.py). A peer's clock reading is stored relative to the monotonic clock,
so a jump in the local wall clock is detected immediately.

One faulty or lying node must not influence the others. No decision therefore rests on a single peer
while more are available: a majority must agree. If only a bare majority is left and two clocks
disagree, neither can be proved right. The later one is then used, up to `MAX_UNDECIDED_NS` ahead of
the local clock. Payments continue, and a lying node gains at most a minute.

All times are in nanoseconds.
"""

import struct
from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field, fields, replace
from typing import Final, Self

from tallystick_ledger import rules
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.records import NodeRole
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.limits import (
    CLOCK_BEHIND_NS,
    CLOCK_FAR_NS,
    LISTEN_NS,
    MAX_UNDECIDED_NS,
    ROUND_TRIPS_REMEMBERED,
    SLOW_SYNC_FACTOR,
    SLOW_SYNC_NS,
    STALLED_SYNC_NS,
    VITALS_VALID_NS,
)

_VITALS: Final = struct.Struct("<9Q")
_PREFERENCE: Final = struct.Struct("<H?QHIB??")


@dataclass(frozen=True, slots=True)
class LeaderPreference:
    """What a node reports for the choice of a leader (consensus/preferred_leader.py).

    Attributes:
        preferred: The Raft id in its `preferred_leader` setting, or 0.
        is_fit: Whether its clock, disk and log allow it to lead.
        applied_index: The index of its last applied entry.
        reached_voters: The number of other voters that respond to it.
        recovery_number: The number of the latest node recovery that it has accepted, or 0.
        short_log_stage: Its `ShortLogStage` (short_logs.py).
        has_signed: Whether it has ever signed an epoch, or started from one (peer_storage.py).
        is_disk_full: Whether it would reject payments as leader, for lack of space.
    """

    preferred: int = 0
    is_fit: bool = False
    applied_index: int = 0
    reached_voters: int = 0
    recovery_number: int = 0
    short_log_stage: int = 0
    has_signed: bool = False
    is_disk_full: bool = False

    def encode(self) -> bytes:
        return _PREFERENCE.pack(*_field_values(self))


@dataclass(frozen=True, slots=True)
class HealthProbe:
    """A node's response to a health probe.

    Attributes:
        clock_ns: The node's wall-clock time.
        log_time_ns: The earliest timestamp that the next block in its log may have.
        sync_ns: The duration of its recent log fsyncs, or 0 if there were none.
        term: Its Raft term.
        last_term, last_index: The term and index of its last log entry.
        newest_rules: The newest rules version that it supports.
        rules_draft: Nonzero if it supports only a draft of that version.
        durable_commit_index: Its persisted commit index, capped at the point up to which it can
            prove the membership. A removed node stays up until this covers its removal.
        nodes: Its node table, if that has changed since the genesis.
        preference: Its report for the choice of a leader.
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
    preference: LeaderPreference = field(default_factory=LeaderPreference)

    def nodes_with_roles(self, *roles: NodeRole) -> frozenset[int]:
        """Returns the Raft ids that have one of `roles` according to `nodes`."""
        try:
            rows = [NodeRow.decode(row) for row in NodeRow.split(self.nodes)]
        except (LedgerError, ValueError):
            return frozenset()
        return frozenset(row.raft_id for row in rows if row.role in roles)

    def supports_rules(self, version: int) -> bool:
        """Returns whether the node supports rules `version`, and not just a draft of it."""
        return version < self.newest_rules if self.rules_draft else version <= self.newest_rules

    def encode(self) -> bytes:
        return _VITALS.pack(*_field_values(self)[:-2]) + self.nodes + self.preference.encode()

    @classmethod
    def decode(cls, content: bytes) -> Self | None:
        """Parses a response. Returns None if it is too short.

        `preference` follows the last whole row of the node table. A later release may append fields
        to it, as long as it stays shorter than a row. Fields that it lacks are zero, which is how
        short_logs.py recognizes a node that it must keep out.
        """
        if len(content) < _VITALS.size:
            return None
        rest = content[_VITALS.size :]
        table_bytes = len(rest) - len(rest) % NodeRow.LAYOUT.size
        padded = rest[table_bytes:].ljust(_PREFERENCE.size, b"\0")
        preference = LeaderPreference(*_PREFERENCE.unpack_from(padded))
        numbers = _VITALS.unpack_from(content)
        return replace(cls(*numbers), nodes=rest[:table_bytes], preference=preference)


def _field_values(report: HealthProbe | LeaderPreference) -> list[object]:
    """Like `astuple`, whose deep copies were a sixth of an idle node's calls."""
    return [getattr(report, each.name) for each in fields(report)]


@dataclass(slots=True)
class ClockReading:
    """Simultaneous readings of the wall clock and the monotonic clock."""

    clock_ns: int
    monotonic_ns: int


@dataclass(frozen=True, slots=True)
class _ProbeSample:
    """A peer's latest probe response. `doubt_ns` is the uncertainty of the peer's clock reading."""

    vitals: HealthProbe
    response_ns: int
    doubt_ns: int

    def clock_ns(self, monotonic_ns: int) -> int:
        return self.vitals.clock_ns + monotonic_ns - self.response_ns


class PeerHealth:
    """Compares this node's clock and disk with its peers' latest probe responses."""

    def __init__(self, majority: int, max_clock_ahead_ns: int) -> None:
        self._majority = majority
        self._voters: Collection[int] | None = None
        self._max_ahead_ns = max_clock_ahead_ns
        self._readings: dict[int, _ProbeSample] = {}
        self._round_trips_ns: dict[int, deque[int]] = {}
        self._first_response_ns = 0  # the first response from any peer

    def change_voters(self, voters: Collection[int], majority: int) -> None:
        self._voters, self._majority = voters, majority

    def record_response(
        self, peer: int, vitals: HealthProbe, asked_ns: int, answered_ns: int
    ) -> None:
        """Records a probe response, given the monotonic times of request and response."""
        self._first_response_ns = self._first_response_ns or asked_ns
        half_ns = (answered_ns - asked_ns) // 2
        self._readings[peer] = _ProbeSample(vitals, asked_ns + half_ns, half_ns)
        recent_ns = self._round_trips_ns.setdefault(peer, deque(maxlen=ROUND_TRIPS_REMEMBERED))
        recent_ns.append(answered_ns - asked_ns)

    def round_trips_ns(self, peers: Collection[int], now: ClockReading) -> dict[int, int]:
        """Returns the round trip to each of `peers` that has responded recently."""
        responsive = (peer for peer in peers if self._recent_samples(now, (peer,)))
        return {peer: min(self._round_trips_ns[peer]) for peer in responsive}

    def last_response_ns(self, peer: int) -> int:
        """Returns the monotonic time of the last response from `peer`, or 0."""
        reading = self._readings.get(peer)
        return reading.response_ns if reading else 0

    def max_accepted_time_ns(self, now: ClockReading) -> int:
        """Returns the latest block timestamp that most other nodes would accept, or 0.

        A node accepts a timestamp that either its clock or its own log time allows.
        """
        latest = sorted(
            (
                max(each.clock_ns(now.monotonic_ns) + self._max_ahead_ns, each.vitals.log_time_ns)
                for each in self._recent_samples(now)
            ),
            reverse=True,
        )
        if len(latest) >= self._majority:
            return latest[self._majority - 1]
        if latest and len(latest) == self._majority - 1:
            return min(latest[-1], now.clock_ns + MAX_UNDECIDED_NS)
        return 0

    def clock_skew_ns(self, now: ClockReading, log_time_ns: int) -> int:
        """Returns how far this node's clock is ahead of (+) or behind (-) its peers' clocks, or 0
        if it seems right.

        `log_time_ns` is the local log time, or 0 for an empty log.
        """
        near_ns = min(CLOCK_BEHIND_NS, CLOCK_FAR_NS, self._max_ahead_ns)
        for each in self._readings.values():
            if abs(now.clock_ns - each.clock_ns(now.monotonic_ns)) > near_ns:
                break
        else:  # the common case: all clocks agree
            return 0
        ahead = [
            (now.clock_ns - each.clock_ns(now.monotonic_ns), each.doubt_ns)
            for each in self._recent_samples(now)
        ]
        for agreed in (
            [off_ns for off_ns, doubt_ns in ahead if off_ns + doubt_ns < -CLOCK_BEHIND_NS],
            [off_ns for off_ns, doubt_ns in ahead if off_ns - doubt_ns > self._max_ahead_ns],
        ):
            if len(agreed) >= self._majority:
                return min(agreed, key=abs)
        # Too few peers to outvote this clock, so log time serves as another witness.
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

    def would_reject_time(self, log_time_ns: int, now: ClockReading) -> bool:
        """Returns whether a block with timestamp `log_time_ns` could not commit, because too few
        peers would accept it.
        """
        taking = [
            each
            for each in self._recent_samples(now)
            if max(each.clock_ns(now.monotonic_ns) + self._max_ahead_ns, each.vitals.log_time_ns)
            >= log_time_ns
        ]
        return len(taking) + 1 < self._majority

    def majority_agrees(self, now: ClockReading) -> bool:
        """Returns whether a majority is responding and all responses agree with this clock."""
        fresh = self._recent_samples(now)
        return len(fresh) + 1 >= self._majority and all(
            abs(now.clock_ns - each.clock_ns(now.monotonic_ns)) - each.doubt_ns <= CLOCK_BEHIND_NS
            for each in fresh
        )

    def would_accept_id(self, id_time_ns: int, now: ClockReading, tolerance_ns: int) -> bool:
        """Returns whether the timestamp in a client's id is acceptable to the peers, while this
        node's clock is clearly behind theirs.

        `id_time_ns` is by the client's clock, and may be up to `tolerance_ns` ahead.
        """
        clocks = [
            each.clock_ns(now.monotonic_ns) - each.doubt_ns for each in self._recent_samples(now)
        ]
        # Anyone can create such an id, so require that this clock is clearly behind.
        return len(clocks) >= max(1, self._majority - 1) and all(
            clock_ns > now.clock_ns + self._max_ahead_ns and id_time_ns <= clock_ns + tolerance_ns
            for clock_ns in clocks
        )

    def is_disk_slow(self, sync_ns: int, now: ClockReading, pending_ns: int = 0) -> bool:
        """Returns whether this node's fsyncs are slow, and much slower than a majority's.

        `pending_ns` is the age of the fsync in progress. It is compared only with responses from
        the second half of that time, because the same cause may have stalled the peers.
        """
        if pending_ns >= STALLED_SYNC_NS and self._is_slower(pending_ns, now, pending_ns // 2):
            return True
        return sync_ns >= SLOW_SYNC_NS and self._is_slower(sync_ns, now, VITALS_VALID_NS)

    def _is_slower(self, sync_ns: int, now: ClockReading, max_age_ns: int) -> bool:
        faster = [
            each
            for each in self._recent_samples(now)
            if 0 < each.vitals.sync_ns * SLOW_SYNC_FACTOR <= sync_ns
            and now.monotonic_ns - each.response_ns <= max_age_ns
        ]
        return len(faster) >= self._majority

    def all_support_rules(
        self, version: int, peers: Collection[int], lost: Collection[int], now: ClockReading
    ) -> bool:
        """Returns whether every peer has recently reported support for rules `version`.

        A `lost` peer is exempt only while it is silent. After startup, it first gets time to
        respond.
        """
        fresh = self._recent_samples(now, peers)
        knowing = [each for each in fresh if each.vitals.supports_rules(version)]
        has_listened = now.monotonic_ns - self._first_response_ns >= LISTEN_NS
        silent = {peer for peer in lost if has_listened and self._readings.get(peer) not in fresh}
        return all(self._readings.get(peer) in knowing for peer in peers if peer not in silent)

    def _recent_samples(
        self, now: ClockReading, peers: Collection[int] | None = None
    ) -> list[_ProbeSample]:
        """Returns the unexpired readings of `peers`, by default of the voters."""
        wanted = self._voters if peers is None else peers
        return [
            each
            for peer, each in self._readings.items()
            if now.monotonic_ns - each.response_ns <= VITALS_VALID_NS
            and (wanted is None or peer in wanted)
        ]
