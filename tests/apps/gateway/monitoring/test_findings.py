"""Workers share their findings, but each replica judges the model servers itself."""

from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
from tests.apps.gateway import postgresql

from tallystick_gateway.monitoring import server_checks
from tallystick_gateway.monitoring.findings import Findings
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store import status
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.database import Database

UPSTREAM = SimpleNamespace(model="m", id="lab url", provider=SimpleNamespace(name="lab"))
DOWN, INFLATED = ProblemKind.SERVER_DOWN.of(), ProblemKind.INFLATED_COUNTS.of()


@pytest.mark.thorough
async def test_findings_of_workers_and_replicas(tmp_path):
    def keys(findings):
        return findings.server_key(UPSTREAM), findings.offer_key(INFLATED.kind, UPSTREAM)

    async def read(findings):
        await findings.sync()
        return [*map(findings.get, keys(findings))]

    with postgresql.running() as server, ExitStack() as stack:
        url, workers = server.create_database(), []
        for name in "aab":
            (tmp_path / name).mkdir(exist_ok=True)
            database = stack.enter_context(closing(Database(tmp_path / name, url)))
            shared = stack.enter_context(closing(AsyncDatabase(database, is_shared=True)))
            workers.append(Findings(shared))
        first, second, replica = workers
        for key, problem in zip(keys(second), (DOWN, INFLATED), strict=True):
            second.put(key, problem)
        assert await read(second) == await read(first) == [DOWN, INFLATED]
        assert await read(replica) == [None, INFLATED]
        assert status.read_problems(database) is None  # a finding is no sign of life
        first.put(keys(first)[0], None)
        assert await read(first) == await read(second) == [None, INFLATED]


def test_a_refused_cap_of_an_earlier_release_falls_with_the_default_cap():
    stored = ProblemKind.SERVER_REFUSES_CAP.of(form='["responses", false, 900]')
    assert server_checks._finding(stored).cap == (900, True)
