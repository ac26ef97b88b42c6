"""Passes unary calls from the SDK straight to a fake node in the same process.

gRPC's sockets and threads cost more than the SDK and the fake node together. So the quick tests of
the layers above the transport replace gRPC's channel, and nothing of the product. Unlike
memory_network.py, this works in real time and across threads.

Streams, large requests and TLS use the real channel. So does every call on a channel that has once
found its node stopped, so that outages and reconnections are real.
"""

import asyncio
import contextvars
import time
from contextlib import suppress
from functools import cached_property, partial
from types import SimpleNamespace

import grpc
import grpc.aio
import pytest
from tests import tiers

from tallystick.limits import MAX_GRPC_MESSAGE_BYTES

_REAL_CHANNEL = grpc.aio.insecure_channel
_MAX_REQUEST_BYTES = 1 << 20
_SERVERS = {}  # by address


def _error(code, details, trailing=()):
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(*trailing), details)


def _call_soon(loop, callback):
    """Wakes a loop only from another thread, because that takes three system calls."""
    is_own = loop is asyncio._get_running_loop()
    with suppress(RuntimeError):  # its test has ended
        (loop.call_soon if is_own else loop.call_soon_threadsafe)(callback)


class _Context:
    """The part of gRPC's `ServicerContext` that the fake nodes use."""

    def __init__(self, metadata):
        self.headers, self.error, self._metadata = (), None, metadata

    def invocation_metadata(self):
        return self._metadata

    async def send_initial_metadata(self, headers):
        self.headers = headers

    async def abort(self, code, details="", trailing_metadata=()):
        self.error = _error(code, details, trailing_metadata or ())
        raise grpc.aio.AbortError


class LocalServer:
    """Offers a running gRPC server's handlers to the local channels."""

    def __init__(self, address, handlers):
        self.loop, self.is_running = asyncio.get_running_loop(), True
        self._address, self._handlers, self._tasks = address, handlers, set()
        self._variables = contextvars.copy_context()  # a handler must not see its caller's
        _SERVERS[address] = self

    def stop(self):
        del _SERVERS[self._address]
        self.is_running = False
        for task in self._tasks:
            task.cancel()

    def unary_handler(self, method):
        handler = self._handlers.service(SimpleNamespace(method=method))
        return handler if handler and handler.unary_unary else None

    def serve(self, handler, request, context):
        """Returns a task whose result is the encoded response, or an error."""
        work = self._respond(handler, request, context)
        task = self.loop.create_task(work, context=self._variables.copy())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _respond(self, handler, request, context):
        if not self.is_running:
            raise asyncio.CancelledError
        try:
            message = (handler.request_deserializer or bytes)(request)
            response = await handler.unary_unary(message, context)
            encoded = (handler.response_serializer or bytes)(response)
        except Exception as error:  # noqa: BLE001 - as gRPC's server does
            unexpected = f"Unexpected {type(error)}: {error}"
            return context.error or _error(grpc.StatusCode.UNKNOWN, unexpected)
        if len(encoded) > MAX_GRPC_MESSAGE_BYTES:
            return _error(grpc.StatusCode.RESOURCE_EXHAUSTED, "Received message larger than max")
        return encoded


