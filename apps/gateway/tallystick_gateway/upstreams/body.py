"""Reads a model server's response within the budgets of its caller and its provider.

Every response is untrusted: a joined provider writes its own, and a customer can ask any server for
a large one. Memory is allocated before anything is parsed.
"""

from collections.abc import Callable
from typing import Final

import aiohttp

from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import Json, compression_of, parse_response
from tallystick_gateway.apis.sse import EventParser
from tallystick_gateway.isolation.fairness import ResponseBudget
from tallystick_gateway.isolation.memory import Allocation, size_of, size_when_parsed
from tallystick_gateway.problems.errors import MemoryBusy, UpstreamError

_BLANK: Final = b"\xef\xbb\xbf \t\r\n"  # may precede JSON: a byte-order mark, or keep-alives


class UpstreamBody:
    """The body of one response. Its methods raise `UpstreamError` if it exceeds a budget.

    What was read or parsed counts as in use until `close`, or until `split` measures it.
    """

    def __init__(self, response: aiohttp.ClientResponse, share: ResponseBudget) -> None:
        self.response = response
        self.is_json = False  # a body instead of a stream, once its start has been read
        self._share = share
        self._allocation = Allocation(share.memory, share.weights)
        self._parser = EventParser()
        self._header_bytes = 2 * sum(len(name) + len(x) for name, x in response.raw_headers)
        self._read_bytes = self._measured_bytes = self._new_bytes = 0

    def close(self) -> None:
        self.response.close()  # if its end has arrived, the connection returns to the pool
        self._allocation.close()
        self._parser = EventParser()

    def release_provider(self) -> None:
        """Frees the provider's budget, which a slow client must not use up."""
        self._allocation.transfer(self._share.callers_weight)

    async def read(self, *, is_sliced: bool = True) -> bytes:
        """Returns what has arrived, or a slice of it. It is empty at the end of the body."""
        content = self.response.content
        data = await (content.read(limits.STREAM_SLICE_BYTES) if is_sliced else content.readany())
        self._read_bytes += len(data)
        self._add(len(data))
        if self._share.must_wait(len(data)):
            await self._share.wait()
        return data

    async def read_start(self, before_read: Callable[[], None] = lambda: None) -> bytes:
        """Returns the body's first bytes that are not all blank, and sets `is_json` by them."""
        data = b""
        while not data.lstrip(_BLANK) and not self.response.content.at_eof():
            before_read()
            data = data[-1_024:] + await self.read()
        if name := compression_of(self.response.headers.get("Content-Encoding", ""), data):
            message = (
                f"The model server's response is compressed with {name}, which the gateway did not "
                "request. Turn compression off at that server or its proxy."
            )
            raise UpstreamError(502, "bad_upstream", message)
        self.is_json = data.lstrip(_BLANK).startswith((b"{", b"["))
        return data.lstrip(_BLANK) if self.is_json else data

    async def read_all(self, start: bytes = b"", limit: int = limits.MAX_RESPONSE_BYTES) -> bytes:
        """Returns the rest of the body, appended to `start`."""
        whole = bytearray(start)
        while data := await self.read(is_sliced=False):
            whole += data
            if len(whole) > limit:
                raise _too_large_error(limit)
        return bytes(whole)

    def split(self, data: bytes, retained: Callable[[], object]) -> list[bytes]:
        """Returns the events that a slice completes.

        `retained` returns all that the caller keeps of earlier events. It is measured whenever it
        can have grown by a quarter, so measuring takes linear time in all.
        """
        if self._new_bytes > limits.SMALL_BUFFER_BYTES + self._measured_bytes // 4:
            self._measured_bytes = size_of([retained(), vars(self._parser)])
            self._new_bytes = 0
        return self._parser.feed(data)

    def parse(self, data: bytes) -> Json:
        self._add(size_when_parsed(data, self._share.memory.max_bytes_each))
        return parse_response(data)

    def _add(self, size_bytes: int) -> None:
        self._new_bytes += size_bytes
        unread = self.response.content.total_bytes - self._read_bytes
        size = self._header_bytes + unread + self._measured_bytes
        size += max(0, self._new_bytes - limits.SMALL_BUFFER_BYTES)  # in a stream, mostly freed
        if self._allocation.resize(size):
            return
        if size > self._share.memory.max_bytes_each:
            raise _too_large_error(self._share.memory.max_bytes_each)
        more = size - self._allocation.size_bytes
        raise MemoryBusy(is_callers=not self._share.memory.allows(self._share.callers_weight, more))


def _too_large_error(max_bytes: int) -> UpstreamError:
    message = f"The model server's response needs more than {max_bytes:,} bytes of memory."
    return UpstreamError(502, "bad_upstream", message)
