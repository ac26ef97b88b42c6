"""Limits the memory that requests and responses take, for each party and in total.

A party's limit is a multiple of the memory that is still free (Choudhury and Hahne's dynamic
thresholds). So one party can use much of an idle worker, but always leaves room for the next.
"""

import sys
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Any, Final

from tallystick_gateway import limits

_RESERVED_PART: Final = 8  # of the budget is only for parties that hold little
_LITTLE_PART: Final = 128
# What CPython needs for a small dict, and for a short string with its pointer.
_CONTAINER_BYTES: Final = 200
_VALUE_BYTES: Final = 64
_SCANNED_BYTES: Final = 256 << 10


class MemoryBudget:
    def __init__(self, total_bytes: int) -> None:
        self.used_bytes = 0
        self._total_bytes = total_bytes
        self._reserved_bytes = total_bytes // _RESERVED_PART
        self._by_party: dict[str, int] = {}
        # What a party with a weight of 1 can hold while no other holds anything.
        self.max_bytes_each = (total_bytes - self._reserved_bytes) // 2

    def allows(self, weights: Mapping[str, int], more_bytes: int) -> bool:
        free = self._total_bytes - self.used_bytes - more_bytes
        little = min(free, self._total_bytes // _LITTLE_PART)
        return all(
            self._by_party.get(name, 0) + more_bytes
            <= max(little, weight * (free - self._reserved_bytes))
            for name, weight in weights.items()
        )

    def adjust_usage(self, parties: Iterable[str], more_bytes: int) -> None:
        self.used_bytes += more_bytes
        for party in parties:
            if size := self._by_party.pop(party, 0) + more_bytes:
                self._by_party[party] = size


class Allocation:
    """The memory of one request or response. It counts against each party in `weights`."""

    def __init__(self, budget: MemoryBudget, weights: Mapping[str, int]) -> None:
        self._budget = budget
        self._weights = weights
        self.size_bytes = 0

    def resize(self, size_bytes: int) -> bool:
        """Changes the size if the budget allows, and returns whether it does."""
        if not (more := size_bytes - self.size_bytes):
            return True
        is_limited = more > 0 and size_bytes > limits.SMALL_BUFFER_BYTES
        if is_limited and not self._budget.allows(self._weights, more):
            return False
        self._budget.adjust_usage(self._weights, more)
        self.size_bytes = size_bytes
        return True

    def transfer(self, weights: Mapping[str, int]) -> None:
        """Counts the memory against other parties from now on."""
        self._budget.adjust_usage(self._weights, -self.size_bytes)
        self._budget.adjust_usage(weights, self.size_bytes)
        self._weights = weights

    def close(self) -> None:
        self.resize(0)


def size_of(value: object) -> int:
    """Returns the memory of nested built-in containers and their items, in bytes."""
    size = 0
    level: list[Any] = [value]
    while level:
        size += sum(map(sys.getsizeof, level))
        parents = [each for each in level if type(each) in {dict, list, tuple, set}]
        values = [each.values() for each in parents if type(each) is dict]
        level = [*chain.from_iterable(parents + values)]
    return size


def size_when_parsed(data: bytes, max_bytes: int) -> int:
    """Estimates the memory that parsing JSON takes. Stops counting above `max_bytes`."""
    # The parser copies its input, and one wide character makes a string take four bytes for each.
    size = len(data) * (2 if data.isascii() and data.find(b"\\u") < 0 else 5)
    if len(data) < limits.BULK_BYTES:
        return size + _structure_size(data)
    quotes, escape = 0, b""
    for start in range(0, len(data), _SCANNED_BYTES):
        if size > max_bytes:
            break
        text = (escape + data[start : start + _SCANNED_BYTES]).replace(b"\\\\", b"")
        escape = b"\\" if text.endswith(b"\\") else b""
        parts = text.replace(b'\\"', b"").split(b'"')
        size += _structure_size(b"".join(parts[quotes % 2 :: 2])) + len(parts) * _VALUE_BYTES // 4
        quotes += len(parts) - 1
    return size


def _structure_size(text: bytes) -> int:
    containers = text.count(b"{") + text.count(b"[")
    return containers * _CONTAINER_BYTES + text.count(b",") * _VALUE_BYTES
