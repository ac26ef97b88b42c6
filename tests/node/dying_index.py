"""A process that builds a history index and kills itself at a chosen write.

It sends SIGKILL right after the history thread's COUNT-th batch, while the apply thread keeps
running. With fewer batches, it exits with code 0.
"""

import asyncio
import os
import signal
import threading
from pathlib import Path

from rocksdict import WriteBatch
from tallystick_core import Kernel
from tests.node.store_tools import OWNER, write_index

from tallystick_node.applying.apply import apply_entry
from tallystick_node.applying.history_index import HistoryIndex
from tallystick_node.storage import Store
from tallystick_node.storage.database import Database

CHUNK_RECORDS = 8
BLOCKS_A_CHECKPOINT = 21


def build(store: Store, genesis: bytes) -> HistoryIndex:
    """Applies the whole log with periodic index flushes, indexing only what is missing."""
    kernel = Kernel(genesis)
    history = HistoryIndex(kernel, store, chunk_records=CHUNK_RECORDS)
    for index, block in store.payloads(1, store.last_index + 1):
        applied = apply_entry(kernel, store, index, block)
        if applied is not None:
            history.on_applied(applied.first_sequence + applied.record_count)
        if index % BLOCKS_A_CHECKPOINT == 0:
            write_index(history)
    write_index(history)
    return history


def die_at(count: int, *, keeps: bool) -> None:
    """Kills this process after the history thread's `count`-th batch."""
    write = Database.write
    left = count

    def write_and_die(self: Database, batch: WriteBatch) -> None:
        nonlocal left
        write(self, batch)
        if threading.current_thread().name == "history":
            left -= 1
            if not left:
                if keeps:
                    self.sync()
                os.kill(os.getpid(), signal.SIGKILL)

    Database.write = write_and_die  # type: ignore[method-assign]


def main(directory: Path, count: int, keeps: bool) -> None:
    """Builds the index of a store with a complete log, and dies partway.

    Args:
        directory: The store's directory, which also contains the `genesis` file.
        count: The batch after which to die.
        keeps: Whether to sync before dying. Otherwise some or all writes may be lost.
    """
    die_at(count, keeps=keeps)
    store = Store.open(directory, OWNER)
    asyncio.run(build(store, (directory / "genesis").read_bytes()).stop())
    store.close()
