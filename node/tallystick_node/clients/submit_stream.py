"""Serves one SubmitStream call, with one task that reads and one that writes.

A message gets no task or timer of its own, which would cost as much as verifying its signature.
"""

import asyncio
from collections import deque
from contextlib import suppress
from typing import Final, TypeAlias

import grpc
from grpc import aio

from tallystick_node.clients.authentication import abort
from tallystick_node.clients.stream_window import StreamWindow
from tallystick_node.limits import MAX_BLOCK_BODY_BYTES, STREAM_IDLE_S
from tallystick_node.writing.pipeline import Pipeline
from tallystick_node.writing.submission import Submission
from tallystick_proto.transport.wire import SubmitResponse, WireError

# This type is generic only for the type checker.
SubmitContext: TypeAlias = "aio.ServicerContext[bytes, SubmitResponse]"
_Reply: TypeAlias = asyncio.Future[SubmitResponse]

# The idle timer is reset at most this often.
_IDLE_PRECISION_S: Final = 1.0


class SubmitStream:
    """Submits a stream's messages, and writes the responses in request order.

    Reading pauses while the window is full, so HTTP/2 flow control applies backpressure. Every
    accepted request gets its response before the call ends, even with an error status.
    """

    def __init__(self, pipeline: Pipeline, context: SubmitContext) -> None:
        self._pipeline = pipeline
        self._context = context
        self._connection = context.peer()
        self._window = StreamWindow(MAX_BLOCK_BODY_BYTES, pipeline.connections, self._connection)
        self._replies: deque[_Reply] = deque()
        self._in_pipeline: dict[_Reply, Submission] = {}
        self._may_read = asyncio.Event()
        self._may_write = asyncio.Event()
        self._is_reading = True
        self._is_blocked = False

    async def serve(self) -> None:
        """Runs until the stream ends or goes idle.

        Raises:
            WireError, AbortError: A request is malformed.
        """
        writer = asyncio.create_task(self._write_responses())
        writer.add_done_callback(lambda _: self._may_read.set())
        malformed: WireError | aio.AbortError | None = None
        try:
            try:
                with suppress(TimeoutError):
                    await self._read_requests(writer)
            except (WireError, aio.AbortError) as error:
                malformed = error
            self._is_reading = False
            self._may_write.set()
            await writer
        finally:
            writer.cancel()
            for submission in self._in_pipeline.values():
                submission.abandoned = True
        if malformed is not None:
            raise malformed
        if self._is_blocked:
            await abort(
                self._context,
                grpc.StatusCode.PERMISSION_DENIED,
                "this connection is blocked because it sent too many invalid signatures",
            )

    async def _read_requests(self, writer: asyncio.Task[None]) -> None:
        loop = asyncio.get_running_loop()
        reset_s = loop.time()
        async with asyncio.timeout(STREAM_IDLE_S) as idle:
            while not writer.done() and isinstance(message := await self._context.read(), bytes):
                if self._pipeline.is_blocked(self._connection):
                    self._is_blocked = True
                    return
                self._submit(message)
                while not (self._window.has_room or writer.done()):
                    self._may_read.clear()
                    await self._may_read.wait()
                if loop.time() - reset_s > _IDLE_PRECISION_S:
                    reset_s = loop.time()
                    idle.reschedule(reset_s + STREAM_IDLE_S)

    def _submit(self, message: bytes) -> None:
        self._window.add(len(message))
        taken = self._pipeline.enqueue(message, self._connection)
        if isinstance(taken, Submission):
            reply = taken.reply
            self._in_pipeline[reply] = taken
        else:
            reply = asyncio.Future()
            reply.set_result(taken)
        self._replies.append(reply)
        reply.add_done_callback(self._on_reply)

    def _on_reply(self, reply: _Reply) -> None:
        # The message is no longer charged, so a client that reads slowly must not keep it alive.
        self._in_pipeline.pop(reply, None)
        self._may_write.set()

    async def _write_responses(self) -> None:
        """Never awaits a reply: cancelling that wait would release a queued message's charge."""
        while self._replies or self._is_reading:
            if self._replies and self._replies[0].done():
                await self._context.write(self._replies.popleft().result())
                self._window.remove_oldest()
                self._may_read.set()
            else:
                self._may_write.clear()
                await self._may_write.wait()
