"""The leader's write path: from a client's message to its answer.

Theory of operation. A *message* is one or more envelopes back to back (at most 1 MiB). It passes

    submit ─▶ waiting ─▶ verify (worker thread, true batches over all waiting messages)
           ─▶ ready ─▶ order (one block = one Raft entry) ─▶ committed ─▶ applied ─▶ answer

Everything but verification runs on the event loop; nothing here loops over records or envelopes.
Answers that are not plain are put together in responses.py.

Group commit (findings on small traffic: without it each message becomes its own fsync):

- bulk: once half an entry is ready, up to ``BULK_ENTRIES_IN_FLIGHT`` blocks may be uncommitted;
- small: at most one uncommitted block, and after a group of some the next one waits for company
  (group_commit.py), unverified. A lone request never waits; one that comes by a link skips the
  queue, and is verified and ordered as it is read.

Invariants:

1. A message is answered exactly once: with the outcomes of its block, or with one refusal.
2. Nothing is answered as ordered before the kernel has applied it on this node, which is after a
   majority has it on disk.
3. When leadership ends, every message in flight is answered UNAVAILABLE: its outcome is unknown to
   this node, and resending the same bytes is always safe.
4. Parties take turns: connections before verification, signers after it (fair_queue.py).
   Records that a block cites are few, so they count as bytes: nobody uses them up for others.
5. The bytes of all messages in here stay within ``MAX_IN_FLIGHT_BYTES``, also of those whose
   clients have gone away: the charge ends when the message leaves.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

import structlog
from tallystick_core import Admission, Applied, build_block

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.ids import EnvelopeId, id_time_ns
from tallystick_ledger.limits import RESULT_BYTES
from tallystick_node.applying.applied_rows import ROW_BYTES
from tallystick_node.consensus.replica import ChainTip, CommittedEntry
from tallystick_node.errors import NotLeaderError, ProposalRefusedError
from tallystick_node.fair_queue import ConnectionTable, FairQueue, Standing
from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import (
    BULK_BLOCK_BYTES,
    BULK_ENTRIES_IN_FLIGHT,
    CORRECTION_BYTES,
    MAX_BLOCK_BODY_BYTES,
    MAX_SIGNER_BYTES,
    MAX_VERIFY_BATCH_BYTES,
    SMALL_VERIFY_BYTES,
    STRANGER_ALONE_BYTES,
    UNVERIFIED_BYTES,
    USUAL_VERIFY_BYTES,
)
from tallystick_node.metrics import WritePathMetrics
from tallystick_node.writing.group_commit import GroupCommit
from tallystick_node.writing.payers import Budget, find_payer
from tallystick_node.writing.responses import (
    NOTHING_ORDERED,
    OUTCOME,
    Lookups,
    Share,
    answer_mixed,
    count_bad_signatures,
    refuse_stranger,
    refuse_whole,
)
from tallystick_node.writing.submission import Proposed, Submission
from tallystick_node.writing.verify import Verifier
from tallystick_proto.transport.wire import LeaderHint, SubmitResponse

log = structlog.get_logger(__name__)
ENVELOPE_ID: Final = HEADER.slice_of("envelope_id")


class Proposer(Protocol):
    """The part of the replica that the pipeline drives."""

    @property
    def may_propose(self) -> bool:
        """Leader, and the first entry of its own term is applied."""

    @property
    def tip(self) -> ChainTip:
        """Where the next block continues."""

    def propose(self, block: bytes, tip: ChainTip) -> tuple[int, int]:
        """Appends a block. Returns (term, index)."""


@dataclass(kw_only=True, eq=False)
class Pipeline:
    """Admission, ordering and answers of one node; idle unless the node leads.

    All methods are called on the event loop.

    Attributes:
        proposer: Takes blocks.
        verifier: Checks messages.
        originals: Finds former answers.
        metrics: Of the phases.
        clock_ns: The node's clock, or log time where that is ahead.
        leader_hint: Where the leader answers.
        connections: What is known of the clients' connections.
        gives_way: Told the time of an id that is from the future here; whether this node has
            handed leadership over because the other nodes would take it.
        storage_full: Whether this node's disk has no room for new work.
        budget: Says who has written enough for a while; None for nobody.
        all_know_rules: Whether all nodes could follow a version of the rules.
    """

    proposer: Proposer
    verifier: Verifier
    originals: Lookups
    metrics: WritePathMetrics
    clock_ns: Callable[[], int]
    leader_hint: Callable[[], LeaderHint | None]
    connections: ConnectionTable = field(default_factory=ConnectionTable)
    gives_way: Callable[[int], bool] = lambda _: False
    storage_full: Callable[[], bool] = lambda: False
    budget: Budget | None = None
    all_know_rules: Callable[[int], bool] = lambda _: False

    def __post_init__(self) -> None:
        """Nothing is under way yet."""
        self._loop = asyncio.get_running_loop()
        self._waiting: FairQueue[Submission] = FairQueue()
        self._ready: FairQueue[Submission] = FairQueue()
        self._proposed: dict[int, Proposed] = {}
        self._uncommitted = 0
        self._group_commit = GroupCommit(self._loop.call_later, self._complete)
        self._leading = False
        self._wake = asyncio.Event()
        self._latest_valid_until_ns = 0
        self._tasks: set[asyncio.Task[None]] = set()

    # -- entry -----------------------------------------------------------------------------------

    @property
    def idle(self) -> bool:
        """Nothing is between submission and answer."""
        return not (self._waiting.size_bytes or self._ready.size_bytes or self._proposed)

    @property
    def latest_valid_until_ns(self) -> int:
        """Largest ``valid_until`` of all clients' envelopes that this leader has proposed."""
        return self._latest_valid_until_ns

    def is_barred(self, connection: str) -> bool:
        """Whether the connection delivered so many bad signatures that it is not served."""
        return self.connections.is_barred(connection)

    async def submit(self, message: bytes, connection: str = "") -> SubmitResponse:
        """Takes one message through to its answer; the arguments are those of `take`.

        Returns:
            The answer; refusals are answers, not exceptions.
        """
        taken = self.take(message, connection)
        if isinstance(taken, SubmitResponse):
            return taken
        try:
            return await asyncio.shield(taken.reply)
        except asyncio.CancelledError:
            taken.abandoned = True
            raise

    def take(
        self, message: bytes, connection: str, *, at_once: bool = False
    ) -> Submission | SubmitResponse:
        """Takes a message, whose `reply` will have the answer; or returns that, if it is refused.

        Args:
            message: Envelopes back to back; 1 byte to 1 MiB.
            connection: Names the connection that it came by; empty for the node's own.
            at_once: Whether a small one that is alone may be ordered before this returns.
        """
        if not self._leading:
            return refuse_whole(message, Code.NOT_LEADER, leader=self.leader_hint())
        if len(message) > MAX_BLOCK_BODY_BYTES:
            return refuse_whole(message, Code.TOO_LARGE)
        if not message:
            return refuse_whole(message, Code.MALFORMED)
        size = len(message)
        if not self.connections.admit(connection, size):
            return refuse_whole(message, Code.OVERLOADED)
        future: asyncio.Future[SubmitResponse] = self._loop.create_future()
        # Charged until the message has left, which is not when its client goes away: who sends and
        # cancels for ever would fill the queues for nothing.
        future.add_done_callback(lambda _: self.connections.release(connection, size))
        submission = Submission(message, connection, future, self._loop.time())
        if at_once and size <= SMALL_VERIFY_BYTES and self._is_alone(connection):
            self._order_at_once(submission)
            return submission
        self._waiting.push(connection, submission, size)
        self._group_commit.arrived(len(self._waiting) + len(self._ready))
        if not self._may_wait:
            self._wake.set()
        return submission

    async def run(self) -> None:
        """Verifies what waits, for as long as the node runs."""
        while True:
            await self._wake.wait()
            while self._waiting and not self._may_wait:
                await self._verify_next()
            self._wake.clear()  # only now: it also says that a batch is being verified

    def _is_alone(self, connection: str) -> bool:
        """Whether a known connection's message would overtake no other, and miss no company."""
        if self._wake.is_set() or self._group_commit.expects_company or not self.idle:
            return False
        return self.proposer.may_propose and self.connections.standing(connection) is Standing.KNOWN

    def _order_at_once(self, submission: Submission) -> None:
        try:
            admission = self.verifier.check([submission.message], self.clock_ns())
            took_s = self._loop.time() - submission.arrived_s
            if self._is_ready(submission, admission, 0):
                self._propose([submission])
            self.metrics.verify.observe(took_s)
        except BaseException as error:  # noqa: BLE001 - as in `run`; a Rust panic is no Exception
            fatal("pipeline", error)
        if self.idle:  # it was refused: any number of such would be alone, and stop the loop
            self._wake.set()

    @property
    def _may_wait(self) -> bool:
        """Whether what waits to be verified would only wait to be ordered, and is little."""
        return self._group_commit.is_awaited and self._waiting.size_bytes < UNVERIFIED_BYTES

    def _next_batch(self) -> tuple[Standing, list[Submission]]:
        """As many waiting messages as one batch may hold, all of connections of one standing.

        Small messages of strangers share a batch; a large one, and any of a suspect, is alone.
        """
        standing, batch = Standing.KNOWN, list[Submission]()
        room = MAX_VERIFY_BATCH_BYTES
        while (next_item := self._waiting.pop_fitting(room)) is not None:
            party, submission = next_item
            if submission.abandoned:
                submission.reply.cancel()
                continue
            size = len(submission.message)
            its = self.connections.standing(submission.connection)
            alone = its in (Standing.SUSPECT, Standing.BARRED) or (
                its is Standing.NEW and size > STRANGER_ALONE_BYTES
            )
            if batch and (its is not standing or alone):
                self._waiting.push_back(party, submission, size)
                break
            standing = its
            batch.append(submission)
            room = 0 if alone else room - size
        return standing, batch

    async def _verify_next(self) -> None:
        """Verifies a batch of waiting messages, then orders what is ready."""
        standing, batch = self._next_batch()
        if not batch:  # their clients have gone away; others may be ready
            self._order()
            return
        now_ns = self.clock_ns()
        started_s = self._loop.time()
        if standing is Standing.BARRED:
            # It was taken before its connection was barred.
            self._refuse(batch[0], Code.OVERLOADED)
        elif standing is Standing.NEW and len(batch[0].message) > STRANGER_ALONE_BYTES:
            await self._verify_stranger(batch[0], now_ns)
        else:
            messages = [submission.message for submission in batch]
            size = sum(map(len, messages))
            if size <= SMALL_VERIFY_BYTES:
                admission = self.verifier.check(messages, now_ns)
            # While others wait, batch would follow batch without a turn of the loop between.
            elif size <= USUAL_VERIFY_BYTES and standing is Standing.KNOWN and not self._waiting:
                admission = await self.verifier.check_usual(messages, now_ns)
            else:
                admission = await self.verifier.check_in_thread(messages, now_ns)
            for position, submission in enumerate(batch):
                self._verified(submission, admission, position)
        self.metrics.verify.observe(self._loop.time() - started_s)
        self._order()

    async def _verify_stranger(self, submission: Submission, now_ns: int) -> None:
        """Verifies a large message of a connection that has not shown a good signature yet."""
        found = await self.verifier.check_stranger_in_thread(submission.message, now_ns)
        if not found.bad:
            self._verified(submission, found.admission, 0)
            return
        self.connections.strike(submission.connection, len(found.bad), bar=True)
        if not submission.reply.done():
            submission.reply.set_result(refuse_stranger(found.admission.codes(0), found.bad))

    def _verified(self, submission: Submission, admission: Admission, position: int) -> None:
        """Queues a verified message for ordering, or answers it if nothing is left to order."""
        if self._is_ready(submission, admission, position):
            self._ready.push(submission.payer, submission, submission.weight_bytes)

    def _is_ready(self, submission: Submission, admission: Admission, position: int) -> bool:
        """Whether a verified message is to be ordered; if not, it gets its answer."""
        submission.storage_full = bool(submission.connection) and self.storage_full()
        find_payer(submission, admission, position, self.budget)
        ordered = admission.ok_count(position)
        if submission.connection:
            if bad := count_bad_signatures(admission.codes(position)):
                self.connections.strike(submission.connection, bad)
            elif ordered:
                self.connections.praise(submission.connection)
        if submission.reply.done():
            return False
        if submission.connection and self._is_slow_for(admission, position):
            # Nothing of it was ordered; whoever leads next takes all of it.
            submission.reply.set_result(refuse_whole(submission.message, Code.NOT_LEADER))
            return False
        submission.admission = admission
        submission.position = position
        submission.ordered_envelopes = ordered
        submission.ordered_records = admission.ok_records(position)
        submission.upgrades_to = admission.upgrades_to(position)
        submission.changes_members = admission.changes_members(position)
        self.metrics.admit.observe(self._loop.time() - submission.arrived_s)
        if submission.ordered_envelopes == 0:
            self._answer_later(submission, NOTHING_ORDERED)
            return False
        if not self._leading:
            self._give_up(submission)
            return False
        submission.body = admission.body(position)
        extra_bytes = CORRECTION_BYTES * admission.ok_extra_work(position)
        submission.weight_bytes = min(len(submission.body) + extra_bytes, MAX_BLOCK_BODY_BYTES)
        if (refusal := self._refusal_of(submission)) is not None:
            self._refuse(submission, refusal)
            return False
        if submission.connection:
            # Of clients only: a tick whose own id had to be decided would need another tick.
            self._latest_valid_until_ns = max(
                self._latest_valid_until_ns, admission.max_valid_until_ns(position)
            )
        return True

    def _refusal_of(self, submission: Submission) -> Code | None:
        """Why a good message cannot be ordered, mostly for the moment; None if it can."""
        if submission.changes_members and submission.connection:
            return Code.MALFORMED  # the leader alone says when nodes take their next step
        if self._is_next(submission.upgrades_to) and not self.all_know_rules(
            submission.upgrades_to
        ):
            log.warning("not all nodes know the new rules yet", version=submission.upgrades_to)
            return Code.UNAVAILABLE
        waiting_bytes = self._ready.bytes_of(submission.payer)
        has_room = waiting_bytes + submission.weight_bytes <= MAX_SIGNER_BYTES
        return None if has_room else Code.OVERLOADED

    def _is_slow_for(self, admission: Admission, position: int) -> bool:
        """Whether ids of a message are from the future by this node's clock, and by no other's."""
        number = admission.codes(position)[0::2].find(Code.ID_IN_FUTURE)
        if number < 0:
            return False
        envelope_id = EnvelopeId(admission.envelope(position, number)[ENVELOPE_ID])
        return self.gives_way(id_time_ns(envelope_id))

    # -- ordering --------------------------------------------------------------------------------

    def _order(self) -> None:
        """Proposes blocks for as long as the group-commit rule allows."""
        while self._ready and self._leading and self.proposer.may_propose:
            if self._ready.size_bytes >= BULK_BLOCK_BYTES:
                most = BULK_ENTRIES_IN_FLIGHT
            elif self._group_commit.is_awaited:
                return
            else:
                most = 1
            if self._uncommitted >= most or not self._propose(self._next_group()):
                return

    def _complete(self) -> None:
        """No more company is awaited: what waits is verified, and then ordered with the rest."""
        if self._waiting:
            self._wake.set()
        else:
            self._order()

    def _next_group(self) -> list[Submission]:
        """Ready messages that fill one block, in fair turns; those given up meanwhile fall out.

        One that changes the ledger over, or its nodes, has a block of its own.
        """
        group: list[Submission] = []
        room = MAX_BLOCK_BODY_BYTES
        while (next_item := self._ready.pop_fitting(room)) is not None:
            submission = next_item[1]
            if submission.abandoned:
                submission.reply.cancel()
            elif self._stands_alone(submission) and group:
                self._ready.push_back(submission.payer, submission, submission.weight_bytes)
                break
            elif not submission.reply.done():
                room -= submission.weight_bytes
                group.append(submission)
                if self._stands_alone(submission):
                    break
        return group

    def _stands_alone(self, submission: Submission) -> bool:
        return submission.changes_members or self._is_next(submission.upgrades_to)

    def _is_next(self, version: int) -> bool:
        """Whether a block may change the ledger over to a version of the rules."""
        return version > 0 and version == self.proposer.tip.rules_version + 1

    def _propose(self, group: list[Submission]) -> bool:
        """Builds one block of these and proposes it; False if Raft takes none now."""
        if not group:
            return True
        started_s = self._loop.time()
        tip = self.proposer.tip
        envelopes = records = 0
        for submission in group:
            envelopes += submission.ordered_envelopes
            records += submission.ordered_records
        # Never before what admission compared with, nor before the log's own time.
        timestamp_ns = max(self.clock_ns(), tip.min_next_timestamp_ns)
        version = tip.rules_version + self._is_next(group[0].upgrades_to)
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
                self._give_up(submission)
            return False
        except ProposalRefusedError:
            # Raft holds too much uncommitted data: the very same messages come first next time.
            for submission in reversed(group):
                self._ready.push_back(submission.payer, submission, submission.weight_bytes)
            self._group_commit.refused()
            return False
        self._uncommitted += 1
        self._group_commit.proposed(len(group))
        self._proposed[index] = Proposed(term, group, self._loop.time())
        self.metrics.order.observe(self._loop.time() - started_s)
        return True

    # -- what the log says -----------------------------------------------------------------------

    def committed(self, entries: Sequence[CommittedEntry]) -> None:
        """A majority has these entries on disk; room for the next group."""
        for entry in entries:
            proposed = self._proposed.get(entry.index)
            if proposed is None:
                continue
            self._uncommitted -= 1
            took_s = self._loop.time() - proposed.proposed_s
            self.metrics.replicate.observe(took_s)
            if not self._uncommitted:
                self._group_commit.committed(took_s)
            self._order()

    def applied(self, index: int, term: int, applied: Applied | None) -> None:
        """Answers the messages of a block that was committed and is applied.

        Args:
            index: Raft index.
            term: Term of the entry that was applied there.
            applied: What the kernel returned; None for an entry without a block.
        """
        proposed = self._proposed.pop(index, None)
        if proposed is None:
            return
        if applied is None or proposed.term != term:
            for submission in proposed.submissions:
                self._give_up(submission)
            return
        envelope = record = 0
        outcomes, results = applied.outcomes, b"" if applied.plain else applied.results
        for submission in proposed.submissions:
            next_envelope = envelope + submission.ordered_envelopes
            next_record = record + submission.ordered_records
            share = Share(
                outcomes[envelope * OUTCOME.size : next_envelope * OUTCOME.size],
                b""
                if applied.plain
                else results[record * RESULT_BYTES : next_record * RESULT_BYTES],
                applied.envelopes[envelope * ROW_BYTES : next_envelope * ROW_BYTES],
            )
            self._answer(submission, share)
            envelope, record = next_envelope, next_record
        self.metrics.answer.observe(self._loop.time() - proposed.proposed_s)

    def leadership_changed(self, *, leading: bool) -> None:
        """Opens the path for a new leader; ends everything in flight on a former one."""
        self._leading = leading
        if leading:
            self._order()
            return
        for submission in self._waiting.drain() + self._ready.drain():
            self._give_up(submission)
        for proposed in self._proposed.values():
            for submission in proposed.submissions:
                self._give_up(submission)
        self._proposed.clear()
        self._uncommitted = 0
        self._group_commit.forget()

    # -- answers ---------------------------------------------------------------------------------

    def _answer(self, submission: Submission, share: Share) -> None:
        """Answers a message from its share of an applied block."""
        if submission.reply.done():
            return
        admission = submission.admission
        count = submission.ordered_envelopes
        all_ordered = admission is not None and (
            len(admission.codes(submission.position)) == 2 * count
        )
        # Code bytes of all outcomes at once: zero everywhere means "executed now".
        executed = share.outcomes[0 :: OUTCOME.size].count(0) == count
        if all_ordered and executed:
            plain = share.results.count(0) == len(share.results)
            submission.reply.set_result(
                SubmitResponse(share.outcomes, b"" if plain else share.results)
            )
            if submission.on_executed is not None:
                submission.on_executed()
            return
        self._answer_later(submission, share)

    def _answer_later(self, submission: Submission, share: Share) -> None:
        """Answers with what may have to be looked up, without holding up the others."""
        task = self._loop.create_task(self._answer_mixed(submission, share))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _answer_mixed(self, submission: Submission, share: Share) -> None:
        """Answers a message of which some envelopes were refused or ordered before."""
        admission = submission.admission
        if admission is None or submission.reply.done():
            return
        try:
            answer = await answer_mixed(admission, submission.position, share, self.originals)
        except Exception:
            # Nobody awaits this, so it must end in an answer; resending the same bytes will tell.
            log.exception("an outcome cannot be told")
            self._give_up(submission)
            return
        log_time_ns = self.proposer.tip.min_next_timestamp_ns
        if Code.TOO_LATE in answer.outcomes[0 :: OUTCOME.size] and log_time_ns >= self.clock_ns():
            answer = replace(answer, log_time_ns=log_time_ns)
        if submission.retry_after_ms:
            answer = replace(
                answer,
                retry_after_ms=submission.retry_after_ms,
                storage_full=submission.storage_full,
            )
        if not submission.reply.done():
            submission.reply.set_result(answer)

    def _give_up(self, submission: Submission) -> None:
        """Answers UNAVAILABLE: this node no longer knows what becomes of the message."""
        if not submission.reply.done():
            submission.reply.set_result(
                refuse_whole(submission.message, Code.UNAVAILABLE, leader=self.leader_hint())
            )

    def _refuse(self, submission: Submission, code: Code) -> None:
        """Answers that nothing of the message was ordered."""
        if not submission.reply.done():
            submission.reply.set_result(refuse_whole(submission.message, code))
