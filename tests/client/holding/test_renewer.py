"""When a hold of 60 seconds is renewed, and when it captures a part or all of its usage."""

import asyncio
from dataclasses import dataclass, field
from functools import partial

import pytest
from tests.client.memory_network import in_memory
from tests.client.outcomes import outage, rejection, unknown

from tallystick.holding._renewal import HoldRenewer
from tallystick.transport.background_tasks import BackgroundTasks

pytestmark = in_memory


def now_s():
    return asyncio.get_running_loop().time()


@dataclass(eq=False)
class FakeHold:
    failures: list[Exception] = field(default_factory=list)
    is_by_payer: bool = False
    is_in_outage: bool = False
    expires_at_s: float = 60
    captures: dict[float, str] = field(default_factory=dict)
    id, life_s = b"", 60

    def left_s(self):
        return self.expires_at_s - now_s()

    @property
    def _extender(self):
        return self

    async def renew(self, _hold):
        if self.failures:
            raise self.failures.pop()
        self.expires_at_s = now_s() + 60

    def may_renewal_be_late(self):
        return self.is_in_outage

    async def _charge_settled_part(self):
        self.captures[now_s()] = "part"

    async def charge_so_far(self):
        self.captures[now_s()] = "all"


def fail_to_close(renewer, hold):
    renewer.on_close_failed(hold, rejection("ACCOUNT_FROZEN"), 0, is_unpaid=True)


@pytest.fixture
async def renewer():
    return HoldRenewer(BackgroundTasks())


@pytest.mark.parametrize(
    ("calls", "options", "captures", "expires_at_s"),
    [
        ("renew", {}, {30: "part", 60: "part"}, 120),
        ("renew", {"failures": [outage()]}, {30: "part", 45: "part"}, 105),
        ("renew", {"failures": [unknown()] * 2}, {30: "part", 45: "all", 52.5: "part"}, 112.5),
        ("renew", {"failures": [rejection("MANDATE_ENDED")]}, {30: "all", 45: "all"}, 60),
        ("renew fail_to_close", {}, {45: "all"}, 60),
        ("renew forget", {}, {}, 60),
        ("record_use", {}, {45: "all"}, 60),
        ("record_use", {"is_by_payer": True}, {45: "part"}, 105),
        (  # too little time for a separate reread before the first capture
            "record_use",
            {"is_by_payer": True, "expires_at_s": 15.75},
            {0.75: "part", 45.75: "part"},
            105.75,
        ),
        (  # a late renewal is expected until the last five seconds
            "record_use",
            {"is_by_payer": True, "is_in_outage": True, "failures": [outage()] * 4},
            {45: "part", 52.5: "part", 56.25: "all", 58.125: "part"},
            118.125,
        ),
    ],
)
async def test_the_schedule_of_renewals(renewer, calls, options, captures, expires_at_s):
    hold, other = FakeHold(**options), FakeHold(expires_at_s=80)
    renewer.renew(other)
    for name in calls.split():
        getattr(renewer, name, partial(fail_to_close, renewer))(hold)
    await asyncio.sleep(70)
    assert (hold.captures, hold.expires_at_s) == (captures, expires_at_s)
    assert other.captures == {50: "part"}


async def test_no_reread_delays_the_last_capture_after_a_stall(renewer, network):
    hold = FakeHold(is_by_payer=True)
    renewer.record_use(hold)
    fail_to_close(renewer, hold)
    await asyncio.sleep(40)
    network.now_s = 59.75
    await asyncio.sleep(1)
    assert hold.captures == {59.75: "all"}


async def test_renewals_end_at_expiry_or_an_hour_after_the_last_use(renewer):
    idle, used, expired = holds = FakeHold(), FakeHold(), FakeHold([outage()] * 20)
    for hold in holds:
        renewer.renew(hold)
    await asyncio.sleep(100)
    renewer.record_use(used)
    await asyncio.sleep(4_000)
    assert (idle.expires_at_s, used.expires_at_s, expired.expires_at_s) == (3_630, 3_750, 60)
    assert idle.captures.popitem() == (3_615, "all")


async def test_a_hold_that_ends_during_its_renewal_stops_no_other_renewals(renewer):
    class Ending(FakeHold):
        async def renew(self, _hold):
            renewer.forget(self)
            renewer.forget(ended)

    ended, other = FakeHold(), FakeHold()
    for hold in (Ending(), ended, other):
        renewer.renew(hold)
    await asyncio.sleep(70)
    assert (ended.expires_at_s, other.expires_at_s) == (60, 120)
