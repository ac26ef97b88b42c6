"""A majority decides whose clock is right. Tests what a node does when its clock is wrong."""

import shutil
import struct
from pathlib import Path

import pytest

from tallystick_ledger.state_rows import NodeRow
from tallystick_node.consensus.actions import Alarm, AlarmKind, Role
from tallystick_node.consensus.block_continuity import ChainTip
from tallystick_node.consensus.leader_eligibility import LeaderEligibility
from tallystick_node.consensus.stale_replica import StaleReplicaGuard, is_copy, mark_copy
from tallystick_node.limits import CLOCK_LEAP_NS, MAX_UNDECIDED_NS, SLOW_SYNC_NS
from tallystick_node.peers.health_probes import (
    ClockReading,
    HealthProbe,
    LeaderPreference,
    PeerHealth,
)
from tallystick_proto.clock import GuardedClock

SECOND_NS = 1_000_000_000
DAY_NS = 86_400 * SECOND_NS
NOW_NS = 1_800_000_000 * SECOND_NS
TOLERANCE_NS = SECOND_NS // 2


def heard(*clocks_s: float, log_time_ns: int = 0, sync_ns: int = 0, nodes: int = 3) -> PeerHealth:
    """Returns a node's view of peers whose clocks are off by the given seconds."""
    clocks = PeerHealth(nodes // 2 + 1, TOLERANCE_NS)
    for peer, off_s in enumerate(clocks_s, 2):
        vitals = HealthProbe(NOW_NS + int(off_s * SECOND_NS), log_time_ns, sync_ns)
        clocks.record_response(peer, vitals, 0, 0)
    return clocks


def at(off_s: float = 0, later_s: float = 0) -> ClockReading:
    """Returns a node's clocks, off by `off_s`, `later_s` after it probed its peers."""
    return ClockReading(NOW_NS + int((off_s + later_s) * SECOND_NS), int(later_s * SECOND_NS))


@pytest.mark.parametrize(
    ("own_s", "peers_s", "off_s"),
    [
        (0, (0, 0), 0),
        (-15, (0, 0), -15),
        (3600, (0, 0), 3600),
        (-2, (0, 0), 0),  # clients' ids still pass
        (0.4, (0, 0), 0),  # peers still accept its blocks
        (0, (-15, 0), 0),  # one liar
        (0, (10**9, 0), 0),
        (0, (10**9,), 0),  # no majority
        (-15, (0,), 0),
    ],
)
def test_clock_offset_is_determined_by_majority(
    own_s: float, peers_s: tuple[float, ...], off_s: float
) -> None:
    assert heard(*peers_s).clock_skew_ns(at(own_s), NOW_NS) == off_s * SECOND_NS


@pytest.mark.parametrize("liar_s", [-(10**9), 0, 10**9])
def test_one_peers_reports_cannot_depose_healthy_leader(liar_s: int) -> None:
    """One peer's clock and disk reports change nothing while another peer responds."""
    clocks = heard(0, sync_ns=SLOW_SYNC_NS)
    clocks.record_response(3, HealthProbe(NOW_NS + liar_s * SECOND_NS, 0, 1), 0, 0)
    assert not clocks.is_disk_slow(SLOW_SYNC_NS, at())
    assert not clocks.would_reject_time(NOW_NS, at())
    clocks.record_response(2, HealthProbe(NOW_NS, 0, 1), 0, 0)
    assert clocks.is_disk_slow(SLOW_SYNC_NS, at()), "by the word of both"


def test_an_fsync_in_progress_counts_only_if_it_is_long_and_the_peers_have_not_stalled() -> None:
    healthy = heard(0, 0, sync_ns=1)
    assert healthy.is_disk_slow(1, at(), 2 * SECOND_NS)
    assert not healthy.is_disk_slow(1, at(), SECOND_NS // 2)
    assert not healthy.is_disk_slow(1, at(later_s=2), 2 * SECOND_NS), "silent since it began"
    assert not heard(0, 0, sync_ns=SECOND_NS).is_disk_slow(1, at(), 2 * SECOND_NS)


def test_log_time_exposes_clock_that_is_far_ahead() -> None:
    """Two nodes remain, and one was started with a clock in another century."""
    century_s = 73 * 365 * 86_400
    assert heard(0).clock_skew_ns(at(century_s), NOW_NS - SECOND_NS) == century_s * SECOND_NS
    assert heard(0).clock_skew_ns(at(century_s), 0) == 0, "an empty ledger"
    # After an idle week, the peer starts with a clock earlier than the last block.
    assert heard(-(10**8)).clock_skew_ns(at(), NOW_NS - 7 * DAY_NS) == 0


@pytest.mark.parametrize(
    ("own_s", "peers_s", "until_s"),
    [
        (-3600, (0, 0), 0.5),  # a slow clock accepts what both peers accept
        (0, (10**9, 0), 0.5),  # one peer alone is not trusted
        (0, (10**9, -15), -14.5),
        (-15, (0,), 0.5),  # with two nodes, the later clock counts
        (0, (10**9,), 60),  # up to a minute
        (0, (), None),
    ],
)
def test_maximum_block_timestamp_depends_on_peer_clocks(
    own_s: float, peers_s: tuple[float, ...], until_s: float | None
) -> None:
    wanted_ns = 0 if until_s is None else NOW_NS + int(until_s * SECOND_NS)
    assert heard(*peers_s).max_accepted_time_ns(at(own_s)) == wanted_ns
    assert MAX_UNDECIDED_NS == 60 * SECOND_NS


@pytest.mark.parametrize(("own_s", "is_taken"), [(0, False), (-0.4, False), (-2, True)])
def test_future_envelope_id_does_not_discredit_correct_clock(own_s, is_taken):
    """Any client can pick an id that is just too new here but valid for peers a moment later."""
    own = at(own_s)
    id_time_ns = own.clock_ns + 5 * SECOND_NS + 1
    assert heard(0, 0).would_accept_id(id_time_ns, own, 5 * SECOND_NS) == is_taken


def test_timestamps_already_in_peer_logs_are_accepted() -> None:
    later_ns = NOW_NS + 3600 * SECOND_NS
    assert heard(0, 0, log_time_ns=later_ns).max_accepted_time_ns(at()) == later_ns


def test_clock_jump_is_detected_before_next_health_probe() -> None:
    clocks = heard(0, 0)
    assert clocks.clock_skew_ns(at(later_s=2), NOW_NS) == 0
    jumped = ClockReading(NOW_NS + 3602 * SECOND_NS, 2 * SECOND_NS)
    assert clocks.clock_skew_ns(jumped, NOW_NS) == 3600 * SECOND_NS
    assert clocks.clock_skew_ns(at(-15, later_s=11), NOW_NS) == 0, "what was heard long ago"


def test_health_probe_decodes_extra_bytes_and_rejects_empty_input() -> None:
    vitals = HealthProbe(1, 2, 3)
    assert HealthProbe.decode(vitals.encode() + b"more") == vitals
    assert HealthProbe.decode(b"") is None


def test_health_probe_is_one_message_that_ends_with_the_preference() -> None:
    """Nodes of 0.12.0 read these positions during a rolling upgrade."""
    table = bytes(range(1, 9)).ljust(NodeRow.LAYOUT.size, b"t")
    probe = HealthProbe(*range(1, 10), table, LeaderPreference(3, True, 7, 2, 5, 1, False, True))
    encoded = struct.pack("<9Q", *range(1, 10)) + table
    encoded += struct.pack("<H?QHIB??", 3, True, 7, 2, 5, 1, False, True)
    assert probe.encode() == encoded
    assert (HealthProbe.decode(encoded), HealthProbe.decode(encoded).nodes) == (probe, table)
    assert HealthProbe.decode(encoded[: 9 * 8 - 1]) is None


def test_a_probe_without_a_stage_of_short_logs_reports_no_support() -> None:
    """Otherwise the frames of a node of 0.9.0 would not be dropped."""
    probe = HealthProbe(1, 2, 3, preference=LeaderPreference(preferred=3, short_log_stage=2))
    assert HealthProbe.decode(probe.encode()[:-3]).preference == LeaderPreference(preferred=3)


# -- how a leader reacts ---------------------------------------------------------------------------


class Judged:
    """A fake leader that records its actions."""

    def __init__(
        self,
        clocks: PeerHealth,
        off_s: float = 0,
        *,
        sync_ns: int = 0,
        any_clock: bool = False,
        directory: Path | None = None,
        log_end: tuple[int, int] = (6, 40),
    ) -> None:
        self.monotonic_s = 0.0  # the probes in `heard` are fresh
        self.role, self.term, self.leader_id = Role.LEADER, 7, 1
        self.uncommitted_entries = 0
        self.fit_peers = frozenset()
        self.sits_out_elections = False
        self.tip = ChainTip(9, NOW_NS - SECOND_NS)
        self.log_end = self.applied_end = log_end
        self.applied_index = self.durable_commit_index = 40
        self.doubt: StaleReplicaGuard | None = None
        self.done: list[str] = []
        self.alarms: list[Alarm] = []
        self.eligibility = LeaderEligibility(
            1,
            self,
            clocks,
            clock_ns=lambda: NOW_NS + int(off_s * SECOND_NS),
            monotonic_s=lambda: self.monotonic_s,
            sync_ns=lambda: sync_ns,
            act=lambda step: step(),
            alarm=self.alarms.append,
            lead_with_any_clock=any_clock,
            directory=directory,
            peers=(2, 3),
        )

    def transfer_leadership(self, avoid: int = 0) -> int:
        self.done.append(f"hands over, not to {avoid}" if avoid else "hands over")
        return 2

    def match_index(self, peer: int) -> int:
        return 40 if peer > 1 else 0

    def set_stale_guard(self, doubt: StaleReplicaGuard | None) -> None:
        self.doubt = doubt

    def defer_campaigns(self, reluctant: bool) -> None:
        self.done += ["reluctant"] * reluctant

    def step_down(self) -> None:
        self.done.append("silent")

    @property
    def kinds(self) -> list[AlarmKind]:
        assert {alarm.term for alarm in self.alarms} <= {7}
        return [alarm.kind for alarm in self.alarms]


def test_leader_with_skewed_clock_alarms_and_transfers_leadership() -> None:
    node = Judged(heard(0, 0), -15)
    node.eligibility.evaluate()
    node.eligibility.evaluate()
    assert node.done == ["reluctant", "hands over"] * 2
    assert node.kinds == [AlarmKind.WRONG_CLOCK]
    assert node.alarms[0].peer == 1
    assert "15.0 s behind" in node.alarms[0].detail
    assert node.eligibility.may_timestamp_blocks()
    assert not Judged(heard(0, 0), 15).eligibility.may_timestamp_blocks()


def test_leader_with_block_rejected_by_peers_steps_down() -> None:
    """No successor could get the whole log, so a leadership transfer would never finish."""
    node = Judged(heard(0, 0), 15)
    node.tip = ChainTip(9, NOW_NS + 15 * SECOND_NS)
    node.eligibility.evaluate()
    assert node.done == ["reluctant", "hands over"], "nothing waits"
    node.uncommitted_entries = 1
    node.eligibility.evaluate()
    assert node.done[2:] == ["reluctant", "silent"]
    node.tip = ChainTip(9, NOW_NS)  # a block that peers accept
    node.eligibility.evaluate()
    assert node.done[4:] == ["reluctant", "hands over"]


def test_leader_rejecting_ids_valid_for_peers_transfers_leadership() -> None:
    """This includes two remaining nodes, where neither clock is known to be right."""
    made_ns = NOW_NS
    for peers_s in ((0, 0), (0,)):
        node = Judged(heard(*peers_s), -15)
        assert node.eligibility.yield_if_clock_slow(made_ns)
        assert node.done == ["hands over"]
        assert node.kinds == [AlarmKind.WRONG_CLOCK]
    ahead_ns = NOW_NS + 60 * SECOND_NS
    for peers_s in ((0, 0), (60, 0), (0,), ()):  # the client's clock is wrong
        node = Judged(heard(*peers_s))
        assert not node.eligibility.yield_if_clock_slow(ahead_ns)
        assert node.done == []
    node = Judged(heard(0.1, 0.1))
    assert not node.eligibility.yield_if_clock_slow(NOW_NS + 5 * SECOND_NS + 1), (
        "a client has picked it"
    )


def test_leader_with_slow_disk_transfers_leadership_to_faster_peer() -> None:
    slow_ns = SECOND_NS // 2
    node = Judged(heard(0, 0, sync_ns=5_000_000), sync_ns=slow_ns)
    node.eligibility.evaluate()
    assert (node.done, node.kinds) == (["reluctant", "hands over"], [AlarmKind.SLOW_DISK])
    for alike in (heard(0, 0, sync_ns=slow_ns), heard(0, sync_ns=5_000_000)):
        node = Judged(alike, sync_ns=slow_ns)
        node.eligibility.evaluate()
        assert (node.done, node.kinds) == ([], [])


@pytest.mark.parametrize(
    ("fit", "can_append", "every_s"),
    [({2}, True, 2), ({2, 3}, False, 2), ((), True, 60), ((), False, 60), ({2}, False, 60)],
)
def test_a_full_leader_retries_soon_only_if_fit_peers_could_commit(fit, can_append, every_s):
    node = Judged(heard(0, 0))
    node.fit_peers = frozenset(fit)
    for node.monotonic_s in range(120):
        node.eligibility.yield_for_full_disk(can_append)
    assert len(node.done) == 120 // every_s
    assert node.done[:2] == ["hands over", "hands over, not to 2"], "node 2 may be lying"


def test_huge_clock_leap_blocks_leadership_unless_operator_allows() -> None:
    """Nodes on one machine share a clock, so the peers agree with the wrong time."""
    off_s = CLOCK_LEAP_NS / SECOND_NS + 1
    node = Judged(heard(off_s, off_s), off_s)
    node.eligibility.evaluate()
    assert (node.done, node.kinds) == (["silent"], [AlarmKind.CLOCK_LEAP])
    node = Judged(heard(off_s, off_s), off_s, any_clock=True)
    node.eligibility.evaluate()
    assert (node.done, node.kinds) == ([], [])


@pytest.mark.parametrize(
    ("peers_s", "log_days", "is_confirmed"),
    [((), -9, False), ((0,), -9, False), ((0, 0), -9, True), ((), 0, True)],
)
def test_only_the_log_or_most_peers_confirm_a_jump(peers_s, log_days, is_confirmed) -> None:
    clock, node = GuardedClock(lambda: NOW_NS, lambda: 0), Judged(heard(*peers_s))
    clock.guard(NOW_NS - 9 * DAY_NS)
    node.eligibility._guarded_clock, node.eligibility._clock_ns = clock, clock.now_ns
    node.tip = ChainTip(9, NOW_NS + log_days * DAY_NS)
    node.eligibility.evaluate()
    assert (clock.now_ns() == NOW_NS) == is_confirmed
    assert ["jumped 9.0 days" in x.detail for x in node.alarms] == [True] * (not is_confirmed)


def test_log_time_ahead_alarm_reports_end_time() -> None:
    node = Judged(heard(0, 0))
    node.tip = ChainTip(9, NOW_NS + 3600 * SECOND_NS)
    node.eligibility.evaluate()
    assert (node.done, node.kinds) == ([], [AlarmKind.LOG_TIME_AHEAD])
    assert "3600 s ahead" in node.alarms[0].detail
    assert "until 2027-01-15T09:00:00Z" in node.alarms[0].detail
    for others in (heard(), heard(3600)):  # its own clock may be an hour behind
        node = Judged(others)
        node.tip = ChainTip(9, NOW_NS + 3600 * SECOND_NS)
        node.eligibility.evaluate()
        assert node.kinds == []


# -- stale replicas -------------------------------------------------------------------------------


def test_a_founder_waits_for_the_others_without_an_alarm_but_not_forever(tmp_path: Path) -> None:
    (tmp_path / "db").mkdir()
    mark_copy(tmp_path)
    node = Judged(heard(), directory=tmp_path, log_end=(0, 0))
    node.role, node.leader_id = Role.FOLLOWER, 0
    for minutes, kinds in ((29, []), (31, [AlarmKind.OLDER_COPY, AlarmKind.ALONE])):
        node.monotonic_s = 60.0 * minutes
        node.eligibility.evaluate()
        assert node.kinds == kinds
        assert not node.doubt.may_vote(99, (99, 99))


def test_restored_node_probes_all_peers_before_voting(tmp_path: Path) -> None:
    home, backup = tmp_path / "node", tmp_path / "backup"
    (home / "db").mkdir(parents=True)
    (home / "INCARNATION").write_text("0123")
    assert Judged(heard(), directory=home).doubt is None
    shutil.copytree(home, backup)
    assert Judged(heard(), directory=home).doubt is None, "it is the original"
    shutil.rmtree(home)
    shutil.copytree(backup, home, copy_function=shutil.copy2)
    node = Judged(heard(0, 0), directory=home)
    doubt = node.doubt
    assert doubt is not None
    node.eligibility.evaluate()
    assert node.kinds == [AlarmKind.OLDER_COPY]
    assert "until it can reach node 2, node 3" in node.alarms[0].detail
    node.eligibility.compare_logs(2, HealthProbe(0, 0, 0, 7, 6, 40), 0)
    assert not doubt.may_vote(99, (99, 99)), "the third may have more"
    node.eligibility.compare_logs(3, HealthProbe(0, 0, 0, 8, 8, 90), 0)
    assert not doubt.may_vote(9, (8, 89))
    assert not doubt.may_vote(8, (8, 90)), "it may have voted in that term"
    assert doubt.may_vote(9, (8, 90))
    node.eligibility.evaluate()
    assert is_copy(home)
    node.log_end = (9, 91)
    node.eligibility.evaluate()
    assert node.doubt is not None, "it has not applied all of that"
    node.applied_end = (8, 90)
    node.eligibility.evaluate()
    assert node.doubt is None
    assert not is_copy(home)


def test_leader_alarms_on_peer_that_lost_acknowledged_entries() -> None:
    node = Judged(heard(0, 0))
    node.eligibility.compare_logs(2, HealthProbe(0, 0, 0, 7, 6, 40), 40)
    node.eligibility.compare_logs(
        2, HealthProbe(0, 0, 0, 8, 6, 3), 40
    )  # in a later term this may be valid
    assert node.kinds == []
    for _ in range(3):  # a lying peer must not force repeated leadership transfers
        node.eligibility.compare_logs(3, HealthProbe(0, 0, 0, 7, 6, 39), 40)
    assert [(alarm.kind, alarm.peer) for alarm in node.alarms] == [(AlarmKind.OLDER_COPY, 3)]
    assert node.done == ["hands over, not to 3"]


def test_node_exits_only_when_peer_majority_reports_its_removal() -> None:
    node = Judged(heard(0, 0))
    node.eligibility.on_removal_committed(2)
    node.eligibility.on_removal_committed(2)
    assert not node.eligibility.may_leave(), "one of two may be wrong"
    node.eligibility.on_removal_committed(3)
    assert node.eligibility.may_leave()