class _Call:
    """A call that can be awaited, or read as a stream of one response."""

    def __init__(self, server, handler, request, metadata, decode):
        self._loop, self._server, self._decode = asyncio.get_running_loop(), server, decode
        self._context, self._task, self._timer = _Context(metadata), None, None
        self._is_read = False
        self.outcome = self._loop.create_future()
        self.outcome.add_done_callback(self._end)
        _call_soon(server.loop, partial(self._start, handler, request))

    def expire_at(self, deadline_s):
        """Like gRPC, it ignores a jump of the loop's clock."""
        if (left_s := deadline_s - time.monotonic()) > 0:
            self._timer = self._loop.call_later(left_s, self.expire_at, deadline_s)
        else:
            self._finish(_error(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded"))

    def _start(self, handler, request):
        self._task = self._server.serve(handler, request, self._context)
        self._task.add_done_callback(self._reply)

    def _reply(self, task):
        is_broken = task.cancelled()
        result = (
            _error(grpc.StatusCode.UNAVAILABLE, "Socket closed") if is_broken else task.result()
        )
        _call_soon(self._loop, partial(self._finish, result))

    def _finish(self, result):
        if not self.outcome.done():
            self.outcome.set_result(result)

    def _end(self, _):
        if self._timer:
            self._timer.cancel()
        if not (self._task and self._task.done()):
            _call_soon(self._server.loop, self._cancel_handler)

    def _cancel_handler(self):
        self._task.cancel()  # `_start` has run by now

    def cancel(self):
        return self.outcome.cancel()

    def __await__(self):
        result = yield from self.outcome
        if isinstance(result, grpc.aio.AioRpcError):
            raise result
        with suppress(Exception):  # gRPC returns None for a response that it cannot decode
            return self._decode(result)

    async def initial_metadata(self):
        await self.outcome
        return grpc.aio.Metadata(*self._context.headers)

    async def read(self):
        was_read, self._is_read = self._is_read, True
        return grpc.aio.EOF if was_read else await self


class LocalChannel:
    """Takes the place of `grpc.aio.insecure_channel`."""

    def __init__(self, target, options=None):
        self._target, self._options, self._server = target, options, _SERVERS.get(target)
        self._state, self._outcomes = grpc.ChannelConnectivity.IDLE, set()

    @cached_property
    def _real(self):
        return _REAL_CHANNEL(self._target, self._options)

    @property
    def _is_local(self):
        return self._server is not None and self._server.is_running

    def __getattr__(self, name):
        return getattr(self._real, name)

    def get_state(self, try_to_connect=False):
        if self._state is grpc.ChannelConnectivity.SHUTDOWN:
            return self._state
        if not self._is_local:
            return self._real.get_state(try_to_connect)
        state = self._state
        self._state = grpc.ChannelConnectivity.READY if try_to_connect else state
        return state

    async def wait_for_state_change(self, state):
        await (asyncio.sleep(0) if self._is_local else self._real.wait_for_state_change(state))

    def unary_unary(self, method, **codecs):
        return partial(self._call, "unary_unary", method, codecs)

    def unary_stream(self, method, **codecs):
        return partial(self._call, "unary_stream", method, codecs)

    def _call(self, kind, method, codecs, message, *, timeout=None, metadata=None):
        if self._state is grpc.ChannelConnectivity.SHUTDOWN:
            raise grpc.aio.UsageError("Channel is closed.")
        request = codecs.get("request_serializer", bytes)(message)
        handler = self._is_local and self._server.unary_handler(method)
        if not handler or len(request) > _MAX_REQUEST_BYTES:
            start = getattr(self._real, kind)(method, **codecs)
            return start(message, timeout=timeout, metadata=metadata)
        self._state = grpc.ChannelConnectivity.READY
        decode = codecs.get("response_deserializer", bytes)
        call = _Call(self._server, handler, request, metadata, decode)
        if timeout is not None:
            call.expire_at(time.monotonic() + timeout)
        self._outcomes.add(call.outcome)
        call.outcome.add_done_callback(self._outcomes.discard)
        return call

    async def close(self):
        for outcome in self._outcomes:
            outcome.cancel()
        self._state = grpc.ChannelConnectivity.SHUTDOWN
        if "_real" in vars(self):
            await self._real.close()


@pytest.fixture(autouse=True, scope="module")
def local_calls(pytestconfig):
    """Applies to a folder whose conftest.py imports it. With any `-m`, its tests use real gRPC."""
    with pytest.MonkeyPatch.context() as patch:
        if pytestconfig.option.markexpr == tiers.QUICK:
            patch.setattr(grpc.aio, "insecure_channel", LocalChannel)
        yield
