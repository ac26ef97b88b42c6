"""Which failed captures and releases are repeated, and when."""

import asyncio
from dataclasses import dataclass, field
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from tests.client.memory_network import in_memory
from tests.client.outcomes import RECEIPT, outage, outcome, rejection

import tallystick as ts
from tallystick.holding import _settlement
from tallystick.holding._renewal import HoldRenewer
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick.transport.retry import TimeLeft

pytestmark = in_memory

HOLD = b"h" * 16
RELEASE = ts.Release(HOLD)


def now_s():
    return asyncio.get_running_loop().time()


class Busy(ts.TallystickError):
    retryable = True


@dataclass(eq=False)
class FailingHold:
    """A hold that expires after 100 seconds, and that no attempt closes."""

    error: Exception = field(default_factory=outage)
    is_unpaid: bool = True
    grace_s: float = 0
    renewer: HoldRenewer = field(default_factory=lambda: HoldRenewer(BackgroundTasks()))
    attempts_s: list[float] = field(default_factory=list)
    id, life_s = HOLD, 100

    def left_s(self):
        return 100 - now_s()

    def fail(self):
        self.renewer.on_close_failed(self, self.error, self.grace_s, is_unpaid=self.is_unpaid)

    async def end(self, **_):
        self.attempts_s.append(now_s())
        self.fail()


@pytest.mark.parametrize(
    ("error", "is_unpaid", "grace_s", "is_repeated"),
    [
        (outage(), True, 0, True),
        (outage(), False, 60, True),
        (outage(), False, 0, False),
        (Busy("Try again."), True, 0, True),
        (rejection("ACCOUNT_FROZEN"), True, 60, False),
    ],
)
async def test_a_close_is_repeated_if_it_is_needed_and_may_succeed(
    error, is_unpaid, grace_s, is_repeated
):
    hold = FailingHold(error, is_unpaid, grace_s)
    hold.fail()
    await asyncio.sleep(5)
    assert bool(hold.attempts_s) == is_repeated


async def test_attempts_slow_down_but_use_the_last_second():
    hold = FailingHold()
    hold.fail()
    await asyncio.sleep(200)
    assert hold.attempts_s[:4] == [0.5, 1.5, 3.5, 7.5]
    assert any(99 <= each < 100 for each in hold.attempts_s)
    hold.renewer.end_all()
    await asyncio.sleep(1)
    assert hold.attempts_s[-1] < 101, "the expired hold was not forgotten"


async def test_a_closing_client_makes_one_attempt():
    hold = FailingHold()
    hold.fail()
    hold.renewer.end_all()
    await asyncio.sleep(5)
    assert hold.attempts_s == [0]


@pytest.mark.parametrize(("is_unpaid", "count"), [(True, 1), (False, 0)])
async def test_a_shared_error_warns_once_against_charging_unpaid_usage_again(is_unpaid, count):
    error = outage()
    for _ in range(2):
        FailingHold(error, is_unpaid, grace_s=60).fail()
    assert error.advice.count("another hold") == count


@pytest.mark.parametrize(
    ("record", "overrun", "ended_after_ns", "deadline_s", "is_resent"),
    [
        pytest.param(RELEASE, "CAP", None, None, True, id="still open"),
        pytest.param(RELEASE, "CAP", 1, None, True, id="marked after the refusal"),
        pytest.param(RELEASE, "CAP", 0, None, False, id="marked before the refusal"),
        pytest.param(RELEASE, "REJECT", None, None, False, id="no late capture"),
        pytest.param(RELEASE, "CAP", None, 0, False, id="no time left"),
        pytest.param(
            ts.Capture(HOLD, 5, ts.CaptureSource.PROVIDER_REPORTED, final=False),
            *("CAP", None, None, False),
            id="not final",
        ),
    ],
)
async def test_a_late_record_is_resent_after_a_pause_only_if_it_came_too_soon(
    monkeypatch, record, overrun, ended_after_ns, deadline_s, is_resent
):
    expired, is_open = rejection("HOLD_EXPIRED"), ended_after_ns is None
    ended_at_ns = 0 if is_open else RECEIPT.timestamp_ns + ended_after_ns
    row = SimpleNamespace(is_open=is_open, ended_at_ns=ended_at_ns)
    read = AsyncMock(return_value=[(row, SimpleNamespace(overrun=ts.Overrun[overrun]))])
    monkeypatch.setattr(_settlement, "CardReader", lambda _: Mock(holds_with_terms=read))
    monkeypatch.setattr(_settlement, "hold_state", Mock())
    connection = SimpleNamespace(loop=None, complete=AsyncMock(side_effect=[expired, RECEIPT]))
    settlement = _settlement.Settlement(connection, record, None, TimeLeft(deadline_s))
    sent_at_s = []
    settlement.send = lambda: sent_at_s.append(now_s())
    assert await outcome(settlement._check()) is (RECEIPT if is_resent else expired)
    assert [each > 0 for each in sent_at_s] == [True] * is_resent
