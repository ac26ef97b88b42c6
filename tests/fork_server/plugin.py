"""Runs a fork server beside the tests of a slow suite, if any of them starts nodes.

The quick tier starts too few programs to gain from one.
"""

import sys
from collections.abc import Generator
from typing import Final

import pytest
from tests import tiers
from tests.fork_server.client import ForkClient, running_server

_CLIENT: Final = pytest.StashKey[ForkClient]()


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    options = session.config.option
    is_possible = sys.platform == "linux" and not options.collectonly
    has_nodes = any(each.get_closest_marker("cluster") and _forks(each) for each in session.items)
    if not (is_possible and has_nodes and options.markexpr != tiers.QUICK):
        return (yield)
    with running_server() as client:
        session.stash[_CLIENT] = client
        return (yield)


@pytest.hookimpl(tryfirst=True)  # before the test's fixtures
def pytest_runtest_setup(item: pytest.Item) -> None:
    if client := item.session.stash.get(_CLIENT, None):
        client.is_enabled = _forks(item)


def _forks(item: pytest.Item) -> bool:
    return not any(map(item.get_closest_marker, ("install", "unforked")))
