"""The rows derived from applying blocks: results and lookup indexes.

These rows are rebuilt by replay and never trigger a sync. Each block produces one small batch: its
position by sequence number and in the log tree, a sorted run of the ids that it consumed, its
leaves (merkle_tree.py) and, unless all records simply succeeded, one row of results and effects.
The only per-record or per-envelope rows are for registered names (name_index.py), operators'
envelopes (operator_index.py), superseded rate cards (card_index.py) and membership changes
(membership_changes.py).

In the id index, a run's key starts with its largest and smallest id. Ids start with their creation
time, and a run is split wherever that time crosses a multiple of 2^13 ms (8.2 s). All runs that can
contain an id therefore have keys between the id and the end of its span. A lookup scans only those
keys, and reads a run's value only if the id is within its range.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Final

from rocksdict import WriteBatch

from tallystick_ledger.limits import ID_BYTES
from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import ID_SPAN_BITS
from tallystick_node.storage.card_index import CardRows
from tallystick_node.storage.database import Database
from tallystick_node.storage.membership_changes import MembershipChange, MembershipChangeRows
from tallystick_node.storage.merkle_tree import AppendedLeaves, TreeRows
from tallystick_node.storage.name_index import NameRows
from tallystick_node.storage.operator_index import OperatorRows
from tallystick_node.storage.row_encoding import index_key, index_of_key

APPLIED_KEY: Final = b"applied"
_INDEX_BYTES: Final = 8
ID_ROW_BYTES: Final = 40
_OWNED_ID_BYTES: Final = 32  # id, principal
_ID_TIME_SHIFT: Final = 80  # the upper 48 of 128 bits are milliseconds


class DerivedRows(NameRows, CardRows, OperatorRows, MembershipChangeRows, TreeRows):
    """Writes and queries block results and lookup indexes, which replaying the log can rebuild.

    Only the apply thread may write. Any thread may read.
    """

    def __init__(self, database: Database) -> None:
        NameRows.__init__(self, database)
        CardRows.__init__(self, database)
        OperatorRows.__init__(self, database)
        MembershipChangeRows.__init__(self, database)
        TreeRows.__init__(self, database)
        applied: bytes | None = database.rows.get(APPLIED_KEY)
        self._applied_index = index_of_key(applied) if applied else 0

    def write_applied(
        self,
        index: int,
        *,
        first_sequence: int,
        timestamp_ns: int,
        rows: bytes,
        ids: bytes,
        names: bytes = b"",
        leaves: AppendedLeaves | None = None,
        steps: Sequence[MembershipChange] = (),
    ) -> None:
        """Writes one block's results and index rows in a single unsynced batch. A failure is fatal.

        Args:
            index: The block's log index.
            first_sequence: The sequence number of its first record.
            timestamp_ns: The timestamp of its first record.
            rows: The encoded results and effects. Empty if all records simply succeeded.
            ids: The consumed ids, sorted, 40 bytes each: envelope id (u128 big-endian), principal
                (16 bytes), first sequence number (u64 big-endian).
            names: The names that the block registered, in the format of `Applied.names`.
            leaves: The block's additions to the log tree.
            steps: The block's membership changes.
        """
        try:
            database = self._database
            key = index_key(index)
            batch = self._database.batch()
            first_leaf = 0 if leaves is None else leaves.first
            placed = key + index_key(timestamp_ns) + index_key(first_leaf)
            batch.put(index_key(first_sequence), placed, database.handles["sequence"])
            if rows:
                batch.put(key, rows, database.handles["applied"])
            if names:
                self.put_names(batch, names)
            if leaves is not None:
                self.put_leaves(batch, leaves, timestamp_ns)
            for run in _split_into_runs(ids):
                batch.put(_run_key(run, key), run, database.handles["ids"])
            self.put_operators(batch, ids)
            self.put_changes(batch, steps)
            self.put_applied_index(batch, index)
            database.write(batch)
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("apply: write", error)

    def put_applied_index(self, batch: WriteBatch, index: int) -> None:
        """Adds the applied index to a batch. The index never decreases.

        Replay starts below the previously applied index, which must not be forgotten: the stored
        hard state may have a lower commit index, and a snapshot ahead of the commit index is
        rejected.
        """
        self._applied_index = max(self._applied_index, index)
        batch.put(APPLIED_KEY, index_key(self._applied_index))

    def applied_rows(self, index: int) -> bytes | None:
        """Returns the encoded results of the block at `index`, or None if it has no row."""
        return self._database.applied.get(index_key(index))

    def index_of_sequence(self, sequence: int) -> int | None:
        """Returns the log index of the last block that starts at or before `sequence`."""
        return self._block_index_field(sequence, 0)

    def first_leaf_index(self, sequence: int) -> int | None:
        """Returns the index of the first Merkle leaf of the block that contains `sequence`."""
        return self._block_index_field(sequence, 2)

    def _block_index_field(self, sequence: int, number: int) -> int | None:
        """Returns field `number` of the index row for the block that contains `sequence`."""
        cursor = self._database.sequence.cursor()
        cursor.seek_for_prev(index_key(sequence))
        if not cursor.valid():
            return None
        start = number * _INDEX_BYTES
        return index_of_key(cursor.value()[start : start + _INDEX_BYTES])

    def sequence_of_time(self, time_ns: int, end: int) -> int:
        """Returns the first sequence number at or after `time_ns`, at most `end`.

        Timestamps increase with sequence numbers, by 1 ns per record within a block.
        """
        cursor = self._database.sequence.cursor()

        def block_at(sequence: int) -> tuple[int, int] | None:
            """Returns the first sequence number and timestamp of the block with `sequence`."""
            cursor.seek_for_prev(index_key(sequence))
            if not cursor.valid():
                return None
            timestamp = cursor.value()[_INDEX_BYTES : 2 * _INDEX_BYTES]
            return index_of_key(cursor.key()), index_of_key(timestamp)

        low, high = 0, end  # invariant: blocks starting at or before `low` are older; `high` is not
        while low + 1 < high:
            middle = (low + high) // 2
            block = block_at(middle)
            if block is None or block[1] < time_ns:
                low = middle
            else:
                high = block[0]
        block = block_at(low)
        return high if block is None else min(block[0] + time_ns - block[1], high)

    def find_id(self, principal: bytes, envelope_id: bytes) -> int | None:
        """Returns the first sequence number of a principal's envelope, or None.

        Both ids have 16 bytes. `envelope_id` is in header byte order (little-endian).
        """
        return next((first for first, _ in self.uses_of_id(envelope_id, principal)), None)

    def find_first_id(self, envelope_id: bytes) -> int | None:
        """Returns the first sequence number of the earliest envelope with this id, or None.

        Ids are random, but another principal may have copied one. `envelope_id` is in header byte
        order (little-endian).
        """
        return min((first for first, _ in self.uses_of_id(envelope_id)), default=None)

    def find_principal(self, envelope_id: bytes, first_sequence: int) -> bytes | None:
        """Returns the principal that used up this id at `first_sequence`, or None.

        Unlike the state, the index keeps it after the signing key is evicted.
        """
        uses = self.uses_of_id(envelope_id)
        return next((principal for first, principal in uses if first == first_sequence), None)

    def uses_of_id(self, envelope_id: bytes, principal: bytes = b"") -> Iterator[tuple[int, bytes]]:
        """Yields the first sequence number and the principal of each envelope that used up this id.

        An empty `principal` matches all.
        """
        for run in self._rows_covering_id(envelope_id):
            yield from _find(run, envelope_id[::-1] + principal)

    def _rows_covering_id(self, envelope_id: bytes) -> Iterator[bytes]:
        """Yields the id index rows whose range includes `envelope_id`."""
        wanted = envelope_id[::-1]
        cursor = self._database.ids.cursor()
        cursor.seek(wanted)
        while cursor.valid():
            key = cursor.key()
            largest, smallest = key[:ID_BYTES], key[ID_BYTES : 2 * ID_BYTES]
            if _time_bucket(largest) != _time_bucket(wanted):
                break
            if smallest <= wanted:
                yield cursor.value()
            cursor.next()


def _time_bucket(big_endian_id: bytes) -> int:
    """Returns the number of the 8.2-second interval in which an id was created. Each row of the id
    index covers only one interval.
    """
    return int.from_bytes(big_endian_id, "big") >> (_ID_TIME_SHIFT + ID_SPAN_BITS)


def _split_into_runs(ids: bytes) -> Iterator[bytes]:
    """Splits sorted id rows into groups that were each created in the same 8.2-second interval."""
    while ids:
        last = _time_bucket(ids[-ID_ROW_BYTES:][:ID_BYTES])
        if _time_bucket(ids[:ID_BYTES]) == last:
            yield ids
            return
        starts = range(0, len(ids), ID_ROW_BYTES)
        first = _time_bucket(ids[:ID_BYTES])
        cut = starts[
            bisect_left(starts, first + 1, key=lambda at: _time_bucket(ids[at : at + ID_BYTES]))
        ]
        yield ids[:cut]
        ids = ids[cut:]


def _run_key(run: bytes, index_bytes: bytes) -> bytes:
    return run[-ID_ROW_BYTES:][:ID_BYTES] + run[:ID_BYTES] + index_bytes


def _find(run: bytes, owned: bytes) -> Iterator[tuple[int, bytes]]:
    """Yields the sequence number and principal of each row that starts with `owned`."""
    starts = range(0, len(run), ID_ROW_BYTES)
    position = bisect_left(starts, owned, key=lambda at: run[at : at + _OWNED_ID_BYTES])
    for start in starts[position:]:
        row = run[start : start + ID_ROW_BYTES]
        if not row.startswith(owned):
            return
        yield index_of_key(row[_OWNED_ID_BYTES:]), row[ID_BYTES:_OWNED_ID_BYTES]
