"""Builds a node with a log of any length and measures what it reads at startup.

    python -m tests.node.long_log DIRECTORY 100000 1000000 10000000

A real node creates a ledger with one payment, which is then repeated in separate blocks with new
ids. This works because the kernel does not verify the signatures of committed blocks again. To save
time, only every tenth entry after the first million is a block, and the rest are empty. The log is
written and sealed as a node would do it, so startup sees the same data as after years of use. Each
start runs in its own process.
"""

import asyncio
import json
import resource
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

from tests.node.history_tools import client_of, new_market, node_at

from tallystick_cluster.layout import create_cluster
from tallystick_node.app import Node, rebuild_state
from tallystick_node.applying.apply import apply_entry
from tallystick_node.applying.segment_writer import SegmentBuilder
from tallystick_node.config import NodeConfig
from tallystick_node.limits import SEGMENT_ENTRIES
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.storage import HardState, LogEntry, Store
from tallystick_node.storage.database import FAMILIES, Database

FUNDS: Final = 10**12
# An id is remembered for an hour of log time.
STEP_NS: Final = 100_000_000
GROUP: Final = 500
ALL_BLOCKS: Final = 1_000_000
_TIMESTAMP, _SEQUENCE, _ID, _VALID_UNTIL = (slice(at, at + 8) for at in (8, 16, 144, 160))


async def found(directory: Path) -> Path:
    """Creates a single-node ledger that ends with a payment and returns the node's directory."""
    layout = create_cluster(directory, node_count=1, now_ns=time.time_ns())
    home = layout.node_directory(1)
    async with node_at(home), client_of(layout) as client:
        market = await new_market(client)
        alice, bob = market.accounts["alice"], market.accounts["bob"]
        (account,) = await client.accounts.get_many([alice], signer=market.alice)
        assert account is not None
        await client.units.issue(account.unit, alice, FUNDS, signer=market.alice)
        await client.payments.transfer(alice, bob, 1, signer=market.alice)
    return home


async def grow(home: Path, end: int, *, segment_entries: int = SEGMENT_ENTRIES) -> None:
    """Repeats the last block until the log has `end` entries, and seals full segments."""
    identity = NodeIdentity.load(home, 1)
    store = Store.open(home / DATABASE_DIRECTORY, identity)
    kernel, applied, history = rebuild_state(identity.genesis_bytes, store)
    block = bytearray(next(found for at in range(applied, 0, -1) if (found := store.payload(at))))
    term = store.recovered.hard_state.term
    cutter = SegmentBuilder(store, segment_entries=segment_entries)
    while applied < end:
        status = kernel.status()
        sequence, time_ns = status.next_sequence, status.min_next_timestamp_ns
        entries = []
        for index in range(applied + 1, min(applied + GROUP, end) + 1):
            if index > ALL_BLOCKS and index % 10:
                entries.append(LogEntry(index, term, b""))
                continue
            time_ns += STEP_NS
            block[_TIMESTAMP] = time_ns.to_bytes(8, "little")
            block[_SEQUENCE] = sequence.to_bytes(8, "little")
            block[_ID] = index.to_bytes(8, "little")
            block[152:160] = (time_ns // 10**6 << 16).to_bytes(8, "little")
            block[_VALID_UNTIL] = (time_ns + 2 * 10**6).to_bytes(8, "little")
            entries.append(LogEntry(index, term, bytes(block)))
            sequence += 1
        store.write([(entries, HardState(term, 1, applied))])
        for entry in entries:
            done = apply_entry(kernel, store, entry.index, entry.payload)
            if done is not None:
                history.on_applied(done.first_sequence + done.record_count)
        applied = entries[-1].index
        while cutter.write_next_batch(applied):
            pass
    cutter.close()
    written = asyncio.Event()
    history.flush(written.set)
    await history.stop()
    store.record_applied(applied)
    store.write_snapshot(applied, kernel.snapshot().checkpoint(applied))
    store.close()


# -- what a start reads ----------------------------------------------------------------------------


class Counted:
    """Wraps a column family or cursor and counts the rows read."""

    def __init__(self, rocks: Any, name: str, rows: Counter[str]) -> None:
        self._rocks, self._name, self._rows = rocks, name, rows

    def __getattr__(self, name: str) -> Any:
        return getattr(self._rocks, name)

    def get_column_family(self, name: str) -> "Counted":
        return Counted(self._rocks.get_column_family(name), name, self._rows)

    def get(self, key: Any) -> Any:
        self._count(len(key) if isinstance(key, list) else 1)
        return self._rocks.get(key)

    def iter(self) -> "Counted":
        return Counted(self._rocks.iter(), self._name, self._rows)

    def value(self) -> bytes:
        self._count(1)
        value: bytes = self._rocks.value()
        return value

    def _count(self, row_count: int) -> None:
        if threading.current_thread().name != "sealer":  # startup does not wait for that thread
            self._rows[self._name] += row_count


def counting(rows: Counter[str]) -> type[Database]:
    """Returns a database that counts reads by column family."""

    class CountingDatabase(Database):
        def __init__(self, rocks: Any, directory: Path) -> None:
            super().__init__(Counted(rocks, "default", rows), directory)  # type: ignore[arg-type]

    return CountingDatabase


async def start(home: Path) -> dict[str, object]:
    """Starts the node and returns the rows read, the time and the memory used."""
    rows: Counter[str] = Counter()
    config = NodeConfig.load(home).model_copy(update={"listen_metrics": None})
    node = Node(config, NodeIdentity.load(home, 1), database=counting(rows))
    began_s, began_work_s = time.perf_counter(), time.process_time()
    await node.start()
    took_s, worked_s = time.perf_counter() - began_s, time.process_time() - began_work_s
    found = {
        "entries": node.store.last_index,
        "rows": sum(rows.values()),
        "seconds": round(took_s, 2),
        "of the processor": round(worked_s, 2),
        "MiB": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10,
        "by family": {name: rows[name] for name in ("default", *FAMILIES) if rows[name]},
    }
    await node.stop()
    return found


def main(directory: Path, sizes: list[int]) -> None:
    """Grows the log to each size in turn and starts a node on it."""
    home = directory / "node-1" if directory.exists() else asyncio.run(found(directory))
    for size in sizes:
        began_s = time.perf_counter()
        asyncio.run(grow(home, size))
        print(f"made in {time.perf_counter() - began_s:.0f} s", file=sys.stderr)
        code = (
            "import asyncio, json; from pathlib import Path; from tests.node.long_log import start;"
            f"print(json.dumps(asyncio.run(start(Path({str(home)!r})))))"
        )
        told = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True)
        print(json.dumps(json.loads(told.stdout.splitlines()[-1])), flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), [int(size) for size in sys.argv[2:]])
