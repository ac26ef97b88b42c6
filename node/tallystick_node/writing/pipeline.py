"""The leader's write pipeline, from a submitted message to its response.

A *message* is one or more concatenated envelopes, up to 1 MiB. Its stages are:

    submit ─▶ waiting ─▶ verify (worker thread, batched across all waiting messages)
           ─▶ ready ─▶ order (one block = one Raft entry) ─▶ committed ─▶ applied ─▶ respond

Everything except verification runs on the event loop, and nothing here loops over records or
envelopes. The last stage is in responder.py.

Group commit keeps each small message from costing its own fsync:

- Small messages: one block is uncommitted between nearby nodes, and several between distant nodes.
  The next group waits, unverified, for more messages (group_commit.py). A single request never
  waits. On a direct connection it takes the fast path, and is verified and proposed as it is read.
- Bulk load: half a block is proposed without waiting.

The uncommitted blocks are limited to a *window* of under a second of the measured throughput.
Nothing can overtake a block in the log, so other messages wait in the fair queue.

Invariants:

1. Each message gets exactly one response: the outcomes from its block, or a rejection.
2. No envelope is reported as ordered before this node has applied it, which is after a majority has
   persisted it.
3. When leadership is lost, every in-flight message gets UNAVAILABLE: its outcome is unknown to this
   node, and resending the same bytes is always safe.
4. Scheduling is fair by connection before verification, and by signer after it (fair_queue.py). A
   block can cite only a few records, so citations are charged as bytes and no party can exhaust
   them.
5. The messages in the pipeline total at most ``MAX_IN_FLIGHT_BYTES``. This includes those of
   disconnected clients: a message is charged until it leaves the pipeline.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple, Protocol

import structlog
from tallystick_core import Admission, Applied, build_block

from tallystick_ledger.codes import Code
from tallystick_node.consensus.replica import ChainTip, CommittedEntry
from tallystick_node.errors import AdmissionError, NotLeaderError, ProposalRefusedError
from tallystick_node.fair_queue import ConnectionTable, FairQueue, Reputation
from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import (
    BULK_ENTRIES_IN_FLIGHT,
    CORRECTION_BYTES,
    FAIR_QUANTUM_BYTES,
    MAX_BLOCK_BODY_BYTES,
    MAX_SIGNER_BYTES,
    MAX_UNCOMMITTED_BLOCK_BYTES,
    NEW_CONNECTION_BATCH_BYTES,
    SMALL_VERIFY_BYTES,
    UNVERIFIED_BYTES,
)
from tallystick_node.metrics import WritePathMetrics
from tallystick_node.writing.full_disk_admission import FullDiskAdmission
from tallystick_node.writing.group_commit import GroupCommit
from tallystick_node.writing.old_corrections import OldCorrections, submit_others
from tallystick_node.writing.pending_upgrade import PendingUpgrade
from tallystick_node.writing.quota_enforcement import WriteQuota, find_payer
from tallystick_node.writing.responder import Responder
from tallystick_node.writing.responses import (
    NOTHING_ORDERED,
    OUTCOME,
    Lookups,
    count_bad_signatures,
    first_id_time_ns,
    future_id_time_ns,
    reject_message,
    reject_untrusted,
)
from tallystick_node.writing.submission import ProposedBlock, Submission
from tallystick_node.writing.verification_batches import next_batch
from tallystick_node.writing.verify import Verifier
from tallystick_proto.transport.wire import LeaderHint, SubmitResponse

log = structlog.get_logger(__name__)


class Proposer(Protocol):
    """The part of the replica that the pipeline uses."""

    @property
    def may_propose(self) -> bool:
        """Whether this node is the leader and has applied its term's first entry."""

    @property
    def tip(self) -> ChainTip:
        """The sequence number, earliest timestamp and rules version for the next block."""

    def propose(self, block: bytes, tip: ChainTip) -> tuple[int, int]:
        """Appends a block to the leader's log and returns its term and index."""


class _Uncommitted(NamedTuple):
    """A block's weight, and the weight of all uncommitted blocks just after it was proposed."""

    weight_bytes: int
    in_flight_bytes: int


