"""The connection state shared by a client and its method groups."""

import asyncio
import os
import weakref
from collections.abc import Awaitable, Callable, Collection, Coroutine, Hashable
from dataclasses import dataclass, field, replace
from functools import partial
from operator import methodcaller
from pathlib import Path
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

from google.protobuf.message import Message

from tallystick import limits
from tallystick.base.refusal_details import add_details
from tallystick.base.repeated_requests import with_original
from tallystick.building.draft import Draft, Encodable, unsigned_fast_path
from tallystick.building.envelopes import Sendable, Stored
from tallystick.environment import Environment
from tallystick.errors import ConfigurationError, InvalidArgument, ReferenceUsed, TooLate
from tallystick.keys.keyfile import Signer
from tallystick.keys.signers import Signers
from tallystick.reading.card_cache import CardCache
from tallystick.reading.key_lookup import KeyFinder
from tallystick.reading.membership import MembershipTracker
from tallystick.reading.read_requests import Reader
from tallystick.reading.restore_decisions import DecisionVerifier
from tallystick.reading.second_node_confirmation import Confirmer
from tallystick.reading.shared_reads import SharedReads
from tallystick.reading.spending_limits import SpendingLimits
from tallystick.results import Created, Receipt
from tallystick.texts.id_resolution import NamedIds, Party
from tallystick.transport import fork_safety, gevent_threads
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick.transport.bulk_submit_stream import SubmitStream
from tallystick.transport.finalization import close_dropped_client
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import ReadMethod, Response
from tallystick.transport.retry import NO_DEADLINE, TimeLeft
from tallystick.transport.submit_outcomes import Verdict
from tallystick.transport.submitter import Submitter
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import NS_PER_S, LedgerId, PrincipalId, TimestampNs
from tallystick_ledger.records import Kind, Record
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2

if TYPE_CHECKING:
    from tallystick.reading.changes import ChangeReader

# For drafts that only explain a rejection, so that they consume no real randomness.
_FIXED_RANDOMNESS = Environment(random_bytes=lambda count: b"\x01" * count)
_Id = TypeVar("_Id", bound=bytes)
_Made = TypeVar("_Made")


class Submission(Protocol):
    """A request that has been sent, and that can be sent again in a new envelope."""

    time: TimeLeft
    valid_until_ns: int

    def send(self) -> None:
        """Builds a new envelope and queues it."""

    def wait(self) -> Awaitable[Receipt]:
        """Returns the outcome of the latest envelope."""

    def draft(self) -> Draft:
        """Returns the records that the receipt covers, to explain a rejection."""


class LoopState(Protocol):
    """What a higher layer keeps for one event loop, and ends when the client closes."""

    def finish(self) -> None:
        """Starts its last writes as background tasks."""

    def close(self) -> None:
        """Cancels its reads."""


