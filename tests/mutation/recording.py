"""A pytest plugin that records, for each test, the mutants that it can notice.

Each worker writes one line of JSON for each test. A test's cost includes all of its fixtures, also
those that an earlier test has set up, because it will later run alone.
"""

import json
import os
import re
import time
from pathlib import Path

import pytest
from mutation_switch import SWITCH

_OUTPUT = Path(os.environ["MUTATION_OUTPUT"], f"{os.getpid()}.jsonl")
_fixture_costs_s = {}
_reports = []


def pytest_configure():
    path = _OUTPUT.with_suffix(".hits")
    path.write_bytes(bytes(len(SWITCH.hits)))
    SWITCH.share_hits(path)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef):
    started_s = time.monotonic()
    try:
        return (yield)
    finally:
        _fixture_costs_s[fixturedef.argname] = time.monotonic() - started_s


def pytest_runtest_logreport(report):
    _reports.append(report)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    SWITCH.hits[:] = bytes(len(SWITCH.hits))
    _reports.clear()
    result = yield
    cost_s = sum(each.duration for each in _reports if each.when != "setup")
    cost_s += sum(_fixture_costs_s.get(name, 0) for name in item.fixturenames)
    numbers = [found.start() for found in re.finditer(b"\1", SWITCH.hits[:])]
    has_failed = any(each.failed for each in _reports)
    with _OUTPUT.open("a") as file:
        print(json.dumps([item.nodeid, has_failed, round(cost_s, 3), numbers]), file=file)
    return result
