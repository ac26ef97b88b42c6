"""Reads old log for nodes that lag behind.

A node that does not vote yet gets it at a bounded rate: nobody waits for it, and reading and
sending take time from payments. A voter gets it as fast as it can, since the ledger may need it.
"""

import asyncio
from collections.abc import Callable

from tallystick_node.consensus.actions import Fetch
from tallystick_node.environment import Worker
from tallystick_node.storage import LogEntry, Store
from tallystick_node.throttle import Throttle


class CatchUpReader:
    """Belongs to the event loop."""

    def __init__(
        self,
        store: Store,
        reader: Worker,
        pace: Throttle,
        give: Callable[[int, list[LogEntry]], None],
    ) -> None:
        """Make it.

        Args:
            store: has the log.
            reader: reads it.
            pace: how fast newcomers get it.
            give: takes entries, and where they begin.
        """
        self._store = store
        self._reader = reader
        self._pace = pace
        self._give = give

    def fetch(self, wanted: Fetch, *, is_for_newcomer: bool) -> None:
        """Read some entries, and give them when it is time."""
        self._reader.put(self._read, wanted, is_for_newcomer)

    def _read(self, wanted: Fetch, is_for_newcomer: bool) -> None:
        entries = self._store.entries(wanted.low, wanted.high, wanted.max_bytes)
        self._reader.tell(self._send, wanted.low, entries, is_for_newcomer)

    def _send(self, low: int, entries: list[LogEntry], is_for_newcomer: bool) -> None:
        if is_for_newcomer:
            rest_s = self._pace.rest_s(sum(len(entry.payload) for entry in entries))
            asyncio.get_running_loop().call_later(rest_s, self._give, low, entries)
        else:
            self._give(low, entries)
