"""Node tests use the nodes' own event loop, which differs in places from asyncio's default."""

import asyncio
from collections.abc import Callable

import pytest
import uvloop
from tests.node.fake_disks import disks, each_database

__all__ = ["disks", "each_database"]


def pytest_asyncio_loop_factories(
    config: pytest.Config, item: pytest.Item
) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Returns the event loop factories for pytest-asyncio."""
    del config, item
    return {"uvloop": uvloop.new_event_loop}
