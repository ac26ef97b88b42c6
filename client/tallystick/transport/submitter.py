"""Batches concurrent submissions into messages and delivers them.

Envelopes wait in one queue. While the window has room (`send_window.py`), up to 1 MiB of envelopes
is signed and sent together. A single envelope is sent in the next event loop iteration, and those
that arrive while the window is full go together when it opens. Batches therefore grow with load. A
distant ledger has a wider window, and its messages are spread evenly over the round trip. Signing
starts while the queue fills (`EarlySigning`).

A task delivers each message (`submit_retry_loop.py`). Other nodes must confirm a rejection before
it is final (`reading/second_node_confirmation.py`), and no other envelope waits for them.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from itertools import chain
from typing import Any

import grpc.aio

from tallystick import limits
from tallystick.building.envelopes import EarlySigning, Sendable, sign
from tallystick.environment import Environment
from tallystick.errors import ConfigurationError, TallystickError
from tallystick.results import Receipt
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import Node
from tallystick.transport.retry import request_backoff
from tallystick.transport.send_window import SendWindow
from tallystick.transport.submit_outcomes import (
    AttemptResult,
    Lookup,
    PendingEnvelope,
    Verdict,
    apply_response,
    connection_error,
    record_clock_jump,
)
from tallystick.transport.submit_retry_loop import Delivery, drop_finished
from tallystick_ledger.codes import Code
from tallystick_proto.transport import wire


class Submitter(Delivery[Receipt]):
    """A queue that batches envelopes and retries each until it has an outcome.

    Use it only from the client's event loop.
    """

    def __init__(
        self,
        pool: NodePool,
        lookup: Lookup,
        environment: Environment,
        attempt_timeout_s: float,
    ) -> None:
        """Creates an empty queue. After `attempt_timeout_s` of silence, another node is tried."""
        super().__init__(pool, environment, attempt_timeout_s)
        self._lookup = lookup
        self._queue: deque[PendingEnvelope[Receipt]] = deque()
        self._queued_bytes = 0
        self._signing = EarlySigning()
        self._has_room = asyncio.Event()
        self._has_room.set()
        self._deliveries: dict[asyncio.Future[Any], list[PendingEnvelope[Receipt]]] = {}
        self._window = SendWindow(limits.MESSAGES_IN_FLIGHT)
        self._resending = asyncio.Lock()
        self._sent_s = 0.0  # when the latest delivery started, in event loop time
        self._is_flush_scheduled = False
        self._closed = False

    @property
    def is_closed(self) -> bool:
        return self._closed

    @property
    def is_idle(self) -> bool:
        """Whether no message is in flight."""
        return not self._deliveries

    @property
    def window(self) -> SendWindow:
        return self._window

    async def submit(self, signed: Sendable, deadline_s: float | None = None) -> Receipt:
        """Submits an envelope and returns its receipt.

        Args:
            signed: The envelope, which is batched with this client's other envelopes.
            deadline_s: Timeout in seconds. Defaults to `valid_until` plus a margin.

        Raises:
            Refused: The envelope was not executed and never will be.
            OutcomeUnknown: The deadline passed, and the envelope may have been committed.
            ConnectionFailed: No node was reachable before the deadline.
            AccessDenied, ProtocolError: A node rejected the request itself.
        """
        return await self.begin(signed, deadline_s)

    def begin(self, signed: Sendable, deadline_s: float | None) -> Awaitable[Receipt]:
        """Starts submitting an envelope like `submit`, without the overhead of a coroutine. The
        caller must await the result immediately.
        """
        deadline_at_s = self.give_up_at(signed, deadline_s)
        if self._queued_bytes >= limits.MAX_QUEUED_BYTES:
            return self._enqueue_later(signed, deadline_at_s)
        return self.enqueue(signed, deadline_at_s)

    def enqueue(
        self,
        signed: Sendable,
        deadline_at_s: float,
        on_unconfirmed: Callable[[Receipt], None] | None = None,
    ) -> asyncio.Future[Receipt]:
        """Queues an envelope even if the queue is full. See `PendingEnvelope` for the arguments."""
        future: asyncio.Future[Receipt] = asyncio.Future()
        pending = PendingEnvelope(
            signed, future, deadline_at_s, is_single_node=self._pool.is_single_node
        )
        pending.on_unconfirmed = on_unconfirmed
        if self._closed:
            pending.fail(connection_error("the client is closed"))
            return pending.future
        self._queue.append(pending)
        self._signing.add(signed)
        self._queued_bytes += signed.size_bytes
        if self._queued_bytes >= limits.MAX_QUEUED_BYTES:
            self._has_room.clear()
        self._deadline_timer.schedule(deadline_at_s)
        self._schedule_flush()
        return future

    async def wait_for_room(self) -> None:
        """Waits until the queue has room. Call it before each `enqueue` in a loop."""
        await self._has_room.wait()

    async def close(self) -> None:
        """Stops delivery. Envelopes that are in flight raise `OutcomeUnknown`."""
        self._closed = True
        self._signing = EarlySigning()  # stops the previous signing thread
        while self._queue:  # first, or a scheduled flush would still send them
            self._queue.popleft().fail(connection_error("the client was closed"))
        self._has_room.set()  # callers that wait for room now fail as well
        unanswered = list(self._open())
        for task in list(self._deliveries):
            task.cancel()
        await asyncio.gather(*self._deliveries, return_exceptions=True)
        for pending in unanswered:  # a task cancelled before it starts cannot notify its callers
            if not pending.future.done():
                pending.give_up("the client was closed")
        self._deadline_timer.cancel()

    async def _enqueue_later(self, signed: Sendable, deadline_at_s: float) -> Receipt:
        try:
            async with asyncio.timeout_at(deadline_at_s):
                await self._has_room.wait()
        except TimeoutError:
            raise connection_error(
                "the client's send queue stayed full until the deadline"
            ) from None
        return await self.enqueue(signed, deadline_at_s)

    def _open(self) -> Iterable[PendingEnvelope[Receipt]]:
        return chain(self._queue, *self._deliveries.values())

    @property
    def _is_window_full(self) -> bool:
        return not self._window.has_room(min(self._queued_bytes, limits.MAX_MESSAGE_BYTES))

    def _park(self, batch: list[PendingEnvelope[Receipt]]) -> None:
        """Takes the current task's delivery out of the window."""
        self._window.park(asyncio.current_task(), _size_bytes(batch))
        self._schedule_flush()

    def _is_overloaded(self, batch: list[PendingEnvelope[Receipt]]) -> bool:
        """Whether a batch is small and backs off after OVERLOADED.

        The cause may be one signer's quota, which must not delay other signers' envelopes.
        """
        return (
            self._window.parked_count < limits.MAX_PARKED_MESSAGES
            and all(each.refusal is Code.OVERLOADED and not each.disk_full_count for each in batch)
            and _size_bytes(batch) <= limits.MAX_PARKED_BYTES
        )

    def _schedule_flush(self) -> None:
        if self._is_flush_scheduled or not self._queue:
            return
        if self._is_window_full:
            return
        loop = self._queue[0].future.get_loop()  # the loop may not be running
        wait_s = self._sent_s + self._window.interval_s - loop.time()
        if wait_s > 0:
            loop.call_later(wait_s, self._flush)
        else:  # after this iteration's callbacks, so that callers woken together share a message
            loop.call_soon(self._flush)
        self._is_flush_scheduled = True

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        if self._is_window_full:
            return
        batch = self._next_batch()
        try:
            self._signing.finish()
            batch = _sign_batch(batch)
            if batch:
                self._start(batch)
        except BaseException as error:
            # Nothing awaits this callback, so after a bug the callers would hang forever.
            for pending in batch:
                pending.give_up(f"{type(error).__name__} in the SDK: {error}")
            raise
        finally:
            self._schedule_flush()

    def _start(self, batch: list[PendingEnvelope[Receipt]]) -> None:
        # a direct connection can be closed outside a running loop
        loop = batch[0].future.get_loop()
        task = loop.create_task(self._deliver(batch, request_backoff(self._environment.jitter)))
        self._sent_s = loop.time()
        self._track(task, batch)

    def _track(self, task: asyncio.Task[None], batch: list[PendingEnvelope[Receipt]]) -> None:
        self._deliveries[task] = batch
        self._window.add(task, _size_bytes(batch))
        task.add_done_callback(self._on_delivered)

    def _on_delivered(self, delivery: asyncio.Future[Any]) -> None:
        self._deliveries.pop(delivery, None)
        self._window.remove(delivery)
        if not self._closed:
            self._schedule_flush()

    def _next_batch(self) -> list[PendingEnvelope[Receipt]]:
        batch: list[PendingEnvelope[Receipt]] = []
        size = 0
        queue, max_bytes = self._queue, self._window.next_message_bytes(self._queued_bytes)
        while queue:
            length = queue[0].signed.size_bytes
            if size + length > max_bytes and size:
                break
            pending = queue.popleft()
            self._queued_bytes -= length
            if not pending.future.done():  # otherwise the caller was cancelled before it was sent
                batch.append(pending)
                size += length
        if self._queued_bytes < limits.MAX_QUEUED_BYTES:
            self._has_room.set()
        return batch

    async def _attempt(self, node: Node, batch: list[PendingEnvelope[Receipt]]) -> AttemptResult:
        if batch[0].is_in_doubt and _size_bytes(batch) > limits.LARGE_MESSAGE_BYTES:
            # If the link has become too slow for these messages together, each may still pass.
            target = self._pool.target
            async with self._resending:
                if self._pool.target is not target or not drop_finished(batch):
                    return AttemptResult()
                response = await self._exchange(node, batch)
        else:
            response = await self._exchange(node, batch)
        now_ns = self._environment.now_ns()
        if response.clock_jump_left_ms:
            witness = node.address if node.address in self._pool.witnesses else ""
            record_clock_jump(batch, witness, response.clock_jump_left_ms, now_ns)
        attempt = apply_response(batch, response, now_ns)
        if not drop_finished(batch):
            return attempt
        in_doubt = {pending for pending, _ in attempt.in_doubt}
        for pending in batch:
            pending.in_flight = pending in in_doubt
        if in_doubt.issuperset(batch):
            await self._confirm_all(batch, attempt, node.address)
            return attempt
        if in_doubt:
            self._confirm_separately(attempt, node.address)
            batch[:] = [pending for pending in batch if pending not in in_doubt]
        # The archive can be down for hours, so a message of any size makes room for other payments.
        if attempt.needs_second_node or response.needs_archive or self._is_overloaded(batch):
            self._park(batch)
        return attempt

    async def _exchange(
        self, node: Node, batch: list[PendingEnvelope[Receipt]]
    ) -> wire.SubmitResponse:
        message = _send(batch)
        departure = self._window.on_send(len(message))
        try:
            response = await node.submit(message, timeout=self._attempt_timeout_s)
        except grpc.aio.AioRpcError:
            self._window.on_failure()
            raise
        self._window.on_response(response, departure)
        return response

    def _confirm_separately(self, attempt: AttemptResult, source: str) -> None:
        """Gives the envelopes in doubt their own delivery, so that the others can be retried."""
        batch = [pending for pending, _ in attempt.in_doubt]

        async def deliver() -> None:
            await self._confirm_all(batch, AttemptResult(in_doubt=attempt.in_doubt), source)
            await self._deliver(batch, request_backoff(self._environment.jitter))

        def give_up(_: object) -> None:
            for pending in batch:
                pending.give_up("its confirmation was interrupted")

        task = asyncio.create_task(deliver())
        task.add_done_callback(give_up)
        self._track(task, batch)

    async def _confirm_all(
        self, batch: list[PendingEnvelope[Receipt]], attempt: AttemptResult, source: str
    ) -> None:
        self._park(batch)
        await asyncio.gather(
            *(self._confirm_outcome(*each, source, attempt) for each in attempt.in_doubt)
        )

    async def _confirm_outcome(
        self,
        pending: PendingEnvelope[Receipt],
        verdict: Verdict | None,
        source: str,
        attempt: AttemptResult,
    ) -> None:
        """Queries other nodes to determine the outcome of an envelope that is in doubt."""
        if pending.on_unconfirmed is not None and isinstance(verdict, Receipt):
            pending.on_unconfirmed(verdict)
        async with self._lookup_slots:
            if pending.future.done():
                return
            found = await self._lookup(pending.signed, verdict, source)
        pending.in_flight = False
        if isinstance(found, Receipt):
            pending.succeed(found)
        elif found is not None:
            pending.fail(pending.add_overload_cause(found))
        elif verdict is not None:
            pending.is_in_doubt = attempt.needs_second_node = True
            pending.cause = f"{source} rejected it, and no other node confirmed that"


def _size_bytes(batch: list[PendingEnvelope[Receipt]]) -> int:
    return sum(pending.signed.size_bytes for pending in batch)


def _send(batch: list[PendingEnvelope[Receipt]]) -> bytes:
    """Marks a batch's envelopes as in flight and returns them as one message."""
    for pending in batch:
        pending.in_flight = True
    return b"".join([pending.signed.envelope for pending in batch])


def _signing_error(cause: Exception) -> TallystickError:
    if isinstance(cause, TallystickError):
        return cause
    error = ConfigurationError(
        f"Signing failed with {cause!r}.", advice="The envelope was not sent. Check the signer."
    )
    error.__cause__ = cause
    return error


def _sign_batch(batch: list[PendingEnvelope[Receipt]]) -> list[PendingEnvelope[Receipt]]:
    """Signs a batch and returns it, failing and dropping the envelopes that cannot be signed."""
    try:
        sign([pending.signed for pending in batch])
    except Exception as error:  # noqa: BLE001 - an external signer can raise anything
        if len(batch) > 1:
            return [pending for pending in batch if _sign_batch([pending])]
        batch[0].fail(_signing_error(error))
        return []
    return batch
