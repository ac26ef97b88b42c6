"""`lost.json`, in which an operator declares that files of the archive are permanently gone.

The declaration is not signed, so it never makes anything trusted. It only stops checks and nodes
from waiting for those files.
"""

import json
from dataclasses import dataclass
from itertools import groupby
from typing import Final, Self

from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.evidence import FileKind, files_of_kind
from tallystick_node.object_store.storage import Storage

LOST_FILE: Final = "lost.json"


@dataclass(frozen=True, slots=True)
class LostHistory:
    """The numbers of the lost epochs, and of other epochs whose snapshot cannot be rebuilt."""

    epochs: frozenset[int] = frozenset()
    snapshots: frozenset[int] = frozenset()

    @classmethod
    def read(cls, storage: Storage) -> Self:
        """Returns an archive's declaration. A missing or corrupt file declares nothing."""
        try:
            content = json.loads(storage.read(LOST_FILE) or b"")
            return cls(*(frozenset(map(int, content[key])) for key in ("epochs", "snapshots")))
        except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
            return cls()

    def encode(self) -> bytes:
        content = {"epochs": sorted(self.epochs), "snapshots": sorted(self.snapshots)}
        return json.dumps(content).encode() + b"\n"

    def covers(self, path: str) -> bool:
        declared = {FileKind.EPOCH: self.epochs, FileKind.SNAPSHOT: self.epochs | self.snapshots}
        return any(
            number in numbers
            for kind, numbers in declared.items()
            for number, _, _ in files_of_kind([path], kind)
        )

    def last_before(self, number: int) -> int:
        """Returns the last lost epoch before epoch `number`, or 0."""
        return max((each for each in self.epochs if each < number), default=0)

    def record_ranges(self, chain: Epochs) -> list[tuple[int, int]]:
        """Returns the first and last sequence number of each gap in the log."""
        ranges = []
        for is_lost, run in groupby(range(1, len(chain.summaries) + 1), self.epochs.__contains__):
            if is_lost:
                numbers = [*run]
                before, last = chain.summary(numbers[0] - 1), chain.summary(numbers[-1])
                ranges.append((before.next_sequence, last.next_sequence - 1))
        return ranges

    def describe(self, chain: Epochs) -> str:
        ranges = (f"{first:,} to {last:,}" for first, last in self.record_ranges(chain))
        return f"the history of records {', '.join(ranges)}"
