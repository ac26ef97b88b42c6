"""The consensus shell: the Raft core and everything about it that needs no clock, disk or network.

Theory of operation
-------------------
Inputs are method calls: a tick, a frame of an authenticated peer, "these blocks are good", "this is
durable", "this is applied", a proposal, a read. Each ends in `_pump`, which takes the core's work
until there is none and turns it into actions; `take_actions` hands them out in order. The replica
carries them out and calls back. The same object runs under a simulator.

Rules that are kept here, and nowhere else:

1. A block reaches the core only after its byte checks (inbox.py). A bad one leaves an
   alarm with evidence and ends the trust in its leader for that term.
2. A block too far ahead of this node's clock is dropped with an alarm, not distrusted: its leader's
   clock is wrong, not its intent. What a majority of the nodes takes is not too far: so the caller
   says how late that may be (peers/health_probes.py), and no sender can say it for itself.
3. A leader that cannot commit for a long time although a quorum answers it falls silent, so that
   another is elected, and stands for no election for a while. That is what happens to a leader
   whose clock is ahead (rule 2).
4. Messages that promise durability leave after `persisted`; a commit index alone is worth neither a
   write nor a message, and rides along with the next one.
5. Only a leader that has applied its own term's first entry proposes, and a proposal continues the
   last block of its log.
6. The core is told of an applied entry only by `applied`; what may still be replaced stays known.
7. A node that should rather not lead (`set_reluctant`) leaves elections to the others for a while.
   It still votes, and stands if nobody else wins: its log may be the only one that can.
8. A node that may be an older copy of itself takes part in elections only as stale_replica.py
allows.
9. Who votes changes by blocks: membership.py has the five guards that this takes.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from itertools import starmap
from typing import Final

from tallystick_core import (
    FrameInfo,
    ProposalDropped,
    RaftCore,
    RaftFrameError,
    RaftMessageType,
    RaftRole,
    RaftStatus,
    Ready,
)

from tallystick_node.consensus.actions import (
    Action,
    Alarm,
    AlarmKind,
    BadBlock,
    Changed,
    Check,
    Commit,
    CommittedEntry,
    Fetch,
    MayPropose,
    ReadReady,
    Refused,
    Role,
    Send,
)
from tallystick_node.consensus.chain import Chain, ChainTip, block_place, changes_members
from tallystick_node.consensus.elections import (
    LEADER_WORD_BYTES,
    LEADER_WORDS,
    MESSAGE_TYPE_OFFSET,
    PRE_VOTE,
    Candidature,
    Timeouts,
    may_hear,
    successor_of,
    unsaid_in_doubt,
)
from tallystick_node.consensus.inbox import Append, FutureBlock, Inbox, Passes, parse_append
from tallystick_node.consensus.pending_writes import Writes
from tallystick_node.consensus.stale_replica import LogEnd, StaleReplicaGuard
from tallystick_node.errors import NotLeaderError
from tallystick_node.storage.rows import LogEntry

_ROLES: Final = {
    RaftRole.LEADER: Role.LEADER,
    RaftRole.FOLLOWER: Role.FOLLOWER,
    RaftRole.CANDIDATE: Role.CANDIDATE,
    RaftRole.PRE_CANDIDATE: Role.PRE_CANDIDATE,
}


class Consensus:
    """One node's consensus, without I/O. Not thread-safe: one caller.

    Attributes:
        role: its own; a leader that fell silent is shown as a follower.
        may_propose: leader, and own term's first entry applied.
    """

    def __init__(
        self,
        core: RaftCore,
        *,
        raft_id: int,
        applied_index: int,
        applied_tip: ChainTip,
        tail: Sequence[LogEntry],
        patience: Timeouts,
    ) -> None:
        """Take over a core that was made from the same log.

        Args:
            core: just made, not used yet.
            raft_id: this node.
            applied_index: what the kernel has applied.
            applied_tip: the chain's tip there.
            tail: the entries behind it, to the end of the log.
            patience: see there.
        """
        self._core = core
        self._raft_id = raft_id
        self._patience = patience
        self._chain = Chain(applied_index, core.term_at(applied_index), applied_tip)
        self._chain.extend((entry.index, entry.term, entry.payload) for entry in tail)
        self._uncommitted_bytes = sum(len(entry.payload) for entry in tail)
        self._inbox = Inbox(self._chain, core)
        self._actions: list[Action] = []
        self._writes = Writes(applied_index)
        self._candidature = Candidature(core, self._chain, self._writes)
        self._call: tuple[int, FrameInfo] | None = None
        self._commit_index = applied_index
        self._applied_index = applied_index
        self._core_role = RaftRole.FOLLOWER
        self._leader_id = 0
        self._shown = Changed(Role.FOLLOWER, core.status().term, 0)
        self.role, self.may_propose = Role.FOLLOWER, False
        self._own_first_index: int | None = None
        self._tick_count = 0
        self._progress_tick = 0
        self._silent_until_tick = 0
        self._is_reluctant = False
        self._doubt: StaleReplicaGuard | None = None
        self._leaderless_tick = 0
        self._last_clock_alarm = (0, 0)
        self._pump()

    # -- what is known ----------------------------------------------------------------------------

    @property
    def term(self) -> int:
        """Own term."""
        return self._shown.term

    @property
    def leader_id(self) -> int:
        """The known leader, 0 for none."""
        return self._shown.leader_id

    @property
    def tip(self) -> ChainTip:
        """Behind the last entry of the log, committed or not."""
        return self._chain.tip

    @property
    def applied_end(self) -> LogEnd:
        """Term and index of the last entry that was applied."""
        return self._core.term_at(self._applied_index), self._applied_index

    @property
    def log_end(self) -> LogEnd:
        """Term and index of the last entry of the log."""
        link = self._chain.link(self._chain.last)
        return (link.term if link else 0, self._chain.last)

    @property
    def last_index(self) -> int:
        """Last entry of the log."""
        return self._chain.last

    @property
    def commit_index(self) -> int:
        """Last entry that was handed out as committed."""
        return self._commit_index

    @property
    def applied_index(self) -> int:
        """Last entry that was reported as applied."""
        return self._applied_index

    @property
    def durable_commit_index(self) -> int:
        """Last entry of which this node would know after a restart that it is committed."""
        return self._writes.durable_commit_index

    @property
    def may_change_members(self) -> bool:
        """Whether it may propose a block that changes them: one at a time."""
        return self.may_propose and not self._chain.next_change

    @property
    def uncommitted_bytes(self) -> int:
        """Payload bytes behind the commit index."""
        return self._uncommitted_bytes

    @property
    def uncommitted_entries(self) -> int:
        """Entries behind the commit index."""
        return self._chain.last - self._commit_index

    def backlog_bytes(self, peer: int) -> int:
        """Bytes of a peer's appends that wait for their check or step."""
        return self._inbox.size_bytes(peer)

    def status(self) -> RaftStatus:
        """The core's own account."""
        return self._core.status()

    def take_actions(self) -> list[Action]:
        """What to do now, in order; each is handed out once."""
        actions, self._actions = self._actions, []
        return actions

    # -- inputs -----------------------------------------------------------------------------------

    def tick(self) -> None:
        """The logical clock moves by one."""
        self._tick_count += 1
        speaks = self._tick_count >= self._silent_until_tick
        self._core.allow_campaigns(speaks and self._candidature.is_allowed())
        if speaks or self._core_role != RaftRole.LEADER:  # a follower's lease has to run out
            self._core.tick()
        self._pump()
        self._watch_progress()

    def receive(self, peer: int, frame: bytes, now_ns: int, taken_until_ns: int = 0) -> None:
        """A frame arrived from an authenticated peer.

        Args:
            peer: who sent it, by its certificate.
            frame: the bytes; anything.
            now_ns: this node's clock; only appends need it and what follows.
            taken_until_ns: how late a block may be by the word of the other nodes.
        """
        try:
            parsed = RaftCore.peek(frame)
        except RaftFrameError as error:
            self._actions.append(Refused(peer, error.reason, str(error)))
            return
        if parsed.sender != peer:
            self._actions.append(Refused(peer, "forged", f"node {peer} wrote as {parsed.sender}"))
            return
        kind = parsed.msg_type
        if kind in LEADER_WORDS and self._inbox.is_distrusted(peer, parsed.term):
            return
        if self._doubt is not None and not may_hear(self._doubt, parsed, self.log_end):
            return
        if self._chain.next_change and kind == RaftMessageType.TIMEOUT_NOW:
            self._call = (peer, parsed)
            self._stand_again()
            return
        if kind == RaftMessageType.APPEND and (parsed.entry_count or self._inbox.is_waiting(peer)):
            latest_ns = max(now_ns + self._patience.max_clock_ahead_ns, taken_until_ns)
            self._receive_append(peer, parse_append(parsed, len(frame), now_ns, latest_ns))
        else:
            self._step(peer, parsed)

    def receive_usual(self, peer: int, frame: bytes, now_ns: int, passes: Passes) -> bool:
        """As `receive` for a usual append (inbox.py); for any other frame False, and no effect."""
        if peer != self._shown.leader_id or self._doubt is not None:
            return False
        latest_ns = now_ns + self._patience.max_clock_ahead_ns
        parsed = self._inbox.usual(peer, self._shown.term, frame, latest_ns, passes)
        if parsed is not None:
            self._step(peer, parsed)
        return parsed is not None

    def checked(self, ticket: int, bad: BadBlock | None) -> None:
        """The blocks of a `Check` were looked at; `bad` is the first that failed."""
        origin = self._inbox.origin(ticket)
        if origin is None:
            return  # dropped meanwhile
        peer, term = origin
        if bad is None:
            self._inbox.checked(ticket)
            self._drain(peer)
            return
        self._inbox.distrust(peer, term)
        self._actions.append(
            Alarm(
                AlarmKind.BAD_BLOCK,
                peer,
                term,
                f"block for index {bad.job.index}: code {bad.code}, {bad.detail}",
                bad,
            )
        )

    def propose(self, block: bytes, tip: ChainTip) -> tuple[int, int]:
        """Append a block to the own log as leader.

        Args:
            block: continues `self.tip`.
            tip: what the caller takes for the tip behind it.

        Returns:
            (term, index).

        Raises:
            NotLeaderError: not leader, or own term's first entry not applied.
            ProposalDropped: too much is uncommitted, leadership is being handed over, or this block
                changes the members and another such block is not applied yet.
            ValueError: the block does not continue the log; a defect of the caller.
        """
        if not self.may_propose:
            raise NotLeaderError(self.leader_id)
        place = block_place(block)
        if place is None or not place.continues(self._chain.tip) or place.tip != tip:
            raise ValueError(f"a block {place} does not continue {self._chain.tip} to {tip}")
        if not self.may_change_members and changes_members(block):
            raise ProposalDropped("another change of the members is under way")
        term, index = self._core.propose(block)
        self._pump()
        return term, index

    def read_index(self, context: bytes) -> None:
        """Ask for a linearizable index; `ReadReady` answers, or nothing does.

        Raises:
            NoLeader: no leader is known.
            ReadNotReady: this leader cannot answer reads yet.
        """
        self._core.read_index(context)
        self._pump()

    def persisted(self, number: int) -> None:
        """Everything up to `Persist.number` is durable."""
        self._release(number)
        self._pump()

    def change_members(self, voters: AbstractSet[int], learners: AbstractSet[int]) -> None:
        """Others belong to the ledger from the next applied block on. Call it before `applied`.

        A leader that is gone by that asks another node to stand at once.

        Raises:
            ValueError: more than one node changes.
        """
        successor = 0 if self._raft_id in voters else successor_of(self._core.status())
        if successor:
            self._core.nominate(successor)
        self._core.apply_members(voters, learners)
        self._pump()

    def applied(self, index: int) -> None:
        """The kernel has applied everything up to `index`.

        Raises:
            ValueError: `index` was not handed out as committed, or goes back.
        """
        self._core.advance_apply(index)
        self._core.trim(index)
        self._applied_index = index
        change = self._chain.next_change
        self._chain.raise_floor(index)
        self._pump()
        self._allow_proposals()
        if change != self._chain.next_change:
            self._stand_again()

    def _stand_again(self) -> None:
        """A change of the members is applied: does what was asked for meanwhile."""
        if self._candidature.is_allowed():
            self._core.allow_campaigns(self._tick_count >= self._silent_until_tick)
            call, self._call = self._call, None
            if call is not None:
                self._step(*call)

    def fetched(self, low: int, entries: Sequence[LogEntry]) -> None:
        """The answer to a `Fetch`; empty if the range is not in the log any more.

        What was read before a suffix was replaced is no answer: leader and log have changed.
        """
        current = all(
            entry.index <= self._chain.last and self._core.term_at(entry.index) == entry.term
            for entry in entries
        )
        rows = [(entry.index, entry.term, entry.payload) for entry in entries if current]
        self._core.fetched(low, rows)
        self._pump()

    def unreachable(self, peer: int) -> None:
        """What was on the way to this peer is lost."""
        self._core.report_unreachable(peer)
        self._pump()

    def hand_over(self, avoid: int = 0) -> int:
        """As leader, start to hand leadership to the voter with the longest log.

        Args:
            avoid: a peer that must not get it.

        Returns:
            That peer's id; 0 if this node does not lead or no other peer is active.
        """
        successor = successor_of(self._core.status(), avoid)
        if successor:
            self._core.transfer_leader(successor)
            self._pump()
        return successor

    def set_doubt(self, doubt: StaleReplicaGuard | None) -> None:
        """What this node has to know before it votes; None if it has forgotten nothing."""
        self._doubt = doubt

    def acknowledged_by(self, peer: int) -> int:
        """As leader, up to which index a peer has said that it has the log; else 0."""
        peers = self._core.status().peers if self._core_role == RaftRole.LEADER else ()
        return next((each.matched for each in peers if each.id == peer), 0)

    def set_reluctant(self, reluctant: bool) -> None:
        """Whether this node leaves elections to the others for a while."""
        self._is_reluctant = reluctant

    def fall_silent(self) -> None:
        """Neither lead nor stand for election for a while; again before its end for longer.

        A leader asks another node to stand, which then need not wait for its silence to be noticed.
        """
        successor = successor_of(self._core.status())
        if successor:
            self._core.nominate(successor)
            self._pump()
        self._silent_until_tick = self._tick_count + self._patience.silent_ticks
        self._show(self._shown.term)

    # -- appends ----------------------------------------------------------------------------------

    def _receive_append(self, peer: int, append: Append) -> None:
        found = self._inbox.add(peer, append)
        if isinstance(found, FutureBlock):
            self._alarm_about_clock(peer, found)
        elif found is not None:
            self._actions.append(found)
        self._drain(peer)

    def _alarm_about_clock(self, peer: int, block: FutureBlock) -> None:
        if self._last_clock_alarm == (block.term, block.index):
            return  # the leader sends it again and again
        self._last_clock_alarm = (block.term, block.index)
        ahead_ms = block.ahead_ns // 1_000_000
        detail = f"block for index {block.index} is {ahead_ms} ms ahead of this node's clock"
        self._actions.append(Alarm(AlarmKind.BLOCK_FROM_THE_FUTURE, peer, block.term, detail))

    def _drain(self, peer: int) -> None:
        """Step whatever of this peer may be stepped."""
        while (item := self._inbox.next(peer)) is not None:
            if isinstance(item, Check):
                self._actions.append(item)
                return
            if isinstance(item, FutureBlock):
                self._alarm_about_clock(peer, item)
            else:
                self._step(peer, item.frame)

    def _step(self, peer: int, frame: FrameInfo) -> None:
        try:
            self._core.step(peer, frame)
        except RaftFrameError as error:
            self._actions.append(Refused(peer, error.reason, str(error)))
        self._pump()

    # -- the core's work --------------------------------------------------------------------------

    def _pump(self) -> None:
        while (ready := self._core.ready()) is not None:
            self._take(ready)
            if self._chain.next_change:
                self._candidature.heed(self._core_role)
        # A range can be wanted although nothing is ready.
        if self._leader_id == self._raft_id and (wanted := self._core.wanted()):
            self._actions += starmap(Fetch, wanted)

    def _take(self, ready: Ready) -> None:
        self._note_roles(ready)
        if messages := ready.messages_now:
            self._send(messages)
        self._write(ready)
        if committed := ready.committed:
            self._commit(committed)
        if wanted := ready.wanted:
            self._actions += starmap(Fetch, wanted)
        if reads := ready.read_states:
            self._actions += starmap(ReadReady, reads)

    def _note_roles(self, ready: Ready) -> None:
        hard_state, soft_state = ready.hard_state, ready.soft_state
        term = self._shown.term if hard_state is None else max(self._shown.term, hard_state[0])
        if soft_state is None and term == self._shown.term:
            return  # a commit index, as for each block
        if soft_state is not None:
            if self._leader_id:
                self._leaderless_tick = self._tick_count
            self._leader_id, self._core_role = soft_state
        self._show(term)

    def _show(self, term: int) -> None:
        role, leader_id = _ROLES[self._core_role], self._leader_id
        if self._is_silent():
            role, leader_id = Role.FOLLOWER, 0
        shown = Changed(role, term, leader_id)
        if shown == self._shown:
            return
        self._own_first_index = None
        self.role, self.may_propose = role, False
        self._progress_tick = self._tick_count
        self._shown = shown
        self._actions.append(shown)

    def _is_silent(self) -> bool:
        return self._tick_count < self._silent_until_tick and self._core_role == RaftRole.LEADER

    def _send(self, messages: Sequence[tuple[int, bool, bytes]]) -> None:
        unsaid = self._unsaid()
        for to, bulk, frame in messages:
            if frame[MESSAGE_TYPE_OFFSET] not in unsaid:
                self._actions.append(Send(to, bulk, frame))

    def _unsaid(self) -> frozenset[int]:
        """Types of frames that do not leave now: rules 3, 7 and 8."""
        if self._is_silent():
            return LEADER_WORD_BYTES
        if self._doubt is not None:
            unsaid = unsaid_in_doubt(self._doubt, self._shown.term, self.log_end)
            if unsaid:
                return unsaid
        waited = self._tick_count - self._leaderless_tick
        if self._is_reluctant and waited < self._patience.reluctant_ticks:
            return PRE_VOTE
        return frozenset()

    def _write(self, ready: Ready) -> None:
        if entries := ready.entries:
            for _, _, payload in entries:
                self._uncommitted_bytes += len(payload)
            self._uncommitted_bytes -= self._chain.extend(entries)
        persist = self._writes.add(ready, self._chain.next_change)
        if persist is not None:
            self._actions.append(persist)
        else:
            self._release(0)

    def _release(self, number: int) -> None:
        written = self._writes.finish(number)
        if written:
            self._core.on_persist(written[-1].number)
        for one in written:
            if one.messages:
                self._send(one.messages)

    def _commit(self, committed: Sequence[tuple[int, int, bytes]]) -> None:
        entries = tuple(starmap(CommittedEntry, committed))
        self._commit_index = entries[-1].index
        for entry in entries:
            self._uncommitted_bytes -= len(entry.payload)
        self._progress_tick = self._tick_count
        self._actions.append(Commit(entries))

    # -- leading ----------------------------------------------------------------------------------

    def _allow_proposals(self) -> None:
        if self.may_propose or self.role is not Role.LEADER:
            return
        if self._own_first_index is None:
            first_index, term = self._core.term_runs()[-1]
            if term != self._shown.term:
                return
            self._own_first_index = first_index
        if self._applied_index >= self._own_first_index:
            self.may_propose = True
            self._actions.append(MayPropose(self._shown.term))

    def _watch_progress(self) -> None:
        """Rule 3: fall silent when nothing commits, speak again when the time is over."""
        if self._silent_until_tick == self._tick_count:
            self._show(self._shown.term)
            self._allow_proposals()
        waits = self._chain.last > self._commit_index
        if self.role is not Role.LEADER or not waits:
            self._progress_tick = self._tick_count
        elif self._tick_count - self._progress_tick >= self._patience.stalled_ticks:
            detail = f"{self.uncommitted_entries} entries wait and none commits"
            self._actions.append(
                Alarm(AlarmKind.STALLED_LEADER, self._raft_id, self._shown.term, detail)
            )
            self.fall_silent()
