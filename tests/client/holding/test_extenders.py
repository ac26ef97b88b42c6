"""How long a report waits for its hold's renewal, and whether the call then goes on."""

import asyncio
from dataclasses import dataclass, field
from math import inf
from types import SimpleNamespace

import pytest
from tests.client.memory_network import in_memory
from tests.client.outcomes import outage, rejection

from tallystick.holding._acceptance import AcceptedExtender
from tallystick.holding._extension import Extender
from tallystick.transport.background_tasks import BackgroundTasks

pytestmark = in_memory


def now_s():
    return asyncio.get_running_loop().time()


@dataclass
class FakeHold:
    life_s: float
    expires_at_ns: float
    failures: list[Exception] = field(default_factory=list)
    captured_at_s: list[float] = field(default_factory=list)
    id, maximum = b"", 100

    def left_s(self):
        return self.expires_at_ns / 1e9 - now_s()

    async def prolong(self):
        await asyncio.sleep(1)
        if self.failures:
            raise self.failures.pop()
        self.expires_at_ns = (now_s() + self.life_s) * 1e9

    async def charge_so_far(self):
        self.captured_at_s.append(now_s())


@pytest.fixture
def connection():
    return SimpleNamespace(background_tasks=BackgroundTasks())


@pytest.mark.parametrize(
    ("life_s", "outage_s", "renewed_at_s", "serve_until_s", "wait_s", "is_cut"),
    [
        pytest.param(60, 0, 0, inf, 0, False, id="renewed"),
        pytest.param(60, 0, inf, inf, 0, True, id="no outage"),
        pytest.param(60, 6, 7, inf, 7, False, id="renewed after the outage"),
        pytest.param(60, 6, inf, inf, 6 + 3, True, id="not renewed after the outage"),
        pytest.param(20, 99, inf, inf, 4 + 10, True, id="half a lifetime past the expiry"),
        pytest.param(80, 99, inf, inf, 4 + 30, True, id="30 seconds past the expiry"),
        pytest.param(60, 99, inf, 4, 0, True, id="the lock ends"),
    ],
)
async def test_an_accepted_hold_waits_only_while_an_outage_may_hide_a_renewal(
    connection, life_s, outage_s, renewed_at_s, serve_until_s, wait_s, is_cut
):
    class Scripted(AcceptedExtender):
        async def _reread(self, hold, _deadline_s):
            if now_s() < outage_s:
                raise outage()
            if now_s() >= renewed_at_s:
                hold.expires_at_ns = (renewed_at_s + life_s) * 1e9

    hold, extender = FakeHold(life_s, 4e9), Scripted(connection, 100, None, None)
    extender.serve_until_ns = serve_until_s * 1e9
    assert await extender.cover(hold, 1) is None
    assert (now_s(), extender.is_out_of_time(hold)) == (wait_s, is_cut)
    assert hold.captured_at_s == ([0] if wait_s else [])


@pytest.mark.parametrize(("refusal_count", "left_s"), [(1, 60), (2, 18)])
async def test_a_report_after_a_refused_renewal_waits_for_a_new_attempt(
    connection, refusal_count, left_s
):
    refusal = rejection("MANDATE_ENDED")
    hold, extender = FakeHold(60, 20e9, [refusal] * refusal_count), Extender(connection, 100)
    with pytest.raises(type(refusal)):
        await extender.renew(hold)
    assert await extender.cover(hold, 1) is (refusal if refusal_count == 2 else None)
    assert hold.left_s() == left_s
