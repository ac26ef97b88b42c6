"""Measures the cost of hashing records, results and log leaves.

A plain SHA-256 of the same bytes serves as the baseline. The figures in
docs/internals/adr/0003-formats.md come from:

    python -m tallystick_loadtests.hashing
"""

import hashlib
import os
import sys
import time
from collections.abc import Callable
from typing import Final

from tallystick_core import tree_root

from tallystick_ledger.limits import LEAF_BYTES, MAX_RECORDS, RECORD_BYTES, RESULT_BYTES

ROUNDS: Final = 200
MS: Final = 1_000.0


def best_ms(work: Callable[[], object], rounds: int = ROUNDS) -> float:
    """Returns the fastest of `rounds` runs of `work`, in milliseconds."""
    shortest_s = float("inf")
    for _ in range(rounds):
        started_s = time.perf_counter()
        work()
        shortest_s = min(shortest_s, time.perf_counter() - started_s)
    return shortest_s * MS


def measure() -> dict[str, float]:
    """Returns each hashing cost for a full envelope of 8,190 records, in milliseconds."""
    records = os.urandom(MAX_RECORDS * RECORD_BYTES)
    results = os.urandom(MAX_RECORDS * RESULT_BYTES)
    leaf = b"\x00" + os.urandom(LEAF_BYTES)
    return {
        "flat SHA-256 of the records": best_ms(lambda: hashlib.sha256(records).digest()),
        "records root": best_ms(lambda: tree_root(records, RECORD_BYTES)),
        "results root, not all plain": best_ms(lambda: tree_root(results, RESULT_BYTES)),
        "leaf hash": best_ms(lambda: hashlib.sha256(leaf).digest()),
    }


def main() -> None:
    for name, cost_ms in measure().items():
        sys.stdout.write(f"{name:<30} {cost_ms:8.4f} ms\n")


if __name__ == "__main__":
    main()
