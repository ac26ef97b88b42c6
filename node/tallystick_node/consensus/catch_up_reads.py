"""Reads log entries from disk for followers that are catching up.

Learners are rate-limited: no commit waits for them, and reading and sending take time away from
payments. Voters are served at full speed, since the quorum may need them.
"""

import asyncio
from collections.abc import Callable

from tallystick_node.consensus.actions import FetchEntries
from tallystick_node.environment import Worker
from tallystick_node.errors import ArchiveUnavailableError, DamagedSegmentError
from tallystick_node.limits import REPAIR_FIRST_RETRY_S
from tallystick_node.storage import LogEntry, Store
from tallystick_node.throttle import Throttle


class CatchUpReader:
    """Reads old entries on a worker thread, at a limited rate for learners. Call its methods only
    on the event loop.
    """

    def __init__(
        self,
        store: Store,
        reader: Worker,
        pace: Throttle,
        give: Callable[[int, list[LogEntry]], None],
        on_archived: Callable[[FetchEntries], None],
    ) -> None:
        """Creates a reader that reads from `store` on the worker `reader`, and passes the first
        index and the entries to the callback `give`. `on_archived` is called for entries that only
        the archive has, which are never sent.
        """
        self._store = store
        self._reader = reader
        self._pace = pace
        self._give = give
        self._on_archived = on_archived

    def fetch(self, wanted: FetchEntries, *, is_for_newcomer: bool) -> None:
        """Queues a read of the requested entries, which are then passed to `give`."""
        self._reader.put(self._read, wanted, is_for_newcomer)

    def _read(self, wanted: FetchEntries, is_for_newcomer: bool) -> None:
        try:
            entries = self._store.entries(wanted.low, wanted.high, wanted.max_bytes)
        except ArchiveUnavailableError:
            self._reader.post_callback(self._on_archived, wanted)
            self._reader.post_callback(self._postpone, wanted.low)
        except DamagedSegmentError:
            self._reader.post_callback(self._postpone, wanted.low)
        else:
            self._reader.post_callback(self._send, wanted.low, entries, is_for_newcomer)

    def _postpone(self, low: int) -> None:
        """Gives the scrubber time to repair a segment. Raft asks again after an empty result."""
        asyncio.get_running_loop().call_later(REPAIR_FIRST_RETRY_S, self._give, low, [])

    def _send(self, low: int, entries: list[LogEntry], is_for_newcomer: bool) -> None:
        if is_for_newcomer:
            rest_s = self._pace.rest_s(sum(len(entry.payload) for entry in entries))
            asyncio.get_running_loop().call_later(rest_s, self._give, low, entries)
        else:
            self._give(low, entries)
