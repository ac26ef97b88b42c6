"""Bounds the bytes of one stream's messages that await a response."""

from collections import deque

from tallystick_node.fair_queue import ConnectionTable, Reputation
from tallystick_node.limits import STREAM_WINDOW, STREAM_WINDOW_SMALL_MESSAGES


class StreamWindow:
    """Holds as many bytes as `STREAM_WINDOW` messages of the maximum size.

    A small message is charged a minimum. Until the connection has sent valid signatures, every
    message is charged the maximum, so that a flood of invalid messages is read slowly.
    """

    def __init__(
        self, max_message_bytes: int, connections: ConnectionTable, connection: str
    ) -> None:
        self._connections = connections
        self._connection = connection
        self._max_charge_bytes = max_message_bytes
        self._free_bytes = STREAM_WINDOW * max_message_bytes
        self._min_charge_bytes = self._free_bytes // STREAM_WINDOW_SMALL_MESSAGES
        self._charges: deque[int] = deque()

    @property
    def has_room(self) -> bool:
        """Whether another message of any size fits."""
        return self._free_bytes >= self._max_charge_bytes

    def add(self, size_bytes: int) -> None:
        if self._connections.reputation(self._connection) is Reputation.KNOWN:
            charge_bytes = max(size_bytes, self._min_charge_bytes)
        else:
            charge_bytes = self._max_charge_bytes
        self._charges.append(charge_bytes)
        self._free_bytes -= charge_bytes

    def remove_oldest(self) -> None:
        self._free_bytes += self._charges.popleft()
