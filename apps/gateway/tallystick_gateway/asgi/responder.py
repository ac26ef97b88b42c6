"""Writes one HTTP response: JSON, or a stream of events."""

from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import quote

from starlette.types import Send

from tallystick_gateway import limits
from tallystick_gateway.metrics import Metrics

_STREAM_HEADERS: Final = {
    "content-type": "text/event-stream; charset=utf-8",
    "cache-control": "no-store",
    "x-accel-buffering": "no",
}


class Responder:
    """Writes one HTTP response. Writes are ignored after the response has ended or the client has
    disconnected.

    `headers` are sent whatever the status. `has_started` once the status line is sent.
    """

    def __init__(self, send: Send, metrics: Metrics) -> None:
        self.headers: dict[str, str] = {}
        self.has_started = False
        self.send = send
        self._metrics = metrics
        self._has_ended = False
        self._writes = 0  # in progress; keep-alives come from a task of their own

    @property
    def is_blocked(self) -> bool:
        """Whether a write is waiting for the client to read."""
        return self._writes > 0

    def name_dropped(self, paths: Iterable[str]) -> None:
        """Lists the request fields that the gateway dropped in a response header, percent-encoded
        and limited in length.
        """
        names = ", ".join(quote(path, safe="[]", errors="replace") for path in paths)
        if len(names) > limits.MAX_DROPPED_BYTES:
            names = names[: limits.MAX_DROPPED_BYTES].rpartition(",")[0] + ", ..."
        if names:
            self.headers["x-tallystick-dropped"] = names

    def abandon(self) -> None:
        """Discards all further writes."""
        self._has_ended = True

    async def json(
        self, status: int, body: bytes, headers: Mapping[str, str] | None = None
    ) -> None:
        own = {"content-type": "application/json", "content-length": str(len(body))}
        await self._start(status, own | dict(headers or {}))
        await self.write(body, is_last=True)

    async def write(self, data: bytes, *, is_last: bool = False) -> None:
        """Sends a chunk of the response body, first sending the event stream's headers if they have
        not been sent.

        Large chunks are sent in slices. So what a slow client has not read stays in its call's
        budget, instead of in the connection's buffer.
        """
        if not self.has_started:
            await self._start(200, _STREAM_HEADERS)
        if not self._has_ended:
            self._has_ended = is_last
            self._writes += 1
            try:
                size, kind = limits.SMALL_BUFFER_BYTES, "http.response.body"
                for end in range(size, len(data), size):
                    await self.send(
                        {"type": kind, "body": data[end - size : end], "more_body": True}
                    )
                rest = data[(len(data) - 1) // size * size :]
                await self.send({"type": kind, "body": rest, "more_body": not is_last})
            finally:
                self._writes -= 1

    async def _start(self, status: int, headers: Mapping[str, str]) -> None:
        if not self._has_ended:
            self.has_started = True
            self._metrics.responded(status)
            pairs = [(k.encode(), v.encode()) for k, v in {**headers, **self.headers}.items()]
            await self.send({"type": "http.response.start", "status": status, "headers": pairs})
