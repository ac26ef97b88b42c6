"""Whether this node should lead, by its clock and its disk.

Theory of operation
-------------------
Once a second a node asks the others for their vitals (peers/health_probes.py) and judges itself:

    what                                             alarm           then
    its clock is off, by the others' clocks          wrong_clock     it rather does not lead
    ... and its log has a block that they refuse     wrong_clock     it does not lead
    its disk is slow, and the others' are not        slow_disk       it rather does not lead
    its clock is over a year past the last block     clock_leap      it does not lead
    as leader: log time is ahead of the clocks       log_time_ahead  nothing: payments go on
    its directory was copied                         older_copy      it votes later (stale_replica)
    as leader: a peer has less than it acknowledged  older_copy      the next leader feeds that peer
    no node that it knows answers                    alone           it dials them again and again

Who rather does not lead hands leadership over, and leaves elections to the others for some seconds.
Only a node that has the whole log can take over. With a block that the others refuse none ever has,
so that leader falls silent instead.
It still votes and follows. `lead_with_any_clock` lifts what is said of clocks.

All of this asks the members of today (`change_members`). A node that is gone from the ledger hears
here when nobody can need its vote any more (`may_leave`).

Each alarm names the node that it is about, and is repeated while it holds.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, Protocol

from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.limits import MAX_ID_AHEAD_NS
from tallystick_node.consensus.actions import Alarm, AlarmKind, Role
from tallystick_node.consensus.chain import ChainTip
from tallystick_node.consensus.membership import RemovalNotice
from tallystick_node.consensus.stale_replica import (
    LogEnd,
    StaleReplicaGuard,
    is_copy,
    is_new,
    note_original,
)
from tallystick_node.limits import (
    ALONE_NS,
    CLOCK_LEAP_NS,
    LASTING_ALARM_S,
    LOG_TIME_AHEAD_NS,
    ROUNDS_TO_KEEP_UP,
    VITALS_INTERVAL_S,
    VITALS_TIMEOUT_S,
    VITALS_VALID_NS,
)
from tallystick_node.peers.health_probes import Clocks, HealthProbe, Moment
from tallystick_node.peers.wire import Refusal

_NS_PER_S: Final = 1_000_000_000
_MAX_PRINTED_NS: Final = 253_402_300_799 * _NS_PER_S  # the end of year 9999


class Candidate(Protocol):
    """The part of the consensus shell that is judged."""

    @property
    def role(self) -> Role:
        """Own role."""

    @property
    def leader_id(self) -> int:
        """The known leader, 0 for none."""

    @property
    def term(self) -> int:
        """Own term."""

    @property
    def tip(self) -> ChainTip:
        """Behind the last entry of the log."""

    @property
    def uncommitted_entries(self) -> int:
        """Entries behind the commit index."""

    @property
    def applied_index(self) -> int:
        """Last entry that was applied."""

    @property
    def durable_commit_index(self) -> int:
        """Last entry of which it would know after a restart that it is committed."""

    @property
    def log_end(self) -> LogEnd:
        """Term and index of the last entry of the log."""

    @property
    def applied_end(self) -> LogEnd:
        """Term and index of the last entry that was applied."""

    def acknowledged_by(self, peer: int) -> int:
        """As leader, how far a peer has said that it has the log."""

    def set_doubt(self, doubt: StaleReplicaGuard | None) -> None:
        """What this node has to know before it votes."""

    def hand_over(self, avoid: int = 0) -> int:
        """Hands leadership to another node; returns which, 0 for none."""

    def set_reluctant(self, reluctant: bool) -> None:
        """Whether it leaves elections to the others for a while."""

    def fall_silent(self) -> None:
        """It neither leads nor stands for election for a while."""


class LeaderEligibility:
    """Judges one node. Belongs to the event loop."""

    def __init__(
        self,
        raft_id: int,
        candidate: Candidate,
        clocks: Clocks,
        *,
        clock_ns: Callable[[], int],
        monotonic_s: Callable[[], float],
        sync_ns: Callable[[], int],
        act: Callable[[Callable[[], None]], object],
        alarm: Callable[[Alarm], None],
        lead_with_any_clock: bool,
        directory: Path | None = None,
        peers: Collection[int] = (),
        lost: Collection[int] = (),
        proved_until: Callable[[int], int] = lambda index: index,
        companions: frozenset[int] = frozenset(),
    ) -> None:
        """Make it; `run` asks the others.

        Args:
            raft_id: this node.
            candidate: its consensus.
            clocks: what is known of the others.
            clock_ns: its clock.
            monotonic_s: a clock that nobody sets.
            sync_ns: what a sync of its log takes.
            act: does something with the candidate, and carries out what follows.
            alarm: tells a person.
            lead_with_any_clock: whether the operator vouches for its clock.
            directory: the node's; None for one that was never copied.
            peers: the other nodes.
            lost: those of them that never come back as they were.
            proved_until: up to where it can be proved who the nodes are, at most this log index.
            companions: those that have let this node start anew, if it ever did.
        """
        self._raft_id = raft_id
        self._candidate = candidate
        self._clocks = clocks
        self._clock_ns = clock_ns
        self._monotonic_s = monotonic_s
        self._sync_ns = sync_ns
        self._act = act
        self._alarm = alarm
        self._any_clock = lead_with_any_clock
        self._said_s: dict[tuple[AlarmKind, int], float] = {}
        self._directory = directory
        self._peers = peers
        self._began_ns = self.now().monotonic_ns
        self._last_index = 0
        self._rounds_kept_up: dict[int, int] = {}
        self._farewell: RemovalNotice | None = None
        self._removed_by: set[int] = set()
        self._unknown_to: set[int] = set()
        self._gave_way_s = -LASTING_ALARM_S
        self._other_voters: frozenset[int] = frozenset(peers)
        self._lost = frozenset(lost)
        self._proved_until = proved_until
        self._doubt: StaleReplicaGuard | None = None
        self._companions = frozenset[int]()
        if directory is not None and is_copy(directory):
            self._companions = companions if is_new(directory) else frozenset()
            self._doubt = StaleReplicaGuard(self._companions or set(peers) - self._lost)
            candidate.set_doubt(self._doubt)

    # -- what others ask ---------------------------------------------------------------------------

    def vitals(self) -> HealthProbe:
        """What this node tells the others."""
        log_time_ns = self._candidate.tip.min_next_timestamp_ns
        return HealthProbe(
            self._clock_ns(),
            log_time_ns,
            self._sync_ns(),
            self._candidate.term,
            *self._candidate.log_end,
            durable_commit_index=min(
                self._candidate.durable_commit_index,
                self._proved_until(self._candidate.applied_index),
            ),
        )

    def taken_until_ns(self) -> int:
        """How late a block may be by the word of the others."""
        return self._clocks.taken_until_ns(self.now())

    def may_date_blocks(self) -> bool:
        """Whether blocks can have this node's time: not if the others would drop them."""
        log_time_ns = self._candidate.tip.min_next_timestamp_ns
        return self._any_clock or self._clocks.off_ns(self.now(), log_time_ns) <= 0

    def all_know_rules(self, version: int, lost: Collection[int]) -> bool:
        """Whether all nodes but the lost ones could follow a version of the rules."""
        return self._clocks.all_know_rules(version, self._peers, lost, self.now())

    def may_leave(self) -> bool:
        """Whether this node is gone from the ledger, and nobody can need its vote any more.

        If it was away when it was removed, most of the others have to say so.
        """
        if self._farewell is not None and self._farewell.is_over:
            return True
        return 2 * len(self._removed_by & self._other_voters) > len(self._other_voters)

    def removed_by(self, peer: int) -> None:
        """A peer says that this node is gone, and would know that after a restart, too."""
        self._removed_by.add(peer)

    def disowned_by(self, peer: int, refusal: str) -> None:
        """A peer refuses this node, because it is gone, say."""
        if refusal == Refusal.GONE:
            self.removed_by(peer)
        elif refusal == Refusal.UNKNOWN_PEER:
            self._unknown_by(peer)

    def _unknown_by(self, peer: int) -> None:
        """A peer does not know this node's certificate: one of both has missed that it changed.

        If it is the peer, only another leader can tell it.
        """
        self._unknown_to.add(peer)
        now_s = self._monotonic_s()
        if self._candidate.role is Role.LEADER and now_s - self._gave_way_s >= LASTING_ALARM_S:
            self._gave_way_s = now_s
            self._act(lambda: self._hand_over(avoid=peer))

    @property
    def is_unknown(self) -> bool:
        """Whether most of the others do not know this node's certificate any more."""
        return 2 * len(self._unknown_to & self._other_voters) > len(self._other_voters)

    @property
    def is_refused(self) -> bool:
        """Whether one of the others does not know this node's certificate."""
        return bool(self._unknown_to)

    def answers(self, peer: int) -> bool:
        """Whether a peer has answered lately."""
        return self.now().monotonic_ns - self._clocks.heard_ns(peer) <= VITALS_VALID_NS

    def keeps_up(self, peer: int) -> bool:
        """As leader: whether a peer has had the log of a second ago for some seconds.

        Only then a learner should get a vote. Before, each commit might have to wait for it.
        """
        return self._rounds_kept_up.get(peer, 0) >= ROUNDS_TO_KEEP_UP

    def is_original(self) -> bool:
        """Whether this node has forgotten nothing, as far as it knows."""
        return self._doubt is None

    def heard_ns(self, peer: int) -> int:
        """When a peer last answered, by the monotonic clock; 0 for never."""
        return self._clocks.heard_ns(peer)

    def log_position(self) -> tuple[int, int]:
        """Own term, and the last index of the log."""
        return self._candidate.term, self._candidate.log_end[1]

    def starts_anew(self, peer: int) -> None:
        """A peer has lost its directory, and what it acknowledged with it.

        A leader would never send that again. The next one does.
        """
        self._act(lambda: self._hand_over(avoid=peer))

    def gives_way_to_id(self, id_time_ns: int) -> bool:
        """Hands over if an id is from the future for this node's clock, but not for the others'."""
        if not self._clocks.would_take_id(id_time_ns, self.now(), MAX_ID_AHEAD_NS):
            return False
        ahead_s = (id_time_ns - self._clock_ns()) / _NS_PER_S
        detail = (
            f"clients' ids are {ahead_s:.1f} s ahead of this node's clock, and not of the other "
            "nodes' clocks: it leaves leading to them"
        )
        self._complain(AlarmKind.WRONG_CLOCK, detail)
        self._act(self._hand_over)
        return True

    def change_members(self, membership: Membership) -> None:
        """Others belong to the ledger from the next applied entry on."""
        self._peers = membership.others(self._raft_id)
        self._other_voters = membership.voters - {self._raft_id}
        self._clocks.change_voters(membership.voters, membership.majority)
        if self._doubt is not None:
            if self._companions:  # its log is about earlier nodes
                self._doubt.change_others(self._companions - membership.gone.keys())
            else:
                self._doubt.change_others(self._peers.keys() - self._lost)
        if self._raft_id in membership.gone and self._farewell is None:
            removed_index = self._candidate.applied_index + 1  # after a restart a later one will do
            self._farewell = RemovalNotice(removed_index, membership.voters, membership.majority)

    # -- judging -----------------------------------------------------------------------------------

    async def run(self, ask: Callable[[int], Awaitable[bytes | None]]) -> None:
        """Asks the other nodes and judges, for as long as the node runs."""
        while True:
            silent = () if self._doubt is None else self._doubt.silent
            await asyncio.gather(*(self._ask(peer, ask) for peer in {*self._peers, *silent}))
            self._watch_followers()
            self.judge()
            await asyncio.sleep(VITALS_INTERVAL_S)

    def _watch_followers(self) -> None:
        candidate, wanted = self._candidate, self._last_index
        self._rounds_kept_up = {
            peer: self._rounds_kept_up.get(peer, 0) + 1
            for peer in self._peers
            if 0 < wanted <= candidate.acknowledged_by(peer)
        }
        self._last_index = candidate.log_end[1]

    async def _ask(self, peer: int, ask: Callable[[int], Awaitable[bytes | None]]) -> None:
        asked_ns, acknowledged = self.now().monotonic_ns, self._candidate.acknowledged_by(peer)
        term = self._candidate.term
        try:
            async with asyncio.timeout(VITALS_TIMEOUT_S):
                answer = await ask(peer)
        except TimeoutError:
            return
        vitals = HealthProbe.decode(answer or b"")
        if vitals is not None:
            self._unknown_to.discard(peer)
            if self._farewell is not None:
                self._farewell.heard(peer, vitals.durable_commit_index)
            self._clocks.heard(peer, vitals, asked_ns, self.now().monotonic_ns)
            is_comparable = term == self._candidate.term  # a new leader may have it drop a part
            self.compare_logs(peer, vitals, acknowledged if is_comparable else 0)

    def compare_logs(self, peer: int, vitals: HealthProbe, acknowledged: int) -> None:
        """Finds out which node has forgotten a part of its log, if one has.

        Args:
            peer: who answered.
            vitals: what it said.
            acknowledged: how far it had the log by its own word, before it was asked.
        """
        if self._doubt is not None:
            self._doubt.heard(peer, vitals.term, (vitals.last_term, vitals.last_index))
        if vitals.last_index < acknowledged and vitals.term <= self._candidate.term:
            detail = (
                f"node {peer} has acknowledged the log up to {acknowledged} and has it up to "
                f"{vitals.last_index} only: it was restored from an older copy, or its disk loses "
                "what was synced"
            )
            if self._complain(AlarmKind.OLDER_COPY, detail, peer):
                # This leader would never send what it takes for acknowledged; the next one does.
                # Now and then only: the peer may lie.
                self._act(lambda: self._hand_over(avoid=peer))

    def _judge_memory(self) -> None:
        """Says that this node may be an older copy, until it has all that the others have."""
        doubt, log_end = self._doubt, self._candidate.log_end
        if doubt is None or self._directory is None:
            return
        if not doubt.has_caught_up(log_end):
            silent = ", ".join(f"node {peer}" for peer in doubt.silent)
            detail = (
                "this node's directory is a copy or a new one. It may have forgotten what it "
                "acknowledged, so it "
                + (
                    f"neither follows nor votes before {silent} can be asked"
                    if silent
                    else "does not vote before it has caught up"
                )
            )
            self._complain(AlarmKind.OLDER_COPY, detail)
        elif doubt.is_over(self._candidate.applied_end) and note_original(self._directory):
            self._doubt = None
            self._candidate.set_doubt(None)

    def _judge_company(self) -> None:
        """Says what may be wrong if nobody answers."""
        heard_ns = max([self._began_ns, *map(self._clocks.heard_ns, self._peers)])
        is_alone = self.now().monotonic_ns - heard_ns > ALONE_NS and not self._candidate.leader_id
        if self._peers and is_alone:
            detail = (
                "no other node answers: start the others, or open the way to them. If all that "
                "this node knows were replaced while it was away, stop it, and have `tallystick "
                "node meet` tell it who the nodes are"
            )
            self._complain(AlarmKind.ALONE, detail)

    def judge(self) -> None:
        """Draws the conclusions of what is known now."""
        self._judge_memory()
        self._judge_company()
        own, now = self.vitals(), self.now()
        leap_ns = own.clock_ns - own.log_time_ns if own.log_time_ns else 0
        off_ns = 0 if self._any_clock else self._clocks.off_ns(now, own.log_time_ns)
        is_slow = self._clocks.is_slow(own.sync_ns, now)
        if off_ns:
            self._complain(AlarmKind.WRONG_CLOCK, _clock_is_off(off_ns))
        if is_slow:
            detail = (
                f"a sync of the log takes {own.sync_ns // 1_000_000} ms here, and much less on the "
                "other nodes: this node leaves leading to them"
            )
            self._complain(AlarmKind.SLOW_DISK, detail)
        is_leader = self._candidate.role is Role.LEADER
        is_reluctant = bool(off_ns) or is_slow
        self._candidate.set_reluctant(is_reluctant)
        if leap_ns > CLOCK_LEAP_NS and not self._any_clock:
            self._complain(AlarmKind.CLOCK_LEAP, _clock_leaps(own))
            self._act(self._candidate.fall_silent)
        elif is_leader and off_ns > 0 and self._waits_in_vain(own, now):
            self._act(self._candidate.fall_silent)
        elif is_leader and is_reluctant:
            self._act(self._hand_over)
        elif is_leader and -leap_ns > LOG_TIME_AHEAD_NS and self._clocks.confirm(now):
            self._complain(AlarmKind.LOG_TIME_AHEAD, _log_time_is_ahead(own))

    def _waits_in_vain(self, own: HealthProbe, now: Moment) -> bool:
        """Whether the log ends with a block that the others take for one from the future."""
        is_waiting = self._candidate.uncommitted_entries > 0
        return is_waiting and self._clocks.refuse(own.log_time_ns, now)

    def _hand_over(self, avoid: int = 0) -> None:
        self._candidate.hand_over(avoid)

    def now(self) -> Moment:
        """This node's clocks."""
        return Moment(self._clock_ns(), int(self._monotonic_s() * _NS_PER_S))

    def _complain(self, kind: AlarmKind, detail: str, about: int = 0) -> bool:
        """Raises an alarm about something that lasts, now and then; tells whether it did.

        Args:
            kind: what lasts.
            detail: for people.
            about: the node that it is about; 0 for this one.
        """
        now_s, about = self._monotonic_s(), about or self._raft_id
        said_s = self._said_s.get((kind, about))
        if said_s is None or now_s - said_s >= LASTING_ALARM_S:
            self._said_s[kind, about] = now_s
            self._alarm(Alarm(kind, about, self._candidate.term, detail))
            return True
        return False


def _clock_is_off(off_ns: int) -> str:
    side = "ahead of" if off_ns > 0 else "behind"
    return (
        f"this node's clock is {abs(off_ns) / _NS_PER_S:.1f} s {side} the other nodes' clocks: it "
        "leaves leading to them"
    )


def _clock_leaps(own: HealthProbe) -> str:
    return (
        f"this node's clock says {_written(own.clock_ns)}, more than a year after the last block "
        f"({_written(own.log_time_ns)}): it does not lead, because a block dates the ledger for "
        "good. Correct the clock; if it is right, set lead_with_any_clock in [raft]"
    )


def _log_time_is_ahead(own: HealthProbe) -> str:
    ahead_s = (own.log_time_ns - own.clock_ns) // _NS_PER_S
    return (
        f"the log's time is {ahead_s} s ahead of the clocks, because they were wrong before, and "
        f"stands still until {_written(own.log_time_ns)}: nothing expires until then, and clients "
        "that do not go by the log's time are refused with TOO_LATE"
    )


def _written(time_ns: int) -> str:
    """A time for people; one beyond all calendars as far as they go."""
    moment = datetime.fromtimestamp(min(time_ns, _MAX_PRINTED_NS) // _NS_PER_S, UTC)
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")
