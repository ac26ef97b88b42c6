"""Server-sent events, as specified in the HTML standard ("Parsing an event stream")."""

from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import Json, dumps
from tallystick_gateway.problems.errors import malformed_response

DONE: Final = b"[DONE]"
KEEP_ALIVE: Final = b": keep-alive\n\n"
_BOM: Final = b"\xef\xbb\xbf"


class EventParser:
    """Turns the bytes of a stream into the data of its events.

    Every API repeats an event's name in its data, so names are not returned. Comments, other
    fields, events without data, and an unterminated last event are dropped.
    """

    def __init__(self) -> None:
        self._pending: list[bytes] = []
        self._pending_bytes = 0
        self._is_first = True
        self._ended_in_cr = False

    def feed(self, data: bytes) -> list[bytes]:
        """Returns the data of the events that these bytes complete.

        Raises:
            UpstreamError: An event is longer than `limits.MAX_EVENT_BYTES`.
        """
        if self._ended_in_cr:
            data = data.removeprefix(b"\n")
        self._ended_in_cr = data.endswith(b"\r")
        if b"\r" in data:
            data = data.replace(b"\r\n", b"\n").replace(b"\r", b"\n")
        if self._pending and data:
            if b"\n\n" not in self._pending[-1][-1:] + data:
                self._keep(data)
                return []
            data = b"".join([*self._pending, data])
            self._pending, self._pending_bytes = [], 0
        *blocks, rest = data.split(b"\n\n")
        if rest:
            self._keep(rest)
        if self._is_first and blocks:
            blocks[0], self._is_first = blocks[0].removeprefix(_BOM), False
        return [*filter(None, map(_data_of, blocks))]

    def _keep(self, data: bytes) -> None:
        self._pending.append(data)
        self._pending_bytes += len(data)
        if self._pending_bytes > limits.MAX_EVENT_BYTES:
            raise malformed_response()


def _data_of(block: bytes) -> bytes:
    if block.find(b"\n") < 0:  # faster than `in`, which first tries to read an integer
        return block[5:].strip() if block.startswith(b"data:") else b""
    lines = [line[5:].removeprefix(b" ") for line in block.split(b"\n") if line[:5] == b"data:"]
    return b"\n".join(lines).strip()


def data_event(value: object) -> bytes:
    return b"data: %b\n\n" % dumps(value)


def named_event(value: Json) -> bytes:
    """Serializes a server-sent event, using its `type` field as the event name."""
    return b"event: " + dumps(value["type"])[1:-1] + b"\ndata: " + dumps(value) + b"\n\n"
