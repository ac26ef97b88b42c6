"""Fixtures and settings shared by all tests.

Tests are deterministic: Hypothesis draws the same examples each time (`derandomize`), so a failure
reproduces on every machine. To search for new examples, run `pytest --hypothesis-profile explore`.

Tests run on xdist workers. Cluster tests wait for elections and must not disturb each other, so
they are limited to two workers: one for the folders that kill nodes, and one for the rest.
In the thorough suite, those folders get two workers and `tests/apps/gateway` one of its own.
Tests marked `patient` may run alongside them, since they kill no node. All other
tests are distributed by module.

Every worker imports all tests, which must be compiled first. Each worker starts with a different
folder, so it finds the others already compiled.

`--test-set ci` and `--test-set extended` divide each slow suite in two (`extended.py`).
"""

import gc
import os
import re
import signal
import sys
import time
from collections.abc import Generator
from functools import cache
from pathlib import Path
from typing import Final
from zlib import crc32

import pytest
from hypothesis import HealthCheck, settings
from tests import extended
from tests.fork_server.client import ForkClient, running_server
from xdist.remote import Producer
from xdist.scheduler import LoadScopeScheduling

from tallystick_cluster import layout

ROOT: Final = Path(__file__).resolve().parent.parent
_SLOW: Final = ("thorough", "install", "faults", "real", "operations", "browser")
_QUICK: Final = " and ".join(f"not {each}" for each in _SLOW)  # as in pyproject.toml
_ALL_SLOW: Final = re.compile(rf"^pytestmark = .*mark\.({'|'.join(_SLOW)})\b", re.MULTILINE)
_DAY_S: Final = 86_400
_MIDNIGHT_MARGIN_S: Final = 120
_USES_DAYS: Final = (
    "tests/apps/gateway/",
    "tests/apps/console/",
    "tests/browser/",
    "tests/real/",
    "tests/client/statements/",
    "tests/cluster/test_guides.py",
    "tests/cluster/test_hub_guide.py",
)
_KILLS_NODES: Final = ("tests/cli/admin/", "tests/cluster/", "tests/demo/", "tests/node/processes/")
_FORK_CLIENT: Final = pytest.StashKey[ForkClient]()
_LAST_MODULE: Final = pytest.StashKey[Path]()

settings.register_profile(
    "repeatable",
    derandomize=True,
    deadline=None,  # a shared machine is sometimes slow; pytest-timeout catches hangs
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("explore", parent=settings.get_profile("repeatable"), derandomize=False)
settings.load_profile("repeatable")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Adds the option that `make test-thorough SET=ci` passes."""
    parser.addoption(
        "--test-set", choices=("ci", "extended"), help="run only this set of a slow suite"
    )


def pytest_configure() -> None:
    """Restores the default Ctrl-C handling, and gives each worker its own ports.

    A shell's background jobs ignore SIGINT, and their children inherit that. Without separate
    ports, one worker could take a port that another has chosen but not yet bound. They lie below
    the ports that subprocesses choose from, so these cannot take a stopped node's port either.
    """
    gc.set_threshold(50_000, 20, 50)  # the default garbage collection frequency costs seconds
    signal.signal(signal.SIGINT, signal.default_int_handler)
    worker = os.environ.get("PYTEST_XDIST_WORKER", "")
    if not worker:
        return
    first, end = 1_100, 6_000
    share = (end - first) // int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
    first += share * int(worker.removeprefix("gw"))
    pytest.MonkeyPatch().setattr(layout, "FIRST_PORT", first)
    pytest.MonkeyPatch().setattr(layout, "_first_outgoing_port", lambda: first + share)


@pytest.fixture(scope="session")
def repository_root() -> Path:
    """The directory that holds pyproject.toml."""
    return ROOT


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    """Runs a fork server beside the tests, if any of them starts nodes."""
    is_needed = any(each.get_closest_marker("cluster") for each in session.items)
    if not is_needed or session.config.option.collectonly or sys.platform != "linux":
        return (yield)
    with running_server() as session.stash[_FORK_CLIENT]:
        return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if client := item.session.stash.get(_FORK_CLIENT, None):
        client.is_enabled = not any(map(item.get_closest_marker, ("install", "unforked")))


class _ClustersInTurn(LoadScopeScheduling):  # type: ignore[misc]  # it has no types
    """Runs each module, and each group of cluster modules, in order on one worker."""

    def _split_scope(self, nodeid: str) -> str:
        module = nodeid.partition("::")[0]
        if _place(module):
            return module
        is_thorough = self.config.option.markexpr == "thorough"
        if is_thorough and module.startswith("tests/apps/gateway/") and "/top_up/" not in module:
            return "gateways"
        if not module.startswith(_KILLS_NODES):
            return "nodes are used"
        return f"nodes die {crc32(module.encode()) % 2 if is_thorough else 0}"


@cache
def _place(module: str) -> int:
    """Returns a module's scheduling priority.

    0 if it starts clusters, 1 if those are `patient`, 2 if it has its own time limit, otherwise 3.
    """
    # The scheduling process only knows the tests' names.
    text = (ROOT / module).read_text(encoding="utf-8")
    if "pytest.mark.patient" in text:
        return 1
    if "pytest.mark.cluster" in text:
        return 0
    return 2 if "pytest.mark.timeout" in text else 3


def _turn(module: str) -> tuple[int, str]:
    return _place(module), module


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> _ClustersInTurn | None:
    """Chooses how tests are assigned to workers. The two small suites run alone on the machine."""
    is_small = config.option.markexpr in {"install", "faults"}
    return None if is_small else _ClustersInTurn(config, log)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Makes each worker start with a different folder."""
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
    if collection_path == ROOT / "tests/stored":  # unless the command line names it
        return True
    marker = config.option.markexpr
    if collection_path.suffix != ".py" or marker not in {*_SLOW, _QUICK}:
        return None
    text = collection_path.read_text(encoding="utf-8")
    is_left_out = _ALL_SLOW.search(text) if marker == _QUICK else f"mark.{marker}" not in text
    return True if is_left_out else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselects the other set, and runs cluster tests first because they take longest."""
    if wanted := config.getoption("--test-set"):
        left_out = {item for item in items if extended.set_of(item.nodeid) != wanted}
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]
    items.sort(key=lambda item: _turn(item.nodeid.partition("::")[0]))


@pytest.hookimpl(wrapper=True, tryfirst=True)  # before the test's time limit starts
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Delays a module that would run across midnight UTC, when budgets and reports start a day."""
    is_first = item.session.stash.get(_LAST_MODULE, None) != item.path
    item.session.stash[_LAST_MODULE] = item.path
    left_s = -time.time() % _DAY_S
    if is_first and item.nodeid.startswith(_USES_DAYS) and left_s < _MIDNIGHT_MARGIN_S:
        time.sleep(left_s)
    return (yield)


def pytest_collection_finish() -> None:
    """Excludes all existing objects from garbage collection, since they stay alive anyway."""
    gc.collect()
    gc.freeze()
