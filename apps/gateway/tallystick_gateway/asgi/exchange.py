"""One HTTP request, with the means to answer it."""

import asyncio
import re
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import cast

from starlette.datastructures import QueryParams
from starlette.types import Receive, Scope

from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import compression_of
from tallystick_gateway.asgi.connection_limits import CONNECTION, Connection
from tallystick_gateway.asgi.responder import Responder
from tallystick_gateway.isolation.memory import Allocation
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError, invalid_request


class Disconnected(Exception):  # noqa: N818 - not an error of the gateway
    """The client disconnected before sending its whole request."""


class Exchange:
    """`headers` has the first value of each header, by its name in lower case."""

    def __init__(self, scope: Scope, receive: Receive, responder: Responder) -> None:
        self.scope = scope
        self.headers = {k.decode("latin-1"): v.decode("latin-1") for k, v in scope["headers"][::-1]}
        self.receive = receive
        self.responder = responder

    @property
    def _connection(self) -> Connection:
        return cast("Connection", self.scope["state"][CONNECTION])

    def query(self, name: str) -> str:
        return QueryParams(self.scope["query_string"]).get(name, "")

    def number(self, name: str, default: int, most: int) -> int:
        """Returns a positive integer from the query string.

        Raises:
            ApiError: It is something else, or above `most`.
        """
        text = self.query(name)
        return _parse_number(name, text, most) if text else default

    def numbers(self, name: str, most: int) -> list[int]:
        """Like `number`, for a comma-separated list, which may be empty."""
        text = self.query(name)
        return [_parse_number(name, each, most) for each in text.split(",")] if text else []

    def keep_open(self, *, is_call: bool = True) -> AbstractContextManager[None]:
        """Returns a context manager that exempts the connection from the limits on idle
        connections. `is_call` is false for a request that anybody can make.
        """
        return self._connection.busy(is_call=is_call)

    async def body(
        self, limit: int, timeout_s: float | None = None, memory: Allocation | None = None
    ) -> bytes:
        """Reads the request body, up to `limit` bytes.

        Raises:
            ApiError: It is compressed, too large or too slow, or `memory` cannot grow to twice its
                size.
            Disconnected: The client left.
        """
        data, announced = bytearray(), int(self.headers.get("content-length", 0))
        is_too_large = announced > limit
        try:
            async with asyncio.timeout(timeout_s or limits.CLIENT_TIMEOUT_S):
                while not is_too_large:
                    if memory is not None and not memory.resize(2 * max(announced, len(data))):
                        raise refusals.too_many_bytes()
                    message = await self.receive()
                    if message["type"] == "http.disconnect":
                        raise Disconnected
                    data += message.get("body", b"")
                    is_too_large = len(data) > limit
                    if not is_too_large and not message.get("more_body"):
                        return self._require_uncompressed(bytes(data))
        except TimeoutError:
            raise ApiError(408, "request_timeout", "The request did not arrive in time.") from None
        raise ApiError(413, "request_too_large", f"The request body exceeds {limit:,} bytes.")

    def _require_uncompressed(self, body: bytes) -> bytes:
        """Returns the body unchanged, or raises ApiError with status 415 if it is compressed."""
        if name := compression_of(self.headers.get("content-encoding", ""), body):
            message = f"Unsupported Content-Encoding: {name}. Send the request uncompressed."
            headers = {"Accept-Encoding": "identity"}
            raise ApiError(415, "unsupported_encoding", message, headers=headers)
        return body

    @contextmanager
    def on_disconnect(self, callback: Callable[[], object]) -> Iterator[None]:
        """Calls back if the client has disconnected, or does so during the `with` statement."""
        connection = self._connection
        if connection.transport.is_closing():
            callback()
        else:
            connection.flow.resume_reading()  # a large body has paused it
            connection.on_lost.add(callback)
        try:
            yield
        finally:
            connection.on_lost.discard(callback)


def _parse_number(name: str, text: str, most: int) -> int:
    if not (re.fullmatch("[0-9]{1,20}", text) and 0 < int(text) <= most):
        raise invalid_request(name, f"Invalid {name}. Expected a number from 1 to {most}.")
    return int(text)
