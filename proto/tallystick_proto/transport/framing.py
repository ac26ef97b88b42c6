"""Message framing: a 4-byte little-endian length, followed by that many bytes.

Used in both directions on direct TLS connections, between nodes and from the SDK.
"""

from typing import Final

LENGTH_BYTES: Final = 4
_MANY_PARTS: Final = 1024  # join fragments at this count, as each costs 300 bytes of overhead


class FrameDecoder:
    """An incremental decoder for messages with a 4-byte little-endian length prefix.

    Once a length exceeds the limit, it `is_broken` and returns no further messages.
    """

    def __init__(self, most_bytes: int) -> None:
        self.is_broken = False
        self._most_bytes = most_bytes
        self._length = b""  # the current message's length prefix, as received so far
        self._missing = 0  # bytes still missing from the current message
        self._parts: list[memoryview] = []

    @property
    def is_receiving(self) -> bool:
        return bool(self._length)

    def feed(self, data: bytes) -> list[bytes]:
        """Consumes received bytes and returns the messages that they complete.

        Each byte is copied once.
        """
        size = int.from_bytes(data[:LENGTH_BYTES], "little")
        if not self._length and size == len(data) - LENGTH_BYTES and size <= self._most_bytes:
            return [data[LENGTH_BYTES:]]  # the common case: exactly one whole message
        messages = list[bytes]()
        rest = memoryview(data)
        while rest and not self.is_broken:
            if missing := LENGTH_BYTES - len(self._length):
                self._length += rest[:missing]
                rest = rest[missing:]
                if len(self._length) < LENGTH_BYTES:
                    break
                self._missing = int.from_bytes(self._length, "little")
                if self._missing > self._most_bytes:
                    self.is_broken = True
                    break
            part = rest[: self._missing]
            rest = rest[len(part) :]
            self._parts.append(part)
            if len(self._parts) == _MANY_PARTS:
                self._parts = [memoryview(b"".join(self._parts))]
            self._missing -= len(part)
            if not self._missing:
                messages.append(b"".join(self._parts))
                self._parts.clear()
                self._length = b""
        return messages
