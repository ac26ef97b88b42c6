"""Joins and restores nodes from the ledgers that `years` has saved, and prints all figures.

Each trial works on a new copy, at the time of its last call. The two ages take turns, so that other
work on the machine affects both alike.
"""

import json
import os
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import chdir, contextmanager
from pathlib import Path

from tests.ageing import clock
from tests.ageing.archive import Archive
from tests.ageing.years import ARCHIVE, LOG_FOLDERS, SAVED_FILE, TALLYSTICK, size_of

from tallystick import Client
from tallystick_cluster import manage
from tallystick_cluster.interrupts import interrupt_on_signals
from tallystick_cluster.layout import ClusterLayout
from tallystick_node.admin.key_backup import back_up_keys

_TRIALS = 3
_KEEP_DAYS = 100
_MAX_RATIO = 1.25
_HOME = manage.cluster_directory(None)
_SETTINGS = {
    "TALLYSTICK_ARCHIVE__KEEP_DAYS": str(_KEEP_DAYS),
    "TALLYSTICK_RAFT__LEAD_WITH_ANY_CLOCK": "true",
}
# The label, the divisor, and whether the figure must not depend on the age.
_ROWS = {
    "disk": ("Node's disk, MB", 1e6, True),
    "store": ("Of that, log, indexes and snapshots, MB", 1e6, True),
    "epochs": ("Of that, copies of epochs, MB", 1e6, False),
    "memory": ("Node's memory, running, MB", 1e6, True),
    "restarted_memory": ("Node's memory after a restart, MB", 1e6, True),
    "writer_memory": ("Memory of `backup --follow`, MB", 1e6, True),
    "cache_without_sums": ("Cache without its sums, MB", 1e6, True),
    "cache": ("Cache with its sums, MB", 1e6, False),
    "join": ("Join, processor time, s", 1, True),
    "restore": ("Restore, processor time, s", 1, True),
    "archive_per_call": ("Archive, bytes a call", 1, False),
    "cache_per_call": ("Cache, bytes for each call that it keeps", 1, False),
}


