"""Streams for bulk submission of signed envelopes.

A `SubmitStream` avoids one call per message. Responses arrive in order, so they need no tags.
`send` waits while the window is full (`send_window.py`).

Each gRPC stream is one attempt in the sense of `submit_retry_loop.py`. It ends when its node dies
or returns a retryable code (OVERLOADED, NOT_LEADER, UNAVAILABLE). A new stream then resends all
pending messages, in order and unchanged. Envelopes that were already committed return DUPLICATE
with their original results, so nothing is executed twice.

Doubt works as in `submit_outcomes`: after an attempt without a response, a rejection that depends
on time or state is not final, and the message is resent until its deadline. A second node must
confirm any rejection, or the outcome is unknown.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, replace
from types import TracebackType
from typing import Self

import grpc
import grpc.aio

from tallystick import limits
from tallystick.building.envelopes import Stored, envelope_bytes, is_broken, split
from tallystick.environment import Environment
from tallystick.errors import ConnectionFailed, InvalidArgument, Refused
from tallystick.errors.refusals import refused
from tallystick.results import OUTCOME, Receipt, outcome_of, split_results
from tallystick.transport.clock_jumps import node_clock_jumped
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import Node
from tallystick.transport.retry import request_backoff
from tallystick.transport.send_window import Departure, SendWindow
from tallystick.transport.submit_outcomes import (
    ELSEWHERE,
    FULL,
    NEEDS_ARCHIVE,
    STATE_DEPENDENT_CODES,
    AttemptResult,
    Lookup,
    PendingEnvelope,
    comparison_key,
    is_done,
    record_rpc_failure,
)
from tallystick.transport.submit_retry_loop import Delivery
from tallystick_ledger.codes import FIRST_RESULT_CODE, Code
from tallystick_ledger.limits import RESULT_BYTES
from tallystick_proto.transport import wire

_Call = grpc.aio.StreamStreamCall[bytes, wire.SubmitResponse]


@dataclass(frozen=True, slots=True)
class MessageOutcome:
    """The outcomes of all envelopes in one message.

    Attributes:
        message: The envelopes that were sent.
        outcomes: 32 bytes per envelope, as defined in ledger.proto.
        results: 16 bytes per committed record, or empty if all are OK.
        clock_jump_left_ms: How long the node will ignore the clock that a rejected id fits, or 0.
    """

    message: bytes
    outcomes: bytes
    results: bytes
    clock_jump_left_ms: int = 0

    @property
    def envelope_count(self) -> int:
        return len(self.outcomes) // OUTCOME.size

    @property
    def ok(self) -> bool:
        """Whether every record of every envelope took effect."""
        return not any(self.results) and all(
            code in (Code.OK, Code.DUPLICATE) for code, *_ in OUTCOME.iter_unpack(self.outcomes)
        )

    def __iter__(self) -> Iterator[Receipt | Refused]:
        """Yields a receipt or a `Refused` error for each envelope, in order."""
        answers = split_results(self.outcomes, self.results)
        for envelope, (code, count, placed, results) in zip(
            split(self.message), answers, strict=False
        ):
            envelope_id = Stored.from_bytes(envelope).envelope_id
            if code == Code.ID_IN_FUTURE and self.clock_jump_left_ms:
                yield node_clock_jumped(self.clock_jump_left_ms, envelope_id)
            elif code and code < FIRST_RESULT_CODE:
                yield refused(Code(code), envelope_id)
            else:
                yield outcome_of(envelope_id, code, count, placed, results or b"")


class SubmitStream(Delivery[MessageOutcome]):
    """A stream that pipelines messages of signed envelopes, with automatic retries.

    Create one with `client.stream()`, and use it in `async with`.
    """

    def __init__(
        self,
        pool: NodePool,
        environment: Environment,
        attempt_timeout_s: float,
        lookup: Lookup | None = None,
    ) -> None:
        """Creates the stream without connecting. See `Submitter` for the arguments.

        Without `lookup`, rejections are not confirmed with a second node.
        """
        super().__init__(pool, environment, attempt_timeout_s)
        self._lookup = lookup
        self._judged: dict[asyncio.Task[None], PendingEnvelope[MessageOutcome]] = {}
        self._window = SendWindow(limits.STREAM_WINDOW)
        self._window_changed = asyncio.Event()
        self._send_order = asyncio.Lock()  # keeps a small message from overtaking a large one
        self._departures: dict[asyncio.Future[MessageOutcome], Departure] = {}
        self._unanswered: list[PendingEnvelope[MessageOutcome]] = []  # oldest first
        self._changed = asyncio.Event()
        self._backoff = request_backoff(environment.jitter)
        self._runner: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        self._runner = asyncio.get_running_loop().create_task(self._run())
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Waits for all responses, unless the `async with` body raised, and closes the stream."""
        if kind is None:
            await self.drain()
        for sent in self._open():
            sent.future.cancel()
        for task in self._judged:
            task.cancel()
        self._deadline_timer.cancel()
        if self._runner is not None:
            self._runner.cancel()
            await asyncio.gather(self._runner, return_exceptions=True)

    async def send(self, message: bytes) -> "asyncio.Future[MessageOutcome]":
        """Sends a message once the limit on in-flight messages allows, and returns a future for its
        outcome.

        Args:
            message: Concatenated signed envelopes, at most 1 MiB. See `envelopes.pack`.

        Returns:
            A future for the message's outcome. Like `submit`, it can raise `OutcomeUnknown` (whose
            `envelope` is the whole message), `ConnectionFailed`, `AccessDenied` or `ProtocolError`.
            `client.resolve` treats a message of several envelopes as a batch.

        Raises:
            InvalidArgument: The message is empty, too large, or does not start with an envelope, or
                the stream is not open.
        """
        if len(message) > limits.MAX_MESSAGE_BYTES:
            raise InvalidArgument(f"Message too large: {len(message)} bytes. The limit is 1 MiB.")
        first = Stored.from_bytes(message[: envelope_bytes(message, 0)])
        async with self._send_order:
            while not self._window.has_room(len(message)):
                self._window_changed.clear()
                await self._window_changed.wait()
        if self._runner is None or self._runner.done():
            raise InvalidArgument("The stream is not open.", advice="Use it in `async with`.")
        future: asyncio.Future[MessageOutcome] = asyncio.get_running_loop().create_future()
        future.add_done_callback(self._on_finished)
        self._window.add(future, len(message))
        signed = replace(first, envelope=message)
        sent = PendingEnvelope(
            signed, future, self.give_up_at(first), is_single_node=self._pool.is_single_node
        )
        self._unanswered.append(sent)
        self._deadline_timer.schedule(sent.deadline_at_s)
        self._changed.set()
        return future

    def _on_finished(self, future: "asyncio.Future[MessageOutcome]") -> None:
        self._departures.pop(future, None)
        self._window.remove(future)
        self._window_changed.set()

    async def drain(self) -> None:
        """Waits until every message sent so far has an outcome."""
        await asyncio.gather(
            *(asyncio.shield(sent.future) for sent in self._open()), return_exceptions=True
        )

    def _open(self) -> list[PendingEnvelope[MessageOutcome]]:
        return [*self._unanswered, *self._judged.values()]

    async def _run(self) -> None:
        """Delivers pending messages until the task is cancelled."""
        while True:
            await self._wait_for_pending()
            await self._deliver(self._unanswered, self._backoff)

    async def _wait_for_pending(self) -> None:
        while not self._unanswered:
            self._changed.clear()
            await self._changed.wait()

    async def _attempt(
        self, node: Node, batch: list[PendingEnvelope[MessageOutcome]]
    ) -> AttemptResult:
        """Streams pending messages to one node until a failure requires a retry."""
        if redirect := await node.redirect(batch[0].signed.size_bytes, self._attempt_timeout_s):
            return self._handle_response(redirect, node.address) or AttemptResult()
        call: _Call = node.submit_stream()
        writer = asyncio.get_running_loop().create_task(self._write(call))
        try:
            while True:
                await self._wait_for_pending()
                size_bytes = batch[0].signed.size_bytes
                response = await node.upload(
                    lambda _: call.read(), size_bytes, self._attempt_timeout_s
                )
                if not isinstance(response, wire.SubmitResponse):
                    return _record_stream_failure(batch, f"{node.address} ended the stream")
                attempt = self._handle_response(response, node.address)
                if attempt is not None:
                    return attempt
        except grpc.aio.AioRpcError as error:
            self._window.on_failure()
            if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                self._pool.on_unresponsive(node)
            raise
        except (asyncio.InvalidStateError, grpc.aio.UsageError) as error:
            return _record_stream_failure(batch, f"{node.address}: {error}")
        finally:
            writer.cancel()
            call.cancel()
            await asyncio.gather(writer, return_exceptions=True)

    async def _write(self, call: _Call) -> None:
        while True:
            sent = next((each for each in self._unanswered if not each.in_flight), None)
            if sent is None:
                self._changed.clear()
                await self._changed.wait()
            elif sent.future.done():  # its caller believes that nothing was sent
                self._unanswered[:] = [each for each in self._unanswered if each is not sent]
            else:
                sent.in_flight = True
                self._departures[sent.future] = self._window.on_send(sent.signed.size_bytes)
                await call.write(sent.signed.envelope)

    def _handle_response(self, response: wire.SubmitResponse, source: str) -> AttemptResult | None:
        """Applies a response to the oldest pending message. Returns a retry decision
        (`AttemptResult`) if the message must be resent.
        """
        codes = status_codes(response)
        if not codes or not self._unanswered:
            return _record_stream_failure(self._unanswered, "a node's response is malformed")
        sent = self._unanswered[0]
        again = codes & ELSEWHERE
        if not again and not (sent.is_in_doubt and codes & STATE_DEPENDENT_CODES):
            del self._unanswered[0]
            self._backoff.reset()  # this node works
            if departure := self._departures.get(sent.future):
                self._window.on_response(response, departure)
            outcome = MessageOutcome(
                sent.signed.envelope,
                response.outcomes,
                response.results,
                response.clock_jump_left_ms,
            )
            if outcome.ok or sent.is_single_node or self._lookup is None:
                sent.succeed(outcome)
            else:
                self._window.park(sent.future, len(outcome.message))
                self._window_changed.set()
                confirmation = self._confirm_rejections(sent, outcome, source, self._lookup)
                task = asyncio.get_running_loop().create_task(confirmation)
                self._judged[task] = sent
                task.add_done_callback(self._judged.pop)
            return None
        # The node responded, so this attempt leaves doubt only if it may have committed a part.
        sent.in_flight = Code.UNAVAILABLE in again or bool(codes - again)
        names = ", ".join(Code(code).name for code in sorted(again))
        why = names or ("a rejection that does not rule out an earlier attempt")
        why = NEEDS_ARCHIVE if response.needs_archive else why
        _record_stream_failure(self._unanswered, FULL if response.storage_full else why)
        return AttemptResult(
            node_failed=Code.UNAVAILABLE in again,
            not_leader=Code.NOT_LEADER in again,
            leader=response.leader,
            retry_after_s=response.retry_after_ms / 1000,
        )

    async def _confirm_rejections(
        self,
        sent: PendingEnvelope[MessageOutcome],
        outcome: MessageOutcome,
        source: str,
        lookup: Lookup,
    ) -> None:
        """Confirms a message's rejections with a second node before reporting the message's
        outcome.
        """
        unconfirmed = f"{source} rejected part of it, and no other node confirmed that"
        if outcome.clock_jump_left_ms:
            unconfirmed += f". {node_clock_jumped(outcome.clock_jump_left_ms).details}"
        sent.is_in_doubt = True

        async def confirm(envelope: bytes, verdict: Receipt | Refused) -> None:
            async with self._lookup_slots:
                if sent.future.done() or (isinstance(verdict, Refused) and is_broken(envelope)):
                    return
                second = await lookup(Stored.from_bytes(envelope), verdict, source)
            if comparison_key(second) != comparison_key(verdict):
                sent.give_up(unconfirmed)

        try:
            verdicts = zip(split(outcome.message), outcome, strict=False)
            await asyncio.gather(
                *(confirm(each, verdict) for each, verdict in verdicts if not is_done(verdict))
            )
            sent.succeed(outcome)
        finally:
            sent.give_up(unconfirmed)


def status_codes(response: wire.SubmitResponse) -> set[int]:
    """Returns the distinct status codes of the envelopes in a response. The result is empty if the
    response is malformed.
    """
    if len(response.outcomes) % OUTCOME.size:
        return set()
    if response.results:
        count = sum(row[2] for row in OUTCOME.iter_unpack(response.outcomes))
        if len(response.results) != count * RESULT_BYTES:
            return set()
    return {row[0] for row in OUTCOME.iter_unpack(response.outcomes)}


def _record_stream_failure(
    batch: list[PendingEnvelope[MessageOutcome]], cause: str
) -> AttemptResult:
    return record_rpc_failure(batch, ConnectionFailed(cause))