class Connection:
    """Holds a client's node pool, signers and caches, and sends its requests.

    `genesis` is set only if the client was given it. `ids` resolves hex IDs and address book names.
    `ledger_time` is a copy of `environment` whose clock is ledger time. `valid_for_s` is the
    lifetime of new envelopes, and `attempt_timeout_s` the wait before trying another node.
    `members` tracks current and past membership. `shared_kinds` are the kinds of record whose calls
    may share an envelope. `loop` owns the sockets and queues, and `loop_state` is dropped when that
    loop changes.

    Clients, method groups, streams and pending calls refer to the connection, but sockets and
    idle timers do not. So the sockets can be closed when the connection is garbage.
    """

    _changes: "ChangeReader | None"
    loop: asyncio.AbstractEventLoop | None
    loop_state: LoopState | None

    def __init__(
        self,
        ledger_id: LedgerId,
        genesis: Genesis | None,
        signers: Signers,
        pool: NodePool,
        ids: NamedIds,
        environment: Environment,
        *,
        valid_for_s: float,
        attempt_timeout_s: float,
        read_deadline_s: float,
        members: Path | None = None,
        shared_kinds: Collection[Kind] = (),
    ) -> None:
        self.ledger_id = ledger_id
        self.genesis = genesis
        self.signers = signers
        self.pool = pool
        self.ids = ids
        self.environment = environment
        self.valid_for_s = valid_for_s
        self.attempt_timeout_s = attempt_timeout_s
        self.read_deadline_s = read_deadline_s
        self.shared_kinds = shared_kinds
        self.card_cache = CardCache()
        self.background_tasks = BackgroundTasks()
        self.members = MembershipTracker(genesis, pool, environment, members)
        self.decisions = DecisionVerifier(self.members)
        pool.on_unknown_ca = partial(self.members.start_ca_search, self.background_tasks)
        self._reader = Reader(pool, ledger_id, environment, attempt_timeout_s)
        self._confirmer = Confirmer(
            pool, self._reader, signers, environment.now_ns, attempt_timeout_s
        )
        self.ledger_time = replace(environment, now_ns=self._confirmer.ledger_now_ns)
        self._submitter = self._new_submitter()
        self._create_loop_state()
        self.loop = None
        self._process_id = 0

    @property
    def reader(self) -> Reader:
        """The reader that sends read requests, bound to the running event loop."""
        self._bind_to_loop()
        self.members.refresh_if_due(self.background_tasks)
        return self._reader

    @property
    def changes(self) -> "ChangeReader":
        self._bind_to_loop()
        if self._changes is None:
            self._changes = self._new_change_reader()
            if self._submitter.is_closed:
                self._changes.close()
        return self._changes

    @property
    def confirmer(self) -> Confirmer:
        self._bind_to_loop()
        return self._confirmer

    @property
    def submitter(self) -> Submitter:
        """The queue that submits envelopes, bound to the running event loop."""
        self._bind_to_loop()
        self.members.refresh_if_due(self.background_tasks)
        return self._submitter

    async def finish_writes(self, timeout_s: float) -> None:
        """Starts to capture and close the holds in use, and waits for pending calls and tasks."""
        # The state and the process ID are read first, because `_bind_to_loop` replaces both if the
        # event loop has changed. The holds of the earlier loop must still be finished.
        state = self.loop_state
        if state is not None:
            is_inherited = self._process_id != os.getpid()
            self._bind_to_loop()
            # After a fork, the inherited holds are the parent's to finish.
            if not is_inherited:
                state.finish()
        await self.background_tasks.close(timeout_s)

    def close_readers(self) -> None:
        """Ends the change streams and the background work of reads."""
        if self._changes is not None:
            self._changes.close()
        if self.loop_state is not None:
            self.loop_state.close()
        self._reader.close()

    def stream(self) -> SubmitStream:
        self._bind_to_loop()
        return SubmitStream(
            self.pool, self.ledger_time, self.attempt_timeout_s, self._confirm_for_stream
        )

    async def _confirm_for_stream(
        self, envelope: Sendable, verdict: Verdict | None = None, source: str = ""
    ) -> Verdict | None:
        """Confirms an outcome. Through this method, a stream keeps the connection alive."""
        return await self._confirmer.confirm_outcome(envelope, verdict, source)

    def _bind_to_loop(self) -> None:
        """Binds the connection to the running event loop, and resets the connection if the loop has
        changed.

        Raises:
            ConfigurationError: The previous loop is still running, or gRPC cannot run in this
                process.
        """
        loop = fork_safety.running_loop()
        if loop is None or loop is self.loop:
            return
        fork_safety.require_grpc()
        gevent_threads.start_grpc()
        if self.loop is not None:
            if self.loop.is_running() and self._process_id == os.getpid():
                raise ConfigurationError(
                    "The client is bound to another event loop that is still running.",
                    advice="Create one client per event loop, or use the blocking Client from "
                    "threads.",
                )
            self.pool.drop_connections()
            self.background_tasks.clear()
            if not self._submitter.is_closed:
                self._submitter = self._new_submitter()
            self._create_loop_state()
        if self._process_id != os.getpid():
            parts = self.pool, self.background_tasks, self._reader.close, os.getpid()
            weakref.finalize(self, close_dropped_client, *parts).atexit = False
        self.loop, self._process_id = loop, os.getpid()

    def _create_loop_state(self) -> None:
        """Creates the parts whose tasks and timers belong to one event loop."""
        self._shared_reads = SharedReads()
        self._changes = self.loop_state = None  # created on first use

    def _new_change_reader(self) -> "ChangeReader":
        from tallystick.reading.changes import ChangeReader  # noqa: PLC0415 - for a quick start

        decisions = None if self.genesis is None else self.decisions
        return ChangeReader(
            lambda: self.reader, self.pool, self.ledger_id, decisions, self.environment.now_ns
        )

    def _new_submitter(self) -> Submitter:
        return Submitter(
            self.pool, self._confirmer.confirm_outcome, self.ledger_time, self.attempt_timeout_s
        )

    def time_in(self, seconds: float) -> TimestampNs:
        """Returns the estimated log time `seconds` from now, in Unix nanoseconds."""
        return TimestampNs(self._confirmer.ledger_now_ns() + int(seconds * NS_PER_S))

    def read_timeout_s(self, deadline_s: float | None) -> float:
        return self.read_deadline_s if deadline_s is None else deadline_s

    def read_context(
        self,
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
        principal: PrincipalId | None = None,
    ) -> tuple[SigningKey, float]:
        """Returns the signing key and the deadline for a read request.

        Raises:
            ConfigurationError: No key is available.
        """
        return self.signers.key_to_read(signer, principal), self.read_timeout_s(deadline_s)

    async def call(
        self,
        method: ReadMethod[Response],
        request: Message,
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
        principal: PrincipalId | None = None,
    ) -> Response:
        """Sends a signed read request, trying each node until one responds."""
        return await self.reader.call(
            method, request, *self.read_context(signer, deadline_s, principal)
        )

    async def shared_read(
        self,
        request: Hashable,
        read: Callable[[], Coroutine[Any, Any, _Made]],
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
        is_usable: Callable[[_Made], bool] = bool,
    ) -> _Made:
        """Runs `read` once for all concurrent callers with the same request and signer."""
        self._bind_to_loop()
        key, timeout_s = self.read_context(signer, deadline_s)
        return await self._shared_reads.run((request, key.public_key), read, timeout_s, is_usable)

    def key_finder(
        self, principal: PrincipalId, signer: Signer | SigningKey | None, deadline_s: float | None
    ) -> KeyFinder:
        return KeyFinder(
            self.pool,
            self.reader,
            self.ledger_id,
            self.environment,
            self.attempt_timeout_s,
            principal,
            *self.read_context(signer, deadline_s, principal),
        )

    def principal_id(
        self, principal: Party | None, signer: Signer | SigningKey | None
    ) -> PrincipalId:
        """Returns the ID of `principal`, or by default the ID of the signer's principal.

        Raises:
            ConfigurationError: Neither a principal nor a signer is available.
            InvalidArgument: The name is not in the address book.
        """
        if principal is not None:
            return self.ids.principal(principal)
        return signer.principal if isinstance(signer, Signer) else self.signers.default.principal

    async def spending_limits(
        self,
        principal: Party | None,
        options: ledger_pb2.ReadOptions,
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
    ) -> SpendingLimits:
        """Returns a principal's spending limits and any pending key recovery.

        Raises:
            ConfigurationError: No principal was given, and the key's principal is unknown.
        """
        if principal is None:
            whose = self.signers.principal_to_read(signer)
        else:
            whose = self.ids.principal(principal)
        request = ledger_pb2.GetLimitsRequest(principal=whose, options=options)
        return await self.reader.limits(request, *self.read_context(signer, deadline_s))

    def draft(
        self, signer: Signer | SigningKey | None = None, valid_for_s: float | None = None
    ) -> Draft:
        return Draft(
            self.ledger_id,
            self.signers.get(signer),
            self.valid_for_s if valid_for_s is None else valid_for_s,
            self.ledger_time,
        )

    def shared_draft(self, signer: Signer) -> Draft:
        """Returns the draft of an envelope that several calls share."""
        self.members.refresh_if_due(self.background_tasks)
        return self.draft(signer)

    def parse_envelope(
        self,
        envelope: Stored | bytes,
        principal: PrincipalId | None,
        signer: Signer | None = None,
    ) -> Stored:
        """Wraps a signed envelope in a `Stored` object, with its signer's principal if known.

        Raises:
            InvalidArgument: The bytes are not an envelope for this ledger.
        """
        if signer is not None:
            signer = self.signers.get(signer)
            self.signers.pin(signer.key)
            principal = signer.principal
        if isinstance(envelope, Stored):
            return envelope
        signed = Stored.from_bytes(envelope)
        if signed.envelope[HEADER.slice_of("ledger_id")] != self.ledger_id:
            raise InvalidArgument("The envelope is for another ledger.")
        whose = principal or self.signers.principal_of(signed.signer)
        return signed if whose is None else Stored.from_bytes(envelope, whose)

    async def send(
        self, record: Encodable, signer: Signer | None, deadline_s: float | None
    ) -> Receipt:
        """Submits one record in its own envelope. This is the fast path of `make`."""
        who = self.signers.get(signer)
        unsigned = unsigned_fast_path(
            record, self.ledger_id, who, self.valid_for_s, self.ledger_time
        )
        if deadline_s is None:
            # Wait until the envelope expires. It is new, so its whole lifetime is left.
            time, deadline_s = NO_DEADLINE, self.valid_for_s + limits.DECISION_MARGIN_S
        else:
            time = TimeLeft(deadline_s)
        try:
            receipt = await self.submitter.begin(unsigned, deadline_s)
        except TooLate as error:
            submission = _DraftSubmission(self, methodcaller("add", record), signer, time)
            submission.valid_until_ns = unsigned.valid_until_ns
            return await self._replace_expired(submission, error)
        if receipt.result_bytes or self._confirmer.is_ahead(receipt.timestamp_ns):
            return await self._check_receipt(receipt, self.draft_like(record, who), time)
        return receipt

    async def complete(self, submission: Submission) -> Receipt:
        """Returns the receipt of a submission, or raises if any of its records is rejected."""
        try:
            receipt = await submission.wait()
        except TooLate as error:
            return await self._replace_expired(submission, error)
        if receipt.result_bytes or self._confirmer.is_ahead(receipt.timestamp_ns):
            return await self._check_receipt(receipt, submission.draft(), submission.time)
        return receipt

    def needs_no_check(self, receipt: Receipt) -> bool:
        """Whether `complete` would return this receipt at once."""
        return not receipt.result_bytes and not self._confirmer.is_ahead(receipt.timestamp_ns)

    async def _replace_expired(self, submission: Submission, error: TooLate) -> Receipt:
        """Sends a submission once more if it expired because the local clock lags, or raises.

        Several nodes have confirmed that the first envelope will never be committed, and the second
        is dated by ledger time. The deadline covers both.
        """
        if submission.time.is_over or not self.is_behind(submission.valid_until_ns):
            raise error
        submission.send()
        receipt = await submission.wait()
        return await self._check_receipt(receipt, submission.draft(), submission.time)

    def draft_like(self, record: Encodable, signer: Signer | None) -> Draft:
        """Returns a draft of one record, which only serves to explain its rejection."""
        draft = Draft(self.ledger_id, self.signers.get(signer), 0.0, _FIXED_RANDOMNESS)
        draft.add(record)
        return draft

    async def create(
        self,
        kind: Callable[[bytes], _Id],
        record: Record,
        signer: Signer | None,
        deadline_s: float | None,
    ) -> Created[_Id]:
        """Submits a record that creates an object, and returns its ID and receipt."""
        made, receipt = await self.make(
            lambda draft: draft.add_creating(record), signer, deadline_s
        )
        return Created(kind(made), receipt)

    async def make(
        self,
        fill: Callable[[Draft], _Made],
        signer: Signer | None,
        deadline_s: float | None,
        *,
        atomic: bool = False,
        valid_for_s: float | None = None,
    ) -> tuple[_Made, Receipt]:
        """Builds and submits an envelope, and raises if any record is rejected.

        Returns the result of `fill`, and the receipt. `fill` may be called twice, with different
        drafts: see `_replace_expired`.
        """
        submission = _DraftSubmission(self, fill, signer, TimeLeft(deadline_s), atomic, valid_for_s)
        submission.send()
        receipt = await self.complete(submission)
        return submission.made, receipt

    def is_behind(self, valid_until_ns: int) -> bool:
        """Whether the local clock lags, so that `valid_until_ns` has passed on the ledger but not
        locally.
        """
        return self.environment.now_ns() <= valid_until_ns < self._confirmer.ledger_now_ns()

    async def _check_receipt(self, receipt: Receipt, draft: Draft, time: TimeLeft) -> Receipt:
        """Updates the client's log time from a receipt, and raises if a record was rejected."""
        if self._confirmer.is_ahead(receipt.timestamp_ns):
            await self._confirmer.observe_time(receipt.timestamp_ns)
        error = receipt.error() if receipt.result_bytes else None
        if error is None:
            return receipt
        add_details(error, draft, self.ids, self.card_cache)
        record = draft.record_at(error.index) if isinstance(error, ReferenceUsed) else None
        if isinstance(record, Record):
            finder = self.key_finder(draft.signer.principal, draft.signer, time.left_s)
            raise await with_original(error, record, finder)
        raise error


@dataclass(slots=True)
class _DraftSubmission(Generic[_Made]):
    """An envelope with the records that `fill` adds. `made` is the result of `fill`."""

    connection: Connection
    fill: Callable[[Draft], _Made]
    signer: Signer | None
    time: TimeLeft
    atomic: bool = False
    valid_for_s: float | None = None
    made: _Made = field(init=False)
    valid_until_ns: int = field(init=False)
    _draft: Draft = field(init=False)
    _delivery: Awaitable[Receipt] = field(init=False)

    def send(self) -> None:
        draft = self._draft = self.connection.draft(self.signer, self.valid_for_s)
        self.made, self.valid_until_ns = self.fill(draft), draft.valid_until_ns
        envelope = draft.unsigned(atomic=self.atomic)
        self._delivery = self.connection.submitter.begin(envelope, self.time.left_s)

    def wait(self) -> Awaitable[Receipt]:
        return self._delivery

    def draft(self) -> Draft:
        return self._draft
