"""Measures snapshots, digests and epochs with a node's own code, but without a running node.

Each measurement gets a new process, so that its peak memory is its own.
"""

import multiprocessing
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from tallystick_core import Kernel

from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.limits import BLOCK_HEADER_BYTES, MIN_NOTICE_NS
from tallystick_loadtests.errors import SetupFailedError
from tallystick_loadtests.scaling.calls import call_envelopes, plan_market
from tallystick_loadtests.scaling.costs import Cost, peak_bytes
from tallystick_loadtests.setup import next_block, pack_messages
from tallystick_node.epochs.builder import EpochBuilder
from tallystick_node.storage.snapshots import Snapshots

_Result = TypeVar("_Result")
_LOADS: Final = 3
_DAY_NS: Final = 86_400 * 10**9


def measure_snapshots(directory: Path, calls: int) -> dict[str, Cost]:
    create_cluster(directory, node_count=1, now_ns=time.time_ns())
    costs = _in_new_process(partial(_write_snapshot, directory, calls))
    loads = [_in_new_process(partial(_load_snapshot, directory, calls)) for _ in range(_LOADS)]
    return costs | {"load a snapshot": sorted(loads, key=lambda each: each.cpu_s)[_LOADS // 2]}


def measure_archive(directory: Path, calls: int) -> dict[str, Cost]:
    create_cluster(directory, node_count=1, now_ns=time.time_ns())
    return {"build epochs": _in_new_process(partial(_build_epochs, directory, calls))}


def _in_new_process(job: Callable[[], _Result]) -> _Result:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(job).result()


def _cost(job: Callable[[], object]) -> Cost:
    started_s = time.process_time()
    job()
    return Cost(time.process_time() - started_s, peak_bytes())


def _blocks(layout: ClusterLayout, kernel: Kernel, calls: int) -> Iterator[bytes]:
    """Yields the blocks of a market and its calls. Apply each to `kernel` before the next."""
    plan = plan_market(layout.ledger_id, layout.operator_key)
    for message in pack_messages(each for group in plan.groups for each in group):
        yield next_block(kernel, message, time.time_ns())
    payee = plan.population.parties[-1].account_ids[0]
    for message in pack_messages(call_envelopes(plan.population, payee, calls)):
        # Log time skips the rate card's notice period.
        yield next_block(kernel, message, time.time_ns() + 2 * MIN_NOTICE_NS)
    _require_calls(kernel, calls)


def _require_calls(kernel: Kernel, calls: int) -> None:
    status = kernel.status()
    if (finished := status.holds - status.open_holds) != calls:
        raise SetupFailedError(f"the state has {finished:,} finished calls instead of {calls:,}")


def _write_snapshot(directory: Path, calls: int) -> dict[str, Cost]:
    layout = ClusterLayout.open(directory)
    kernel, files = Kernel(layout.genesis), Snapshots(directory)
    cpu_s = sum(_cost(partial(kernel.apply, each)).cpu_s for each in _blocks(layout, kernel, calls))
    return {
        "execute the calls": Cost(cpu_s, peak_bytes()),
        "compute the digest": _cost(lambda: kernel.snapshot().state_digest()),
        "write a snapshot": _cost(lambda: files.write(1, kernel.snapshot().checkpoint(1))),
    }


def _load_snapshot(directory: Path, calls: int) -> Cost:
    genesis = ClusterLayout.open(directory).genesis

    def load() -> None:
        _, state = Snapshots(directory).newest() or (0, b"")
        _require_calls(Kernel.restore(genesis, state), calls)

    return _cost(load)


def _build_epochs(directory: Path, calls: int) -> Cost:
    layout, cpu_s = ClusterLayout.open(directory), 0.0
    with closing(EpochBuilder(Genesis.decode(layout.genesis), None, keep=True)) as builder:
        for block in _blocks(layout, builder.kernel, calls):
            cpu_s += _cost(partial(builder.cut_before, block)).cpu_s
            cpu_s += _cost(partial(builder.add, block, b"")).cpu_s
        # A block of another day ends the last epoch.
        later = next_block(builder.kernel, block[BLOCK_HEADER_BYTES:], time.time_ns() + 2 * _DAY_NS)
        cpu_s += _cost(partial(builder.cut_before, later)).cpu_s
    return Cost(cpu_s, peak_bytes())