def _command(line: str) -> float:
    """Runs a `tallystick` command, and returns its processor time."""
    before = os.times()
    done = subprocess.run([*TALLYSTICK, *line.split()], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"tallystick {line}: {done.stdout}{done.stderr}"
    return sum(os.times()[2:4]) - sum(before[2:4])


def _processor_s(raft_id: int) -> float:
    return sum(manage.process_of(ClusterLayout.open(_HOME), raft_id).cpu_times()[:2])


def _first_local_sequence() -> float:
    """Returns the first record on the disk of the newest node."""
    return Archive(_HOME, ARCHIVE, "").metrics()[-1]["first_local_sequence"]


@contextmanager
def _copy_of(saved: dict) -> Iterator[None]:
    trial = Path("trial").resolve()
    shutil.rmtree(trial, ignore_errors=True)
    shutil.copytree(saved["folder"], trial)
    clock.jump(saved["time_s"] - time.time())
    os.environ.update(_SETTINGS, TALLYSTICK_ARCHIVE__URL=str(trial / ARCHIVE))
    with chdir(trial):
        try:
            yield
        finally:
            manage.stop_nodes(ClusterLayout.open(_HOME))


def _join(saved: dict, *, is_whole: bool = False) -> float:
    """Returns a new node's processor time until it votes."""
    manage.start_all(ClusterLayout.open(_HOME), clock.TIMEOUT_S)
    if is_whole:
        os.environ["TALLYSTICK_ARCHIVE__KEEP_DAYS"] = str(saved["day"])
    _command("cluster add")
    used_s = _processor_s(2)
    assert "snapshot installed" in (_HOME / "node-2" / manage.LOG_FILE).read_text()
    assert (_first_local_sequence() > saved["sequence"]) != is_whole
    return used_s


def _restore(saved: dict, *, is_whole: bool = False) -> float:
    """Returns the processor time of `restore`, and of the node until it has applied its log."""
    node, layout = _HOME / "node-1", ClusterLayout.open(_HOME)
    back_up_keys(node)
    shutil.rmtree(node)
    options = f"--decide --yes -k {_HOME}/keys/operator.key {'--full' if is_whole else ''}"
    used_s = _command(f"restore {ARCHIVE} {node} {options}")
    manage.start_all(layout, 10 * clock.TIMEOUT_S)

    def has_applied() -> bool:
        status = manage.ask_status(layout, layout.endpoints[0])
        return status and status.applied_index >= status.commit_index > 0

    clock.wait_for(has_applied, "the restored node")
    used_s += _processor_s(1)
    assert (_first_local_sequence() > saved["sequence"]) != is_whole
    return used_s


def _check_first_day(saved: dict) -> None:
    """Retires the founder, then proves and resends a charge of the first day."""
    _command("cluster remove --node 1")
    _command(f"receipt acme.USD {saved['sequence']} -o first.tlog-proof -k acme")
    _command("verify first.tlog-proof")
    with Client.from_profile(_HOME, key=_HOME / "keys/acme.key") as client:
        balance = client.accounts.balance("acme.USD")
        with Client.from_profile(_HOME, key=_HOME / "keys/shop.key") as shop:
            receipt = shop.submit(bytes.fromhex(saved["envelope"]), principal="shop")
        assert receipt.duplicate
        assert 0 <= saved["sequence"] - receipt.sequence < receipt.record_count
        assert client.accounts.balance("acme.USD") == balance
    print(f"On day {saved['day']}, a joined node has proved and recognised a first-day charge.")


def _time(measure: Callable[..., float], saved: dict, *, is_whole: bool = False) -> float:
    with _copy_of(saved):
        used_s = measure(saved, is_whole=is_whole)
    extent = ", whole log" if is_whole else ""
    print(f"day {saved['day']}: {measure.__name__[1:]}{extent}: {used_s:.2f} s")
    return used_s


def _load(age: str) -> dict:
    folder = Path(f"day-{age}").resolve()
    saved = json.loads((folder / SAVED_FILE).read_text()) | {"folder": folder}
    snapshots = size_of(folder / _HOME / "node-1/db/checkpoints")
    saved["figures"]["store"] = snapshots + sum(saved["figures"][each] for each in LOG_FOLDERS)
    return saved


def _print_table(ages: tuple[str, ...], ledgers: list[dict]) -> list[str]:
    """Returns the figures that differ too much."""
    print(f"\n| | Day {ages[0]} | Day {ages[1]} | Ratio |\n|---|---:|---:|---:|")
    failed = []
    for name, (label, divisor, is_flat) in _ROWS.items():
        young, old = (each["figures"][name] / divisor for each in ledgers)
        print(f"| {label} | {young:.4g} | {old:.4g} | {old / young:.2f} |")
        if is_flat and not 1 / _MAX_RATIO <= old / young <= _MAX_RATIO:
            failed.append(label)
    return failed


def main(*ages: str) -> int:
    ledgers = [*map(_load, ages)]
    for name, measure in (("join", _join), ("restore", _restore)):
        rounds = [[_time(measure, saved) for saved in ledgers] for _ in range(_TRIALS)]
        for saved, times in zip(ledgers, zip(*rounds, strict=True), strict=True):
            saved["figures"][name] = statistics.median(times)
    failed, old = _print_table(ages, ledgers), ledgers[-1]
    with _copy_of(old):
        _join(old)
        _check_first_day(old)
    for name, measure, verb, days in (
        ("join", _join, "Copying", old["day"] - _KEEP_DAYS),
        ("restore", _restore, "Restoring and replaying", old["day"]),
    ):
        more_s = _time(measure, old, is_whole=True) - old["figures"][name]
        print(f"{verb} a call takes {more_s / (days * old['calls']) * 1e6:.0f} microseconds.")
    if failed:
        print(f"More than 25 % apart: {'; '.join(failed)}")
    return 1 if failed else 0


if __name__ == "__main__":
    with interrupt_on_signals():
        sys.exit(main(*sys.argv[1:]))
