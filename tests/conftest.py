"""Fixtures and settings that all tests share.

Tests are deterministic: Hypothesis draws the same examples each time (`derandomize`), so that a
failure on one machine is a failure on all. To search for new examples, run
`pytest --hypothesis-profile explore`.

Tests run in lanes, each a worker of xdist. Those that start clusters wait for elections and must
not be in each other's way, so that they have two lanes: one for `tests/cluster`, where nodes die,
and one for all others. Tests marked `patient` may run beside them: they kill nobody and wait most
of the time, for a card to come into force. Everything else fills the lanes up, by module.

Each worker imports all tests, and Python and pytest first have to compile them. So each begins with
another folder, and finds the others' folders compiled when it comes to them.

`--part N` leaves out two thirds of the thorough tests. Which ones depends on their names alone, so
that parts 0, 1 and 2 together are all of them (`parts.py`).
"""

import gc
import os
import signal
from collections.abc import Generator
from functools import cache
from pathlib import Path
from typing import Final

import pytest
from hypothesis import HealthCheck, settings
from tests import parts
from xdist.remote import Producer
from xdist.scheduler import LoadScopeScheduling

from tallystick_cluster import layout

ROOT: Final = Path(__file__).resolve().parent.parent

settings.register_profile(
    "repeatable",
    derandomize=True,
    deadline=None,  # a shared machine is slow at times; pytest-timeout catches what hangs
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("explore", parent=settings.get_profile("repeatable"), derandomize=False)
settings.load_profile("repeatable")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Adds what `make test-thorough PART=N` passes on."""
    parser.addoption("--part", type=int, choices=range(parts.COUNT), help="of the thorough tests")


def pytest_configure() -> None:
    """Let Ctrl-C mean the same everywhere, and give each worker ports of its own.

    What a shell has put into the background ignores SIGINT, and so would all that it starts. And
    one worker may take a port that another has only picked so far.
    """
    gc.set_threshold(50_000, 20, 50)  # looking for garbage as often as usual takes seconds
    signal.signal(signal.SIGINT, signal.default_int_handler)
    worker = os.environ.get("PYTEST_XDIST_WORKER", "")
    if not worker:
        return
    first, end = layout.FIRST_PORT, layout._first_outgoing_port()
    share = (end - first) // int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
    first += share * int(worker.removeprefix("gw"))
    pytest.MonkeyPatch().setattr(layout, "FIRST_PORT", first)
    pytest.MonkeyPatch().setattr(layout, "_first_outgoing_port", lambda: first + share)


@pytest.fixture(scope="session")
def repository_root() -> Path:
    """The directory that holds pyproject.toml."""
    return ROOT


class _ClustersInTurn(LoadScopeScheduling):  # type: ignore[misc]  # it has no types
    """A module is run by one worker, in order; so are all modules of a lane for clusters."""

    def _split_scope(self, nodeid: str) -> str:
        module = nodeid.partition("::")[0]
        if _place(module):
            return module
        return "nodes die" if module.startswith("tests/cluster/") else "nodes are used"


@cache
def _place(module: str) -> int:
    """When a module's turn comes.

    0 if it starts clusters, 1 if these are patient, 2 if it has a time limit of its own, else 3.
    """
    # The process that hands out the tests knows their names only.
    text = (ROOT / module).read_text(encoding="utf-8")
    if "pytest.mark.patient" in text:
        return 1
    if "pytest.mark.cluster" in text:
        return 0
    return 2 if "pytest.mark.timeout" in text else 3


def _turn(module: str) -> tuple[int, str]:
    return _place(module), module


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> _ClustersInTurn | None:
    """Which worker gets which tests. The two small suites have the machine to themselves."""
    is_small = config.option.markexpr in {"install", "faults"}
    return None if is_small else _ClustersInTurn(config, log)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Lets each worker begin with another folder."""
    report = yield
    worker = os.environ.get("PYTEST_XDIST_WORKER", "")
    if worker and collector.path == ROOT / "tests":
        share = len(report.result) // int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
        first = share * int(worker.removeprefix("gw"))
        report.result = report.result[first:] + report.result[:first]
    return report


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leaves out modules without the requested marker, and the external suite without its data."""
    if collection_path == ROOT / "tests/external" and not os.environ.get("EXTERNAL_DATA"):
        return True
    marker = config.option.markexpr
    if marker not in {"thorough", "install", "faults", "real"} or collection_path.suffix != ".py":
        return None
    is_without = f"mark.{marker}" not in collection_path.read_text(encoding="utf-8")
    return True if is_without else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out the other parts, and begin with the clusters: their lanes are the longest."""
    part = config.getoption("--part")
    if part is not None:
        left_out = {
            item
            for item in items
            if item.get_closest_marker("thorough") and parts.part_of(item.nodeid) != part
        }
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]
    items.sort(key=lambda item: _turn(item.nodeid.partition("::")[0]))


def pytest_collection_finish() -> None:
    """Look for garbage no more in what is there by now: all of it stays."""
    gc.collect()
    gc.freeze()
