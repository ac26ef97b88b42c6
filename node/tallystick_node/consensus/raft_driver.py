"""The sans-I/O consensus layer: the Raft core plus the ledger's own rules.

Inputs are method calls: a tick, a frame from an authenticated peer, a validation result, a
completed write, an applied index, a proposal or a read. Each ends in `_drain_ready`, which drains
the core's `Ready` batches and turns them into actions. `take_actions` returns those in order, and
the replica runs them and calls back. The simulator drives the same class.

These rules are enforced here and nowhere else:

1. A block reaches the core only after its stateless checks (append_validation_queue.py). An invalid
   block raises an alarm with evidence, and its leader is distrusted for that term.
2. A block too far ahead of this node's clock is dropped with an alarm, but its leader is not
   distrusted: a wrong clock is not malice. A timestamp that a majority of nodes accepts is never
   too far ahead. The caller supplies that bound (peers/health_probes.py); the sender cannot.
3. A leader that makes no progress for a long time, although a quorum responds, goes silent so that
   another is elected, and does not campaign for a while. This is how a leader whose clock is ahead
   gets replaced (rule 2). The timers are in stalled_leader.py.
4. Messages that promise durability are sent only after `on_persisted`. A new commit index alone
   triggers neither a write nor a message; it is piggybacked on the next one.
5. A leader proposes only after it has applied its own term's first entry, and each proposal extends
   the last block in its log.
6. The core learns that an entry is applied only through `on_applied`. Entries that may still be
   overwritten remain tracked.
7. A reluctant node (`defer_campaigns`) lets others campaign first. It still votes, and campaigns if
   no other node wins, since its log may be the only electable one.
8. A possibly stale replica takes part in elections only as stale_replica.py allows.
9. Membership changes are blocks in the log, protected by the five guards in membership.py.
10. A leader sends entries again only after the follower has rejected an append (sent_entries.py).
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from itertools import starmap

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
    CheckBlocks,
    Commit,
    CommittedEntry,
    FetchEntries,
    FrameRejected,
    MayPropose,
    ReadReady,
    Role,
    RoleChanged,
    Send,
)
from tallystick_node.consensus.append_validation_queue import (
    AppendQueue,
    FutureBlock,
    Passes,
    QueuedAppend,
    parse_append,
)
from tallystick_node.consensus.block_continuity import (
    ChainTip,
    ChainTracker,
    changes_members,
    parse_block,
)
from tallystick_node.consensus.elections import (
    LEADER_MESSAGE_BYTES,
    LEADER_MESSAGES,
    MESSAGE_TYPE_OFFSET,
    PRE_VOTE,
    ROLES,
    CampaignGuard,
    Timeouts,
    may_process,
    suppressed_while_stale,
)
from tallystick_node.consensus.pending_writes import PendingWrites
from tallystick_node.consensus.sent_entries import SentEntries
from tallystick_node.consensus.stale_replica import LogEnd, StaleReplicaGuard
from tallystick_node.consensus.stalled_leader import ElectionPause, StallDetector
from tallystick_node.consensus.successors import pick_successor
from tallystick_node.errors import NotLeaderError
from tallystick_node.storage.row_encoding import LogEntry


class Consensus:
    """One node's consensus logic, without I/O. Not thread-safe.

    Attributes:
        role: The node's role. A silent leader is reported as a follower.
        may_propose: Whether this node is the leader and has applied its term's first entry.
    """

    def __init__(
        self,
        core: RaftCore,
        *,
        raft_id: int,
        applied_index: int,
        applied_tip: ChainTip,
        tail: Sequence[LogEntry],
        timeouts: Timeouts,
    ) -> None:
        """Wraps a new, unused Raft core that was restored from the same log.

        `applied_tip` is the chain tip at the kernel's `applied_index`, and `tail` all entries after
        it.
        """
        self._core = core
        self._raft_id = raft_id
        self._timeouts = timeouts
        self._chain = ChainTracker(applied_index, core.term_at(applied_index), applied_tip)
        self._chain.extend((entry.index, entry.term, entry.payload) for entry in tail)
        self._uncommitted_bytes = sum(len(entry.payload) for entry in tail)
        self._append_queue = AppendQueue(self._chain, core)
        self._actions: list[Action] = []
        self._writes = PendingWrites(applied_index)
        self._sent = SentEntries()
        self._campaign_guard = CampaignGuard(core, self._chain, self._writes)
        self._deferred_timeout_now: tuple[int, FrameInfo] | None = None
        self._commit_index = applied_index
        self._applied_index = applied_index
        self._core_role = RaftRole.FOLLOWER
        self._leader_id = 0
        self._reported_role = RoleChanged(Role.FOLLOWER, core.status().term, 0)
        self.role, self.may_propose = Role.FOLLOWER, False
        self._own_first_index: int | None = None
        self._tick_count = 0
        self._stall = StallDetector(core, raft_id, timeouts)
        self._pause = ElectionPause(timeouts)
        self._is_reluctant = False
        self.fit_peers = frozenset[int]()
        self._stale_guard: StaleReplicaGuard | None = None
        self._leaderless_tick = 0
        self._last_clock_alarm = (0, 0)
        self._drain_ready()

    # -- state ------------------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self._reported_role.term

    @property
    def leader_id(self) -> int:
        """The Raft id of the current leader, or 0 if unknown."""
        return self._reported_role.leader_id

    @property
    def tip(self) -> ChainTip:
        """The constraints on the next block, given all log entries, committed or not."""
        return self._chain.tip

    @property
    def applied_end(self) -> LogEnd:
        return self._core.term_at(self._applied_index), self._applied_index

    @property
    def log_end(self) -> LogEnd:
        link = self._chain.entry_at(self._chain.last)
        return (link.term if link else 0, self._chain.last)

    @property
    def last_index(self) -> int:
        return self._chain.last

    @property
    def commit_index(self) -> int:
        """The index of the last entry that was handed over to be applied."""
        return self._commit_index

    @property
    def applied_index(self) -> int:
        return self._applied_index

    @property
    def durable_commit_index(self) -> int:
        """The commit index that this node would still know after a restart."""
        return self._writes.durable_commit_index

    @property
    def has_pending_writes(self) -> bool:
        return self._writes.has_writes

    @property
    def may_change_members(self) -> bool:
        """Whether this node may propose and no membership change is pending."""
        return self.may_propose and not self._chain.next_change

    @property
    def uncommitted_bytes(self) -> int:
        return self._uncommitted_bytes

    @property
    def uncommitted_entries(self) -> int:
        return self._chain.last - self._commit_index

    @property
    def sits_out_elections(self) -> bool:
        return self._pause.is_active

    def backlog_bytes(self, peer: int) -> int:
        """Returns the size of the appends from `peer` that are waiting for validation."""
        return self._append_queue.size_bytes(peer)

    def status(self) -> RaftStatus:
        return self._core.status()

    def take_actions(self) -> list[Action]:
        """Returns and clears the pending actions, which must be run in order."""
        actions, self._actions = self._actions, []
        return actions

    # -- inputs -----------------------------------------------------------------------------------

    def tick(self) -> None:
        self._tick_count += 1
        has_pause_ended = self._pause.tick(has_leader=self.leader_id != 0)
        takes_part = not self.sits_out_elections
        may_campaign = takes_part and self._campaign_guard.is_allowed(
            self._stale_guard, self.log_end
        )
        self._core.allow_campaigns(may_campaign)
        if may_campaign and self._campaign_guard.has_nobody_to_wait_for(self._reported_role.term):
            self._core.campaign()
        # followers keep ticking, so their leader lease expires
        if takes_part or self._core_role != RaftRole.LEADER:
            self._core.tick()
        self._drain_ready()
        if has_pause_ended:
            self._report_role(self._reported_role.term)
            self._allow_proposals()
        self._check_progress()

    def receive(self, peer: int, frame: bytes, now_ns: int, max_accepted_ns: int = 0) -> None:
        """Handles a frame from an authenticated peer.

        Args:
            peer: The sender's Raft id, according to its certificate.
            frame: The unvalidated bytes.
            now_ns: The local time. Used only for appends, as is `max_accepted_ns`.
            max_accepted_ns: The latest block timestamp that the other nodes would accept.
        """
        try:
            parsed = RaftCore.peek(frame)
        except RaftFrameError as error:
            self._actions.append(FrameRejected(peer, error.reason, str(error)))
            return
        if parsed.sender != peer:
            detail = f"node {peer} sent a frame claiming to be node {parsed.sender}"
            self._actions.append(FrameRejected(peer, "forged", detail))
            return
        kind = parsed.msg_type
        if kind in LEADER_MESSAGES and self._append_queue.is_distrusted(peer, parsed.term):
            return
        if self._stale_guard is not None and not may_process(
            self._stale_guard, parsed, self.log_end
        ):
            return
        if self._chain.next_change and kind == RaftMessageType.TIMEOUT_NOW:
            self._deferred_timeout_now = (peer, parsed)
            self._resume_campaigns()
            return
        if kind == RaftMessageType.APPEND and (
            parsed.entry_count or self._append_queue.is_waiting(peer)
        ):
            latest_ns = max(now_ns + self._timeouts.max_clock_ahead_ns, max_accepted_ns)
            self._receive_append(peer, parse_append(parsed, len(frame), now_ns, latest_ns))
        else:
            if parsed.reject and kind == RaftMessageType.APPEND_RESPONSE:
                self._sent.on_rejected(peer, parsed.index)
            self._step(peer, parsed)

    def receive_fast_path(self, peer: int, frame: bytes, now_ns: int, passes: Passes) -> bool:
        """Handles an append on the fast path (append_validation_queue.py), or returns False with no
        effect.
        """
        if peer != self._reported_role.leader_id or self._stale_guard is not None:
            return False
        latest_ns = now_ns + self._timeouts.max_clock_ahead_ns
        parsed = self._append_queue.fast_path_frame(
            peer, self._reported_role.term, frame, latest_ns, passes
        )
        if parsed is not None:
            self._step(peer, parsed)
        return parsed is not None

    def on_validated(self, ticket: int, bad: BadBlock | None) -> None:
        """Handles the result of a `CheckBlocks` action. `bad` is None if all blocks are valid."""
        origin = self._append_queue.ticket_sender(ticket)
        if origin is None:
            return  # the append was dropped meanwhile
        peer, term = origin
        if bad is None:
            self._append_queue.on_validated(ticket)
            self._drain_appends(peer)
            return
        self._append_queue.distrust(peer, term)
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
        """Appends a block to the leader's log and returns its term and index.

        `block` must extend `self.tip`, and `tip` is the expected chain tip after the block.

        Raises:
            NotLeaderError: This node is not the leader, or has not applied its term's first entry.
            ProposalDropped: Too much is uncommitted, a leadership transfer is in progress, or the
                block changes the membership while another change is unapplied.
            ValueError: The block does not extend the log, which is a bug in the caller.
        """
        if not self.may_propose:
            raise NotLeaderError(self.leader_id)
        place = parse_block(block)
        if place is None or not place.follows_tip(self._chain.tip) or place.tip != tip:
            raise ValueError(
                f"the block {place} does not extend the chain from {self._chain.tip} to {tip}"
            )
        if not self.may_change_members and changes_members(block):
            raise ProposalDropped("another membership change is in progress")
        term, index = self._core.propose(block)
        self._drain_ready()
        return term, index

    def read_index(self, context: bytes) -> None:
        """Starts a ReadIndex request. A `ReadReady` action follows, unless it is lost.

        Raises:
            NoLeader: No leader is known.
            ReadNotReady: This leader cannot serve reads yet.
        """
        self._core.read_index(context)
        self._drain_ready()

    def on_persisted(self, number: int) -> None:
        """Reports that the writes up to `number` are durable."""
        self._send_after_persist(number)
        self._drain_ready()

    def change_members(self, voters: AbstractSet[int], learners: AbstractSet[int]) -> None:
        """Switches the Raft core to a new membership. Call this before passing the change's log
        entry to `on_applied`.

        A leader that the change removes asks a successor to campaign immediately.

        Raises:
            ValueError: The configuration changes by more than one node.
        """
        successor = 0 if self._raft_id in voters else self._pick_successor()
        if successor:
            self._core.nominate(successor)
        self._core.apply_members(voters, learners)
        self._drain_ready()

    def on_applied(self, index: int) -> None:
        """Reports that the entries up to `index` have been applied.

        Raises:
            ValueError: `index` was not reported as committed, or is below the applied index.
        """
        self._core.advance_apply(index)
        self._core.trim(index)
        self._applied_index = index
        change = self._chain.next_change
        self._chain.discard_below(index)
        self._drain_ready()
        self._allow_proposals()
        if change != self._chain.next_change:
            self._resume_campaigns()

    def _resume_campaigns(self) -> None:
        """Allows campaigns again after a membership change is applied, and acts on any deferred
        TimeoutNow.
        """
        if self._campaign_guard.is_allowed(self._stale_guard, self.log_end):
            self._core.allow_campaigns(not self.sits_out_elections)
            timeout_now, self._deferred_timeout_now = self._deferred_timeout_now, None
            if timeout_now is not None:
                self._step(*timeout_now)

    def on_fetched(self, low: int, entries: Sequence[LogEntry]) -> None:
        """Supplies the entries that a `FetchEntries` action requested.

        `entries` is empty if the range is no longer in the log. Entries that were read before a
        truncation of the log are discarded.
        """
        current = all(
            entry.index <= self._chain.last and self._core.term_at(entry.index) == entry.term
            for entry in entries
        )
        rows = [(entry.index, entry.term, entry.payload) for entry in entries if current]
        self._core.fetched(low, rows)
        self._drain_ready()

    def on_unreachable(self, peer: int) -> None:
        """Reports that messages to `peer` may have been lost."""
        self._sent.on_unreachable(peer)
        self._stall.on_unreachable(peer)
        self._core.report_unreachable(peer)
        self._drain_ready()

    def transfer_leadership(self, avoid: int = 0, to: int = 0) -> int:
        """Starts a leadership transfer to the voter that `pick_successor` chooses.

        Returns:
            The target's Raft id, or 0 if this node is not the leader or no peer is active.
        """
        successor = self._pick_successor(avoid, to)
        if successor:
            self._core.transfer_leader(successor)
            self._drain_ready()
        return successor

    def _pick_successor(self, avoid: int = 0, to: int = 0) -> int:
        return pick_successor(self._core.status(), self.fit_peers, avoid, to)

    def set_stale_guard(self, stale_guard: StaleReplicaGuard | None) -> None:
        self._stale_guard = stale_guard

    def match_index(self, peer: int) -> int:
        """Returns the match index of `peer`, or 0 if this node is not the leader."""
        peers = self._core.status().peers if self._core_role == RaftRole.LEADER else ()
        return next((each.matched for each in peers if each.id == peer), 0)

    def defer_campaigns(self, reluctant: bool) -> None:
        """Sets whether this node lets other nodes campaign first."""
        self._is_reluctant = reluctant

    def step_down(self, *, has_stalled: bool = False) -> None:
        """Steps down and sits out elections for a while. Another call extends the pause.

        A leader asks a successor to campaign, so that it need not wait for the election timeout.
        """
        successor = self._pick_successor()
        if successor:
            self._core.nominate(successor)
            self._drain_ready()
        self._pause.start(has_stalled=has_stalled)
        self._report_role(self._reported_role.term)

    # -- appends ----------------------------------------------------------------------------------

    def _receive_append(self, peer: int, append: QueuedAppend) -> None:
        found = self._append_queue.add(peer, append)
        if isinstance(found, FutureBlock):
            self._alarm_about_clock(peer, found)
        elif found is not None:
            self._actions.append(found)
        self._drain_appends(peer)

    def _alarm_about_clock(self, peer: int, block: FutureBlock) -> None:
        if self._last_clock_alarm == (block.term, block.index):
            return  # the leader keeps resending it
        self._last_clock_alarm = (block.term, block.index)
        ahead_ms = block.ahead_ns // 1_000_000
        detail = f"block for index {block.index} is {ahead_ms} ms ahead of this node's clock"
        self._actions.append(Alarm(AlarmKind.BLOCK_FROM_THE_FUTURE, peer, block.term, detail))

    def _drain_appends(self, peer: int) -> None:
        """Passes the peer's queued appends to the Raft core, stopping at the first unvalidated
        one.
        """
        while (item := self._append_queue.next(peer)) is not None:
            if isinstance(item, CheckBlocks):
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
            self._actions.append(FrameRejected(peer, error.reason, str(error)))
        self._drain_ready()

    # -- Ready processing -------------------------------------------------------------------------

    def _drain_ready(self) -> None:
        while (ready := self._core.ready()) is not None:
            self._handle_ready(ready)
            if self._chain.next_change:
                self._campaign_guard.on_committed(self._core_role)
        # The core may need entries fetched even when there is no Ready.
        if self._leader_id == self._raft_id and (wanted := self._core.wanted()):
            self._actions += starmap(FetchEntries, wanted)

    def _handle_ready(self, ready: Ready) -> None:
        self._update_role(ready)
        if messages := ready.messages_now:
            self._send(messages)
        self._write(ready)
        if committed := ready.committed:
            self._commit(committed)
        if wanted := ready.wanted:
            self._actions += starmap(FetchEntries, wanted)
        if reads := ready.read_states:
            self._actions += starmap(ReadReady, reads)

    def _update_role(self, ready: Ready) -> None:
        hard_state, soft_state = ready.hard_state, ready.soft_state
        term = (
            self._reported_role.term
            if hard_state is None
            else max(self._reported_role.term, hard_state[0])
        )
        if soft_state is None and term == self._reported_role.term:
            return  # only the commit index changed, as on every block
        if soft_state is not None:
            if self._leader_id:
                self._leaderless_tick = self._tick_count
            self._leader_id, self._core_role = soft_state
        self._report_role(term)

    def _report_role(self, term: int) -> None:
        role, leader_id = ROLES[self._core_role], self._leader_id
        if self._is_stepped_down():
            role, leader_id = Role.FOLLOWER, 0
        role_change = RoleChanged(role, term, leader_id)
        if role_change == self._reported_role:
            return
        self._own_first_index = None
        self.role, self.may_propose = role, False
        self._stall.on_role_changed()
        self._reported_role = role_change
        self._actions.append(role_change)

    def _is_stepped_down(self) -> bool:
        return self.sits_out_elections and self._core_role == RaftRole.LEADER

    def _send(self, messages: Sequence[tuple[int, bool, bytes]]) -> None:
        suppressed = self._suppressed_types()
        for to, bulk, frame in messages:
            if frame[MESSAGE_TYPE_OFFSET] not in suppressed:
                trimmed = self._sent.trim(to, frame)
                self._stall.on_sent(to, len(trimmed))
                self._actions.append(Send(to, bulk, trimmed))

    def _suppressed_types(self) -> frozenset[int]:
        """Returns the Raft message types that this node must not send now, because it has stepped
        down, is letting others campaign first, or may be stale.
        """
        if self._is_stepped_down():
            return LEADER_MESSAGE_BYTES
        if self._stale_guard is not None:
            suppressed = suppressed_while_stale(
                self._stale_guard, self._reported_role.term, self.log_end
            )
            if suppressed:
                return suppressed
        waited = self._tick_count - self._leaderless_tick
        if self._is_reluctant and waited < self._timeouts.reluctant_ticks:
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
            self._send_after_persist(0)

    def _send_after_persist(self, number: int) -> None:
        written = self._writes.pop_durable(number)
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
        self._stall.on_committed(self._commit_index)
        self._actions.append(Commit(entries))

    # -- leading ----------------------------------------------------------------------------------

    def _allow_proposals(self) -> None:
        if self.may_propose or self.role is not Role.LEADER:
            return
        if self._own_first_index is None:
            first_index, term = self._core.term_runs()[-1]
            if term != self._reported_role.term:
                return
            self._own_first_index = first_index
        if self._applied_index >= self._own_first_index:
            self.may_propose = True
            self._actions.append(MayPropose(self._reported_role.term))

    def _check_progress(self) -> None:
        """Makes a leader step down if its pending entries have made no progress for too long."""
        if self.role is Role.LEADER and self.uncommitted_entries and self._stall.tick():
            detail = f"no commit progress, with {self.uncommitted_entries} entries pending"
            self._actions.append(
                Alarm(AlarmKind.STALLED_LEADER, self._raft_id, self._reported_role.term, detail)
            )
            self.step_down(has_stalled=True)
