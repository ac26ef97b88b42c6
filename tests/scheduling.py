"""Divides tests among xdist's workers.

Importing and collecting is a large part of the quick tier's time. So each worker gets a fixed share
of the folders, and collects nothing else.

In the slow suites, every worker collects all tests, and takes one module at a time. Modules that
start nodes or have their own time limit come first, because they take longest.
"""

from pathlib import Path
from typing import Final

import pytest
from tests import tiers
from xdist.remote import Producer
from xdist.scheduler import EachScheduling, LoadFileScheduling

# All other folders are one more share. The shares take about the same time.
_SHARES: Final = (("apps",), ("cli", "client", "cluster"))
_SLOW_MARKERS: Final = ("cluster", "timeout")
_TESTS: Final = Path(__file__).resolve().parent


class _ShareScheduling(EachScheduling):
    """Lets each worker run what it has collected."""

    def schedule(self) -> None:
        session = self.config.pluginmanager.get_plugin("session")
        session.testscollected = sum(map(len, self.node2collection.values()))
        super().schedule()


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> object:
    return (_ShareScheduling if _uses_shares(config) else LoadFileScheduling)(config, log)


def _uses_shares(config: pytest.Config) -> bool:
    return config.option.markexpr == tiers.QUICK and not config.option.file_or_dir


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leaves out the shares of the other workers."""
    is_worker = hasattr(config, "workerinput")
    if not (is_worker and _uses_shares(config) and collection_path.parent == _TESTS):
        return None
    shares = (number for number, each in enumerate(_SHARES) if collection_path.name in each)
    number = int(config.workerinput["workerid"].removeprefix("gw"))
    count = config.workerinput["workercount"]
    return next(shares, len(_SHARES)) % count != number or None


@pytest.hookimpl(trylast=True)  # after the selection
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    slow = {item.path for item in items if any(map(item.get_closest_marker, _SLOW_MARKERS))}
    items.sort(key=lambda item: (item.path not in slow, str(item.path)))


def pytest_collection_finish(session: pytest.Session) -> None:
    """Stops a quick worker's messages that no output needs. They cost as much as a small test."""
    config, option = session.config, session.config.option
    needs_details = option.xmlpath or option.durations is not None or option.verbose > 0
    if needs_details or not (hasattr(config, "workerinput") and _uses_shares(config)):
        return
    (worker,) = (x for x in config.pluginmanager.get_plugins() if hasattr(x, "sendevent"))
    send = worker.sendevent

    def send_if_needed(name, **content):
        if name == "testreport":
            is_needed = content["data"]["when"] == "call" or content["data"]["outcome"] != "passed"
        else:
            is_needed = name not in {"logstart", "logfinish"}
        if is_needed:
            send(name, **content)

    worker.sendevent = send_if_needed
