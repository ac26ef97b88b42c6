"""Estimates the disk space that one step of deletion needs (deletion.py).

A step copies the epochs up to the next snapshot, and that snapshot, *before* it deletes the same
log. A node keeps that much space free from payments, or it could never delete again once its disk
had filled.

The estimate must be available while the archive is not, so it uses only the node's own log. It
counts that log uncompressed, which is about twice the size of the epoch files. The
node's copies show the real ratio, which gives the probable size of a step, and the log's growth.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, islice, pairwise
from statistics import median_high
from typing import Final

from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES, RECORD_BYTES
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node import limits
from tallystick_node.epochs.boundaries import Summary
from tallystick_node.storage import Store

# A file's header and table, and the rest of its last block on disk.
_FILE_OVERHEAD_BYTES: Final = 4_096
_DAYS_OF_GROWTH: Final = 7


def largest_step_bytes(
    store: Store, verified: Sequence[Summary], end: Summary, snapshot_bytes: int
) -> int:
    """Returns the most that one of the steps from the base to the end of the log will copy.

    Args:
        store: The node's store.
        verified: All epochs that the node has verified, from epoch 1.
        end: The totals of the applied log.
        snapshot_bytes: The uncompressed size of a snapshot.
    """
    first = store.base.number if store.base else 0
    steps, step_bytes = [], 0
    # The log's totals at the base, and at the end of each later epoch. `Summary()` is epoch 0.
    ends = [Summary(), *verified][first:]
    for before, epoch in pairwise(ends):
        step_bytes += _log_bytes(before, epoch) + _FILE_OVERHEAD_BYTES
        if epoch.has_snapshot:
            steps.append(step_bytes)
            step_bytes = 0
    # The last step has the log after the last snapshot, whose later epochs are not known yet. It
    # copies at most all of that log. It also ends at the next snapshot, which comes within one
    # epoch once the log has grown by `SNAPSHOT_LOG_FACTOR` times a snapshot's size.
    until_snapshot_bytes = max(step_bytes, limits.SNAPSHOT_LOG_FACTOR * snapshot_bytes)
    bound = until_snapshot_bytes + _largest_epoch_bytes(store, ends[-1], end)
    steps.append(min(step_bytes + _log_bytes(ends[-1], end), bound) + _FILE_OVERHEAD_BYTES)
    return max(steps) + snapshot_bytes + _FILE_OVERHEAD_BYTES


def stored_share(kept: Sequence[Summary], snapshot_bytes: int, copies_bytes: int) -> float:
    """Returns the size of epoch files relative to their uncompressed log, or 1 without copies.

    Args:
        kept: The log's totals before the first copy, and at the end of each copy.
        snapshot_bytes: The uncompressed size of a snapshot.
        copies_bytes: The size of these copies on disk, with the last one's snapshot.
    """
    if not (kept and copies_bytes):
        return 1.0
    log_bytes = _log_bytes(kept[0], kept[-1]) + snapshot_bytes
    return copies_bytes / max(copies_bytes, log_bytes)


def daily_log_bytes(verified: Sequence[Summary], end: Summary, now_ns: int) -> int:
    """Estimates how much uncompressed log a day adds.

    That is the median of the last days with records, or the log's last day if it has more. While
    log time is ahead of the clock, that last day collects the log of many, and does not count.
    """
    ends = [Summary(), *verified, end]
    by_day = groupby(
        pairwise(reversed(ends)), key=lambda pair: (pair[0].next_timestamp_ns - 1) // DAY_NS
    )
    sizes = (sum(_log_bytes(start, stop) for stop, start in epochs) for _, epochs in by_day)
    last_day, *earlier = islice(sizes, _DAYS_OF_GROWTH + 1)
    if not earlier:
        return last_day
    is_ahead = end.next_timestamp_ns > now_ns + limits.ARCHIVE_LAG_NS
    return max(median_high(earlier), 0 if is_ahead else last_day)


def _log_bytes(start: Summary, end: Summary) -> int:
    records, envelopes = end.next_sequence - start.next_sequence, end.tree_size - start.tree_size
    return max(0, records * RECORD_BYTES + envelopes * ENVELOPE_PREFIX_BYTES)


def _largest_epoch_bytes(store: Store, start: Summary, end: Summary) -> int:
    """Estimates the size of the largest epoch between two points of the log.

    An epoch has at most one UTC day, and a limited number of records. All records are assumed to
    have the average size.
    """
    records = end.next_sequence - start.next_sequence
    if records <= 0:
        return 0
    newest_first = [end.next_sequence, *_day_starts(store, start, end), start.next_sequence]
    busiest_day = max(high - low for high, low in pairwise(newest_first))
    return _log_bytes(start, end) * min(busiest_day, 2**limits.EPOCH_RECORD_BITS) // records


def _day_starts(store: Store, start: Summary, end: Summary) -> Iterator[int]:
    """Yields the first sequence number of each recent UTC day between two points, newest first.

    All earlier days count as one, which can only raise the estimate.
    """
    last_day = end.next_timestamp_ns // DAY_NS
    for day in range(last_day, last_day - limits.DAYS_SIZED_SINGLY, -1):
        if day * DAY_NS <= start.next_timestamp_ns:
            return
        first = store.sequence_of_time(day * DAY_NS, end.next_sequence)
        if first <= start.next_sequence:
            return
        yield first
