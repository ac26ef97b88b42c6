"""Decodes the stored results and effects of an applied block.

The row stores only what differs from a plain success, so it is empty if all records succeeded
without effects. Layout (little-endian)::

    u32 envelope count | u32 sparse result count | u32 effect count
    envelope count x (u16 code, u16 0, u32 effects of this envelope)
    sparse results: u32 record index in the block, 16-byte result; ascending
    effects: 128 bytes each, in order
"""

import struct
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate
from typing import Final

from tallystick_ledger.limits import EFFECT_BYTES, RESULT_BYTES

HEAD: Final = struct.Struct("<III")
ENVELOPE: Final = struct.Struct("<HHI")
SPARSE: Final = struct.Struct("<I16s")


@dataclass(frozen=True)
class AppliedRows:
    """The envelope codes, record results and effects of one applied block.

    Attributes:
        codes: The code of each envelope: 0 if executed, otherwise 64 to 67.
        effect_counts: The number of effects of each envelope.
        sparse_results: ``(u32 index, 16 bytes)`` for each record whose result is not all zero.
        effects: The effects, 128 bytes each.
    """

    codes: tuple[int, ...]
    effect_counts: tuple[int, ...]
    sparse_results: bytes
    effects: bytes

    @classmethod
    def decode(cls, row: bytes) -> "AppliedRows":
        if len(row) < HEAD.size:
            raise ValueError("the stored block results are truncated")
        envelope_count, sparse_count, effect_count = HEAD.unpack_from(row)
        at_sparse = HEAD.size + envelope_count * ENVELOPE.size
        at_effects = at_sparse + sparse_count * SPARSE.size
        if len(row) != at_effects + effect_count * EFFECT_BYTES:
            raise ValueError("the size of the stored block results does not match their header")
        # The columns of the `ENVELOPE` rows, without a loop over them.
        codes = struct.unpack_from(f"<{4 * envelope_count}H", row, HEAD.size)[::4]
        effect_counts = struct.unpack_from(f"<{2 * envelope_count}I", row, HEAD.size)[1::2]
        return cls(codes, effect_counts, row[at_sparse:at_effects], row[at_effects:])

    @cached_property
    def _effect_ends(self) -> list[int]:
        return list(accumulate(self.effect_counts))

    def results_of(self, first_record: int, count: int) -> bytes:
        """Returns the results of `count` records, starting with the block's record at index
        `first_record`.
        """
        results = bytearray(RESULT_BYTES * count)
        starts = range(0, len(self.sparse_results), SPARSE.size)
        start, end = (
            bisect_left(starts, index, key=lambda start: _read_u32(self.sparse_results, start))
            for index in (first_record, first_record + count)
        )
        mine = self.sparse_results[start * SPARSE.size : end * SPARSE.size]
        for index, result in SPARSE.iter_unpack(mine):
            at = (index - first_record) * RESULT_BYTES
            results[at : at + RESULT_BYTES] = result
        return bytes(results)

    def effects_of(self, envelope: int) -> bytes:
        end, count = self._effect_ends[envelope], self.effect_counts[envelope]
        return self.effects[(end - count) * EFFECT_BYTES : end * EFFECT_BYTES]

    def effects_of_record(self, envelope: int, index: int) -> Iterator[bytes]:
        end = self._effect_ends[envelope]
        numbers = range(end - self.effect_counts[envelope], end)
        first = bisect_left(
            numbers, index, key=lambda number: _read_u32(self.effects, number * EFFECT_BYTES + 4)
        )
        for number in numbers[first:]:
            effect = self.effects[number * EFFECT_BYTES : (number + 1) * EFFECT_BYTES]
            if _read_u32(effect, 4) != index:
                return
            yield effect


def _read_u32(data: bytes, offset: int) -> int:
    return int.from_bytes(data[offset : offset + 4], "little")
