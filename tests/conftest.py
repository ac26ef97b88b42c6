"""Fixtures and settings shared by all tests.

Tests are deterministic: Hypothesis draws the same examples each time (`derandomize`), so a failure
reproduces on every machine. To search for new examples, run `pytest --hypothesis-profile explore`.

The plugins below select a tier, divide the tests among workers, and fork the product's programs.
"""

import gc
import os
import signal
import sys
import time
from collections.abc import Generator
from pathlib import Path
from typing import Final

import pytest
from hypothesis import HealthCheck, settings

pytest_plugins = ("tests.tiers", "tests.scheduling", "tests.fork_server.plugin")

ROOT: Final = Path(__file__).resolve().parent.parent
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
_LAST_MODULE: Final = pytest.StashKey[Path]()

settings.register_profile(
    "repeatable",
    derandomize=True,
    deadline=None,  # a shared machine is sometimes slow; pytest-timeout catches hangs
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("explore", parent=settings.get_profile("repeatable"), derandomize=False)
settings.load_profile("repeatable")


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
    layout = "tallystick_cluster.layout"  # which the controller need not import
    pytest.MonkeyPatch().setattr(f"{layout}.FIRST_PORT", first)
    pytest.MonkeyPatch().setattr(f"{layout}._first_outgoing_port", lambda: first + share)


@pytest.fixture(scope="session")
def repository_root() -> Path:
    """The directory that holds pyproject.toml."""
    return ROOT


@pytest.fixture
def no_garbage_collection() -> Generator[None]:
    """For a test that exhausts the stack, where earlier tests' finalizers would fail to run."""
    gc.disable()
    yield
    gc.enable()


@pytest.hookimpl(wrapper=True, tryfirst=True)  # before the test's time limit starts
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Delays a module that would run across midnight UTC, when budgets and reports start a day."""
    is_first = item.session.stash.get(_LAST_MODULE, None) != item.path
    item.session.stash[_LAST_MODULE] = item.path
    left_s = -time.time() % _DAY_S
    if is_first and item.nodeid.startswith(_USES_DAYS) and left_s < _MIDNIGHT_MARGIN_S:
        time.sleep(left_s)
    return (yield)


def pytest_runtest_logfinish() -> None:
    """Undoes what a server's command does to the process in which a test runs it.

    uvloop keeps the handler of Ctrl-C, and a node's guard would ignore later tests' clock jumps.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if module := sys.modules.get("tallystick_node.environment"):
        clock = module.Environment.wall_clock
        clock._offset_ns = clock._jump = clock._before_step_back = None


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keeps the garbage collector away from modules and tests, since they stay alive anyway."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()