@dataclass(kw_only=True, eq=False)
class Pipeline:
    """Admits, verifies, batches and proposes envelopes, and builds the responses.

    Idle unless the node is the leader. Call all methods on the event loop.

    Attributes:
        proposer: The replica that blocks are proposed to.
        verifier: Admits messages and verifies their signatures.
        duplicate_lookup: Looks up the original results of resubmitted envelopes.
        metrics: Latency histograms for each phase.
        clock_ns: Returns the later of the wall clock and log time.
        leader_hint: Returns the leader's id and address.
        connections: The client connections' quotas and reputations.
        yields_leadership: Called with the time of an id that is in this node's future. Returns
            whether the node is transferring leadership because its peers would accept the id.
        clock_jump_left_ms: Called with the time of an id. Returns how long the node will ignore a
            jump of its clock to that time, or 0.
        full_disk: Decides what is still ordered while the disks are full.
        write_quota: The per-principal log quota, or None for no quota.
        all_know_rules: Returns whether all nodes support a rules version.
        old_corrections: Finds corrections to refuse, if nodes may delete old log.
        on_failure: Called with the error that made a request fail.
    """

    proposer: Proposer
    verifier: Verifier
    duplicate_lookup: Lookups
    metrics: WritePathMetrics
    clock_ns: Callable[[], int]
    leader_hint: Callable[[], LeaderHint | None]
    connections: ConnectionTable = field(default_factory=ConnectionTable)
    yields_leadership: Callable[[int], bool] = lambda _: False
    clock_jump_left_ms: Callable[[int], int] = lambda _: 0
    full_disk: FullDiskAdmission = field(default_factory=FullDiskAdmission)
    write_quota: WriteQuota | None = None
    all_know_rules: Callable[[int], bool] = lambda _: False
    old_corrections: OldCorrections | None = None
    on_failure: Callable[[BaseException], None] = lambda _: None

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting: FairQueue[Submission] = FairQueue()
        self._ready: FairQueue[Submission] = FairQueue()
        self._proposed: dict[int, ProposedBlock] = {}
        self._uncommitted: dict[int, _Uncommitted] = {}  # by log index
        self._uncommitted_bytes = 0
        self._group_commit = GroupCommit(self._loop.call_later, self._on_wait_ended)
        self._upgrade = PendingUpgrade(self.verifier.kernel)
        self._leading = False
        self._window_full_s = -math.inf  # when the window last held messages back
        self._wake = asyncio.Event()
        self._latest_valid_until_ns = 0
        self._responder = Responder(
            duplicate_lookup=self.duplicate_lookup,
            log_time_ns=lambda: self.proposer.tip.min_next_timestamp_ns,
            clock_ns=self.clock_ns,
            leader_hint=self.leader_hint,
            on_failure=self.on_failure,
        )

    # -- submission ------------------------------------------------------------------------------

    @property
    def idle(self) -> bool:
        """Whether no message is queued or proposed."""
        is_queued = self._waiting.size_bytes or self._ready.size_bytes or self._upgrade.group
        return not (is_queued or self._proposed)

    @property
    def latest_valid_until_ns(self) -> int:
        """The latest expiry among the client envelopes that were admitted."""
        return self._latest_valid_until_ns

    def is_blocked(self, connection: str) -> bool:
        """Returns whether the connection is blocked for sending invalid signatures."""
        return self.connections.is_blocked(connection)

    async def submit(self, message: bytes, connection: str = "") -> SubmitResponse:
        """Submits a message of envelopes and returns the response.

        The arguments are as for `enqueue`. Rejections are returned as responses, not raised.
        """
        taken = self.enqueue(message, connection)
        if isinstance(taken, SubmitResponse):
            return taken
        try:
            return await asyncio.shield(taken.reply)
        except asyncio.CancelledError:
            taken.abandoned = True
            raise

    def enqueue(
        self, message: bytes, connection: str, *, fast_path: bool = False
    ) -> Submission | SubmitResponse:
        """Queues a message and returns its submission, or an immediate rejection.

        Args:
            message: Concatenated envelopes, from 1 byte to 1 MiB.
            connection: The name of the client's connection, or empty for the node's own messages.
            fast_path: Allows the fast path, which may propose a small message before returning.
        """
        if not self._leading:
            response = reject_message(message, Code.NOT_LEADER, leader=self.leader_hint())
            left_ms = self.clock_jump_left_ms(first_id_time_ns(message))
            return self._count_response(replace(response, clock_jump_left_ms=left_ms))
        if len(message) > MAX_BLOCK_BODY_BYTES:
            return self._count_response(reject_message(message, Code.TOO_LARGE))
        if not message:
            return self._count_response(reject_message(message, Code.MALFORMED))
        size = len(message)
        if not self.connections.admit(connection, size):
            return self._count_response(reject_message(message, Code.OVERLOADED))
        future: asyncio.Future[SubmitResponse] = self._loop.create_future()
        # Release the charge when the message leaves the pipeline, not when its client disconnects.
        # Otherwise a client could fill the queues by sending and cancelling.
        future.add_done_callback(lambda reply: self._on_finished(reply, connection, size))
        submission = Submission(message, connection, future, self._loop.time())
        if fast_path and size <= SMALL_VERIFY_BYTES and self._can_use_fast_path(connection):
            self._propose_fast_path(submission)
            return submission
        self._waiting.push(connection, submission, size)
        self._group_commit.on_arrival(len(self._waiting) + len(self._ready))
        if not self._may_wait:
            self._wake.set()
        return submission

    def _on_finished(
        self, reply: asyncio.Future[SubmitResponse], connection: str, size: int
    ) -> None:
        self.connections.release(connection, size)
        if not reply.cancelled():
            self._count_response(reply.result())

    def _count_response(self, response: SubmitResponse) -> SubmitResponse:
        self.metrics.count_rejections(response.outcomes[0 :: OUTCOME.size])
        return response

    async def run(self) -> None:
        """Verifies queued messages and proposes blocks, until cancelled."""
        while True:
            await self._wake.wait()
            while self._waiting and not self._may_wait:
                await self._verify_next()
            self._wake.clear()  # cleared last: it also signals that a batch is being verified

    def _can_use_fast_path(self, connection: str) -> bool:
        """Returns whether a message may take the fast path: its connection has sent valid
        signatures before, and there is no other load.
        """
        if self._wake.is_set() or self._group_commit.expects_more_messages or not self.idle:
            return False
        return (
            self.proposer.may_propose
            and self.connections.reputation(connection) is Reputation.KNOWN
        )

    def _propose_fast_path(self, submission: Submission) -> None:
        try:
            submission.admitted_ns = self.clock_ns()
            admission = self.verifier.check([submission.message], submission.admitted_ns)
            took_s = self._loop.time() - submission.arrived_s
            if self._is_ready(submission, admission, 0):
                self._propose([submission])
            self.metrics.verify.observe(took_s)
        except AdmissionError as error:
            self._responder.fail(submission, error)
        except BaseException as error:  # noqa: BLE001 - as in `run`; includes Rust panics
            fatal("pipeline", error)
        if self.idle:  # rejected: disable the fast path, or a flood could block the loop
            self._wake.set()

    @property
    def _may_wait(self) -> bool:
        """Whether verification can be deferred until the group-commit wait ends."""
        return self._group_commit.is_collecting and self._waiting.size_bytes < UNVERIFIED_BYTES

    async def _verify_next(self) -> None:
        """Verifies one batch of messages and proposes what is ready."""
        reputation, batch = next_batch(self._waiting, self.connections)
        if batch:  # otherwise their clients disconnected, but other messages may be ready
            started_s = self._loop.time()
            await self._verify(reputation, batch)
            self.metrics.verify.observe(self._loop.time() - started_s)
        self._propose_blocks()

    async def _verify(self, reputation: Reputation, batch: list[Submission]) -> None:
        now_ns = self.clock_ns()
        for submission in batch:
            submission.admitted_ns = now_ns
        try:
            if reputation is Reputation.BARRED:
                # It was queued before its connection was blocked.
                self._responder.refuse(batch[0], Code.OVERLOADED)
            elif (
                reputation is Reputation.NEW and len(batch[0].message) > NEW_CONNECTION_BATCH_BYTES
            ):
                await self._verify_untrusted(batch[0], now_ns)
            else:
                # Not inline with a backlog, where such batches would starve the event loop.
                is_quiet = reputation is Reputation.KNOWN and not self._waiting
                messages = [submission.message for submission in batch]
                admission = await self.verifier.check_batch(messages, now_ns, is_quiet=is_quiet)
                for position, submission in enumerate(batch):
                    self._on_verified(submission, admission, position)
        except AdmissionError as error:
            if len(batch) == 1:
                self._responder.fail(batch[0], error)
            else:  # only the message that caused it may fail
                for submission in batch:
                    await self._verify(reputation, [submission])

    async def _verify_untrusted(self, submission: Submission, now_ns: int) -> None:
        """Verifies a large message from a new connection, sampling its signatures first."""
        found = await self.verifier.check_untrusted_in_thread(submission.message, now_ns)
        if not found.bad:
            self._on_verified(submission, found.admission, 0)
            return
        self.connections.penalize(submission.connection, len(found.bad), bar=True)
        if not submission.reply.done():
            submission.reply.set_result(reject_untrusted(found.admission.codes(0), found.bad))

    def _on_verified(self, submission: Submission, admission: Admission, position: int) -> None:
        """Queues a verified message for inclusion in a block, unless it was rejected."""
        if self._is_ready(submission, admission, position):
            self._ready.push(submission.payer, submission, submission.weight_bytes)

    def _is_ready(self, submission: Submission, admission: Admission, position: int) -> bool:
        """Returns whether a verified message should go into a block. If not, responds to it."""
        submission.storage_full = bool(submission.connection) and self.full_disk.refuses(
            submission.message, is_verified=admission.ok_count(position) > 0
        )
        find_payer(submission, admission, position, self.write_quota)
        ordered = admission.ok_count(position)
        if submission.connection:
            if bad := count_bad_signatures(admission.codes(position)):
                self.connections.penalize(submission.connection, bad)
            elif ordered:
                self.connections.mark_trusted(submission.connection)
        if submission.reply.done():
            return False
        future_ns = future_id_time_ns(admission, position) if submission.connection else 0
        if future_ns and self.yields_leadership(future_ns):
            # None of it was ordered, so the client can resend all of it to the next leader.
            submission.reply.set_result(reject_message(submission.message, Code.NOT_LEADER))
            return False
        submission.clock_jump_left_ms = self.clock_jump_left_ms(future_ns) if future_ns else 0
        submission.admission = admission
        submission.position = position
        submission.ordered_envelopes = ordered
        submission.ordered_records = admission.ok_records(position)
        submission.upgrades_to = admission.upgrades_to(position)
        submission.changes_members = admission.changes_members(position)
        self.metrics.admit.observe(self._loop.time() - submission.arrived_s)
        if submission.ordered_envelopes == 0:
            self._responder.respond_later(submission, NOTHING_ORDERED)
            return False
        if not self._leading:
            self._responder.fail_unavailable(submission)
            return False
        submission.body = admission.body(position)
        self._upgrade.judge(submission)  # so that only a quorum can make other messages wait
        extra_bytes = CORRECTION_BYTES * admission.ok_extra_work(position)
        submission.weight_bytes = min(len(submission.body) + extra_bytes, MAX_BLOCK_BODY_BYTES)
        if (refusal := self._rejection_code(submission)) is not None:
            self._responder.refuse(submission, refusal)
            return False
        if submission.connection:
            self.full_disk.charge(submission.message)
            # Clients only: otherwise each tick's own expiry would require another tick.
            self._latest_valid_until_ns = max(
                self._latest_valid_until_ns, admission.max_valid_until_ns(position)
            )
        # Every correction has extra work, so a message without any needs no check.
        return not (extra_bytes and self._refuses_old_corrections(submission))

    def _refuses_old_corrections(self, submission: Submission) -> bool:
        """Returns whether a message has a correction that cannot be ordered now.

        If so, it responds to the message, whose other envelopes are submitted separately.
        """
        check, admission = self.old_corrections, submission.admission
        if check is None or admission is None:
            return False
        # A leader may propose only once it has applied the entries of all earlier leaders.
        refusals = check.refusals(submission, admission, is_current=self.proposer.may_propose)
        if refusals:
            build = partial(submit_others, submission, admission, refusals, self.submit)
            self._responder.respond_with(submission, build)
        return bool(refusals)

    def _rejection_code(self, submission: Submission) -> Code | None:
        """Returns the code with which to reject a verified message, or None."""
        if submission.changes_members and submission.connection:
            return Code.MALFORMED  # only the leader may propose a membership change
        if self._is_next_version(submission.upgrades_to) and not self.all_know_rules(
            submission.upgrades_to
        ):
            log.warning(
                "not all nodes support the new rules version yet", version=submission.upgrades_to
            )
            return Code.UNAVAILABLE
        waiting_bytes = self._ready.queued_bytes(submission.payer)
        has_room = waiting_bytes + submission.weight_bytes <= MAX_SIGNER_BYTES
        return None if has_room else Code.OVERLOADED

    # -- ordering --------------------------------------------------------------------------------

    def _propose_blocks(self) -> None:
        """Proposes blocks from the verified messages, up to the limit on uncommitted entries."""
        if self._upgrade.group and not self._propose(self._upgrade.take()):
            return
        while self._ready and self._leading and self.proposer.may_propose:
            if not self._is_next_block_due() or not self._propose(self._next_group()):
                return

    @property
    def _full_block_bytes(self) -> int:
        """The size up to which messages share a block."""
        share_bytes = self._group_commit.pacer.window_bytes // BULK_ENTRIES_IN_FLIGHT
        return min(share_bytes, MAX_BLOCK_BODY_BYTES)

    def _is_next_block_due(self) -> bool:
        size_bytes = min(self._ready.size_bytes, MAX_BLOCK_BODY_BYTES)
        if self._uncommitted_bytes >= self._group_commit.pacer.window_bytes:
            self._window_full_s = self._loop.time()
            return False
        if self._uncommitted_bytes + size_bytes > MAX_UNCOMMITTED_BLOCK_BYTES:
            return False
        depth = self._group_commit.pacer.depth
        if size_bytes >= self._full_block_bytes // 2:
            return len(self._uncommitted) < depth - 1 + BULK_ENTRIES_IN_FLIGHT
        return len(self._uncommitted) < depth and not self._group_commit.is_collecting

    def _on_wait_ended(self) -> None:
        """Resumes verifying messages or proposing blocks when the group-commit wait ends."""
        if self._waiting:
            self._wake.set()
        else:
            self._propose_blocks()

    def _next_group(self) -> list[Submission]:
        """Takes the verified messages for the next block, in fair order.

        Abandoned messages are dropped. A rules upgrade or membership change gets a block of its
        own, and so does a message that is larger than a full block.
        """
        group: list[Submission] = []
        room = self._full_block_bytes
        while next_item := self._ready.pop_fitting(room if group else MAX_BLOCK_BODY_BYTES):
            submission = next_item[1]
            if submission.abandoned and not self._keeps_its_turn(submission):
                submission.reply.cancel()
            elif self._needs_own_block(submission) and group:
                self._ready.push_back(submission.payer, submission, submission.weight_bytes)
                break
            elif not submission.reply.done():
                room -= submission.weight_bytes
                group.append(submission)
                # Looking at another large message would give it the next turn.
                if room <= 0 or self._needs_own_block(submission):
                    break
        return group

    def _keeps_its_turn(self, submission: Submission) -> bool:
        """Returns whether an abandoned message is small, and has waited for the window.

        A large block can outlast a client's attempt. The client might then be between two attempts
        whenever the window opens.
        """
        has_waited = submission.arrived_s <= self._window_full_s
        return has_waited and submission.weight_bytes <= FAIR_QUANTUM_BYTES

    def _needs_own_block(self, submission: Submission) -> bool:
        return submission.changes_members or self._is_next_version(submission.upgrades_to)

    def _is_next_version(self, version: int) -> bool:
        """Returns whether `version` is the rules version after the current one."""
        return version > 0 and version == self.proposer.tip.rules_version + 1

    def _propose(self, group: list[Submission]) -> bool:
        """Builds and proposes a block, and returns whether more blocks can be proposed."""
        # A prefetch may have expired while its message was queued.
        group = [x for x in group if not (x.cites_old_records and self._refuses_old_corrections(x))]
        if not group:
            return True
        started_s = self._loop.time()
        tip = self.proposer.tip
        if self._upgrade.holds_back(group, tip, is_busy=bool(self._proposed)):
            return False
        is_upgrade = self._is_next_version(group[0].upgrades_to)
        if is_upgrade and (refusal := self._rejection_code(group[0])):
            self._responder.refuse(group[0], refusal)  # an older node has joined meanwhile
            return True
        envelopes = records = weight_bytes = 0
        timestamp_ns = max(self.clock_ns(), tip.min_next_timestamp_ns)
        for submission in group:
            envelopes += submission.ordered_envelopes
            records += submission.ordered_records
            weight_bytes += submission.weight_bytes
            # If the clock has stepped back, followers would find an admitted id in the future.
            timestamp_ns = max(timestamp_ns, submission.admitted_ns)
        version = tip.rules_version + is_upgrade
        block = build_block(
            [submission.body for submission in group],
            timestamp_ns=timestamp_ns,
            first_sequence=tip.next_sequence,
            rules_version=version,
            envelope_count=envelopes,
            record_count=records,
        )
        after = ChainTip(tip.next_sequence + records, timestamp_ns + records, version)
        try:
            term, index = self.proposer.propose(block, after)
        except NotLeaderError:
            self.leadership_changed(leading=False)
            for submission in group:
                self._responder.fail_unavailable(submission)
            return False
        except ProposalRefusedError:
            # Raft has too much uncommitted data. Retry the same messages first.
            for submission in reversed(group):
                self._ready.push_back(submission.payer, submission, submission.weight_bytes)
            self._group_commit.on_proposal_dropped()
            return False
        self._uncommitted_bytes += weight_bytes
        self._uncommitted[index] = _Uncommitted(weight_bytes, self._uncommitted_bytes)
        self._group_commit.on_proposed(len(group))
        self._proposed[index] = ProposedBlock(term, group, self._loop.time())
        self.metrics.order.observe(self._loop.time() - started_s)
        return True

    # -- log events ------------------------------------------------------------------------------

    def on_committed(self, entries: Sequence[CommittedEntry]) -> None:
        """Handles committed entries by proposing the next block, if one is ready."""
        for entry in entries:
            proposed = self._proposed.get(entry.index)
            if proposed is None:
                continue
            weight_bytes, in_flight_bytes = self._uncommitted.pop(entry.index)
            self._uncommitted_bytes -= weight_bytes
            now_s = self._loop.time()
            took_s = now_s - proposed.proposed_s
            self._group_commit.pacer.record(took_s, now_s)
            self._group_commit.pacer.record_throughput(weight_bytes, took_s, in_flight_bytes)
            self.metrics.replicate.observe(took_s)
            if not self._uncommitted:
                self._group_commit.on_committed(took_s)
            self._propose_blocks()

    def on_applied(self, index: int, term: int, applied: Applied | None) -> None:
        """Responds to the submissions in an applied block.

        `term` is the applied entry's term. `applied` is None for an entry without a block.
        """
        self.full_disk.renew_if_not_full()
        if self._upgrade.group:
            self._loop.call_soon(self._propose_blocks)
        proposed = self._proposed.pop(index, None)
        if proposed is None:
            return
        if applied is None or proposed.term != term:
            for submission in proposed.submissions:
                self._responder.fail_unavailable(submission)
            return
        self._responder.respond_to_block(proposed.submissions, applied)
        self.metrics.answer.observe(self._loop.time() - proposed.proposed_s)

    def leadership_changed(self, *, leading: bool) -> None:
        """Starts proposing blocks on becoming leader, or fails all pending submissions on losing
        leadership.
        """
        self._leading = leading
        if leading:
            self._propose_blocks()
            return
        for submission in self._waiting.drain() + self._ready.drain() + self._upgrade.take():
            self._responder.fail_unavailable(submission)
        for proposed in self._proposed.values():
            for submission in proposed.submissions:
                self._responder.fail_unavailable(submission)
        self._proposed.clear()
        self._uncommitted.clear()
        self._uncommitted_bytes = 0
        self._group_commit.reset()
