"""Messages on a link: four bytes of length, little-endian, and then so many bytes.

Links between nodes and links of the SDK both use this, in both directions.
"""

from typing import Final

LENGTH_BYTES: Final = 4
_MANY_PARTS: Final = 1024  # a byte that comes alone takes 300 until it is joined with others


class FrameDecoder:
    """Cuts the bytes that arrive on one link into messages.

    Attributes:
        is_broken: Whether a length was too large. No message follows then.
    """

    def __init__(self, most_bytes: int) -> None:
        """Takes messages of at most so many bytes."""
        self.is_broken = False
        self._most_bytes = most_bytes
        self._length = b""  # of the message that arrives, as far as it has come
        self._missing = 0  # of its bytes
        self._parts: list[memoryview] = []

    @property
    def is_receiving(self) -> bool:
        """Whether part of a message has come."""
        return bool(self._length)

    def cut(self, data: bytes) -> list[bytes]:
        """Returns the messages that are whole with these bytes. Copies each byte once."""
        size = int.from_bytes(data[:LENGTH_BYTES], "little")
        if not self._length and size == len(data) - LENGTH_BYTES and size <= self._most_bytes:
            return [data[LENGTH_BYTES:]]  # as nearly always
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
