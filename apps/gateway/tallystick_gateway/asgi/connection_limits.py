"""Limits the resources that an HTTP connection can use before it has authenticated.

uvicorn limits neither the size of headers nor the time until they arrive. This protocol adds both.
A connection is idle unless the application is serving a call on it. Idle connections time out, and
when there are too many, the oldest is closed: first among those that never had a call.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, NoReturn, cast

import httptools
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from tallystick_gateway import background, limits
from tallystick_gateway.apis.json_codec import dumps
from tallystick_gateway.problems.errors import ApiError

CONNECTION: Final = "tallystick.connection"  # its key in the ASGI scope's state
_READ_BYTES: Final = 256 << 10  # what the event loop reads from a socket at a time
_DISCARDED_READ_S: Final = _READ_BYTES / limits.DISCARDED_BYTES_PER_S
_READS_PER_TURN: Final = 16  # waking up for each read would cost more than the reads
_TOO_LARGE: Final = dumps(
    ApiError(
        431,
        "headers_too_large",
        f"The request has more than {limits.MAX_HEADERS} headers, or they exceed "
        f"{limits.MAX_HEADER_BYTES:,} bytes.",
    ).body
)
_TOO_LARGE_RESPONSE: Final = (
    b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-type: application/json\r\n"
    b"connection: close\r\ncontent-length: %d\r\n\r\n%s" % (len(_TOO_LARGE), _TOO_LARGE)
)


class IdleConnections:
    """The connections that have no running call, oldest first, each with the time at which it
    became idle. `spare` returns how many more than `capacity` there may be at present.
    """

    def __init__(self, capacity: int, spare: Callable[[], int] = lambda: 0) -> None:
        self._spare = spare
        self._capacity = capacity
        self._unused: dict[Connection, float] = {}
        self._used: dict[Connection, float] = {}
        self._discarding: deque[Connection] = deque()
        self._discarded_until = 0.0  # when the reads so far are within the rate

    def discard_later(self, connection: "Connection") -> None:
        """Counts a read of a refused request, and pauses the connection once its turn is over."""
        now = connection.loop.time()
        if self._discarded_until < now + _READS_PER_TURN * _DISCARDED_READ_S:
            self._discarded_until = max(self._discarded_until, now) + _DISCARDED_READ_S
            return
        connection.flow.pause_reading()
        self._discarding.append(connection)
        if len(self._discarding) == 1:
            self._schedule_discard()

    def _schedule_discard(self) -> None:
        loop = asyncio.get_running_loop()
        turn_s = self._discarded_until - loop.time()
        loop.call_later(max(turn_s, _DISCARDED_READ_S), self._discard_next)

    def _discard_next(self) -> None:
        while self._discarding:
            connection = self._discarding.popleft()
            if not connection.transport.is_closing():
                connection.flow.resume_reading()
                break
        if self._discarding:
            self._schedule_discard()

    def add(self, connection: "Connection", *, has_served: bool) -> None:
        is_new = connection not in self._unused and connection not in self._used
        self.remove(connection)
        while is_new and len(self._unused) + len(self._used) >= self._capacity + self._spare():
            # A flood evicts its own connections, but never the last few, which may be new clients'.
            is_flood = len(self._unused) > self._capacity // 4
            self._close(next(iter(self._unused if is_flood else self._used or self._unused)))
        (self._used if has_served else self._unused)[connection] = connection.loop.time()

    def remove(self, connection: "Connection") -> None:
        self._unused.pop(connection, None)
        self._used.pop(connection, None)

    async def expire(self) -> None:
        """Closes connections that have been idle for too long, until the task is cancelled."""
        await background.repeat(self._close_idle, limits.IDLE_TIMEOUT_S / 15)

    async def _close_idle(self) -> None:
        oldest = asyncio.get_running_loop().time() - limits.IDLE_TIMEOUT_S
        for connection, since in [*self._unused.items(), *self._used.items()]:
            if since < oldest:
                self._close(connection)

    def _close(self, connection: "Connection") -> None:
        self.remove(connection)
        connection.transport.abort()


class Connection(HttpToolsProtocol):
    def __init__(self, idle: IdleConnections, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401
        super().__init__(*args, **kwargs)
        self.app_state = {**self.app_state, CONNECTION: self}
        self.on_lost: set[Callable[[], object]] = set()
        self._idle = idle
        self._header_bytes = 0  # received outside a body; counts trailers, too
        self._body_bytes = self._body_chunks = 0
        self._unparsed_bytes = 0  # the rest of a refused body whose length is known
        self._replay = b""  # the head of a request, without its offer to upgrade
        self._has_served = self._is_in_body = False
        self._calls = 0  # the next one can start while the last one is cleaning up
        self._stalled: asyncio.TimerHandle | None = None
        self._awaits_request_since = self.loop.time()
        self._is_draining = False

    @contextmanager
    def busy(self, *, is_call: bool) -> Iterator[None]:
        """Marks the connection as busy, so that it is not closed as idle during the `with`
        statement. Only an authenticated call makes it one of the last to be closed afterwards.
        """
        self._idle.remove(self)
        self._has_served |= is_call
        self._calls += 1
        try:
            yield
        finally:
            self._calls -= 1
            self._mark_idle()

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._mark_idle()

    def connection_lost(self, exc: Exception | None) -> None:
        self._idle.remove(self)
        self._cancel_stall_timer()
        super().connection_lost(exc)
        while self.on_lost:
            self.on_lost.pop()()
        # A timer or a reference cycle would keep the last request in memory, outside all limits.
        self._unset_keepalive_if_required()
        self.app_state.clear()
        self.scope = self.cycle = None  # type: ignore[assignment]

    def shutdown(self) -> None:
        """Closes the connection after a response that announces it, or once the client pauses.

        uvicorn would close it unannounced, just when a busy client sends its next request.
        """
        self._is_draining = True
        if getattr(self.cycle, "response_complete", True):
            self._await_last_request()
        elif not self.cycle.response_started:
            self.end_keep_alive()

    def end_keep_alive(self) -> None:
        """Closes the connection now, or after the running request."""
        super().shutdown()

    def _on_last_request(self) -> None:
        """Makes the request that arrives during a shutdown the last one on its connection.

        If it is a retry by an official client, all connections are ended. That client's pool has
        further connections to this gateway, which could use up its two retries.
        """
        is_retry = dict(self.headers).get(b"x-stainless-retry-count", b"0") != b"0"
        for connection in list(self.connections) if is_retry else [self]:
            cast("Connection", connection).end_keep_alive()

    def _await_last_request(self) -> None:
        self.loop.call_at(self._awaits_request_since + limits.REUSE_WAIT_S, self.end_keep_alive)

    def data_received(self, data: bytes) -> None:
        """Parses received data in small slices, so that oversized headers are rejected early."""
        if self._unparsed_bytes:
            data = self._skip_body(data)
        for start in range(0, len(data), limits.MAX_HEADER_BYTES):
            piece = data[start : start + limits.MAX_HEADER_BYTES]
            self._header_bytes += len(piece)
            self._parse(piece)
            if self._header_bytes >= limits.MAX_HEADER_BYTES and not self.transport.is_closing():
                self._refuse_headers()
            if self.transport.is_closing():
                return
        if self._is_in_body and self.cycle.response_complete:
            self._discard_body()

    def _discard_body(self) -> None:
        headers = dict(self.headers)
        if not self._unparsed_bytes and b"transfer-encoding" not in headers:
            # The parser has validated it, but accepts any number of leading zeros.
            length = int(headers.get(b"content-length", b"").strip()[-20:] or 0)
            if self._body_bytes < length <= limits.MAX_DISCARDED_BYTES:
                self._unparsed_bytes = length - self._body_bytes
        self._idle.discard_later(self)

    def _skip_body(self, data: bytes) -> bytes:
        """Drops a refused request's body without parsing it, and returns what follows the body."""
        super().data_received(b"")  # cancels uvicorn's keep-alive timer
        skipped = min(len(data), self._unparsed_bytes)
        self._unparsed_bytes -= skipped
        if not self._unparsed_bytes:
            self.parser, self._is_in_body = httptools.HttpRequestParser(self), False
        return data[skipped:]

    def _parse(self, data: bytes) -> None:
        super().data_received(b"")  # cancels uvicorn's keep-alive timer
        try:
            self.parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            # Java's client offers HTTP/2 in each request, and the parser then skips the body.
            head, self._replay = self._replay, b""
            self.parser = httptools.HttpRequestParser(self)
            self._parse(head + data[upgrade.args[0] :])
        except httptools.HttpParserError:
            if not self.transport.is_closing():
                self.send_400_response("Invalid HTTP request.")

    def _refuse_headers(self) -> None:
        if not self._calls:
            self.transport.write(_TOO_LARGE_RESPONSE)
        self.transport.close()

    def _refuse(self) -> NoReturn:
        """Closes the connection, and stops the parser from within one of its callbacks."""
        self.transport.abort()
        raise ConnectionAbortedError

    def on_header(self, name: bytes, value: bytes) -> None:
        """Limits the number of request headers, because each one costs a parser callback."""
        if len(self.headers) >= limits.MAX_HEADERS:
            self._refuse_headers()
            raise ConnectionAbortedError  # stops the parser
        super().on_header(name, value)

    def on_headers_complete(self) -> None:
        """Starts handling a request, or closes the connection if its previous request is still
        running.

        While a pipelined request waits, uvicorn neither reads nor reports a disconnect to the
        running one. No client of these APIs pipelines.
        """
        self._header_bytes = self._body_bytes = self._body_chunks = 0
        if not getattr(self.cycle, "response_complete", True):
            self._refuse()
        if not self.parser.should_upgrade():
            super().on_headers_complete()
            if self._is_draining:
                self._on_last_request()
            return
        lines = [b"%s: %s\r\n" % each for each in self.headers if each[0] != b"upgrade"]
        if len(lines) == len(self.headers):  # CONNECT
            self._refuse()
        self._replay = b"%s %s HTTP/1.1\r\n%s\r\n" % (
            self.parser.get_method(),
            self.url,
            b"".join(lines),
        )

    def on_body(self, body: bytes) -> None:
        """Rejects a request body that arrives in tiny chunks, or that continues long after the
        response was sent.
        """
        self._header_bytes = 0
        self._body_bytes += len(body)
        self._body_chunks += 1
        self._is_in_body = True
        is_endless = self.cycle.response_complete and self._body_bytes > limits.MAX_DISCARDED_BYTES
        if (
            is_endless
            or self._body_chunks
            > limits.MAX_SMALL_CHUNKS + self._body_bytes // limits.SMALL_CHUNK_BYTES
        ):
            self._refuse()
        super().on_body(body)

    def on_message_complete(self) -> None:
        """Handles the end of a request, unless the request will be parsed again without its
        `Upgrade` header.
        """
        self._is_in_body = False
        if not self._replay:
            super().on_message_complete()

    def on_response_complete(self) -> None:
        """Restarts the connection's idle timer after a response."""
        self.cycle.body = bytearray()  # what a refused request has already sent
        super().on_response_complete()
        if self._is_in_body and not self.transport.is_closing():
            self._discard_body()
        self._mark_idle()
        self._awaits_request_since = self.loop.time()
        if self._is_draining:
            self._await_last_request()

    def pause_writing(self) -> None:
        """Disconnects a client that stops reading for too long."""
        super().pause_writing()
        self._cancel_stall_timer()
        self._stalled = self.loop.call_later(limits.CLIENT_TIMEOUT_S, self.transport.abort)

    def resume_writing(self) -> None:
        super().resume_writing()
        self._cancel_stall_timer()

    def _cancel_stall_timer(self) -> None:
        if self._stalled is not None:
            self._stalled.cancel()

    def _mark_idle(self) -> None:
        if not self._calls and self in self.connections:
            self._idle.add(self, has_served=self._has_served)
