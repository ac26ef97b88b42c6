"""Batching of read indexes."""

import asyncio

import pytest
from tallystick_core import NoLeader

from tallystick_node.consensus import read_index as module
from tallystick_node.consensus.read_index import ReadBatcher
from tallystick_node.errors import NoQuorumError


@pytest.fixture(autouse=True)
def _no_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "READ_INDEX_RETRY_S", "READ_INDEX_TIMEOUT_S":
        monkeypatch.setattr(module, name, 3_600)


async def turn() -> None:
    """Lets all ready tasks run."""
    for _ in range(10):
        await asyncio.sleep(0)


async def test_concurrent_reads_share_one_request() -> None:
    asked: list[bytes] = []
    reads = ReadBatcher(asked.append)
    waiting = [asyncio.create_task(reads.read_index()) for _ in range(100)]
    await turn()
    assert len(asked) == 1
    reads.complete_round(asked[0], 7)
    assert await asyncio.gather(*waiting) == [7] * 100
    later = asyncio.create_task(reads.read_index())
    await turn()
    reads.complete_round(asked[1], 8)
    assert await later == 8


async def test_later_read_waits_for_next_request() -> None:
    """The in-flight request may have been answered before the later read began."""
    asked: list[bytes] = []
    reads = ReadBatcher(asked.append)
    early = asyncio.create_task(reads.read_index())
    await turn()
    late = asyncio.create_task(reads.read_index())
    await turn()
    assert len(asked) == 1
    reads.complete_round(asked[0], 7)
    await turn()
    assert early.result() == 7
    assert not late.done()
    assert len(asked) == 2
    reads.complete_round(asked[0], 8)  # a stale response is ignored
    await turn()
    assert not late.done()
    reads.complete_round(asked[1], 9)
    assert await late == 9


async def test_answered_request_leaves_no_timer() -> None:
    asked: list[bytes] = []
    reads = ReadBatcher(asked.append)
    waiting = asyncio.create_task(reads.read_index())
    await turn()
    timer = reads._retry
    assert timer is not None
    reads.complete_round(asked[0], 7)
    assert (await waiting, timer.cancelled()) == (7, True)


async def test_lost_request_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "READ_INDEX_RETRY_S", 0.001)
    asked: list[bytes] = []
    again = asyncio.Event()

    def ask(context: bytes) -> None:
        asked.append(context)
        if len(asked) > 1:
            again.set()
            raise NoLeader("no leader is known")

    reads = ReadBatcher(ask)
    waiting = asyncio.create_task(reads.read_index())
    await again.wait()
    reads.complete_round(asked[-1], 5)
    assert await waiting == 5
    assert len(set(asked)) == len(asked)


async def test_leader_change_retries_request_immediately() -> None:
    asked: list[bytes] = []
    reads = ReadBatcher(asked.append)
    waiting = asyncio.create_task(reads.read_index())
    await turn()
    reads.leader_changed()
    assert len(asked) == 2
    reads.complete_round(asked[1], 5)
    assert await waiting == 5


@pytest.mark.parametrize("end", ["response", "timeout", "close"])
async def test_a_cancelled_read_does_not_affect_its_round(monkeypatch, end: str) -> None:
    monkeypatch.setattr(module, "READ_INDEX_TIMEOUT_S", 0)
    asked: list[bytes] = []
    reads = ReadBatcher(asked.append)
    cancelled, waiting = (asyncio.create_task(reads.read_index()) for _ in range(2))
    await turn()
    cancelled.cancel()
    ends = {"timeout": reads.leader_changed, "close": reads.close}
    ends.get(end, lambda: reads.complete_round(asked[0], 7))()
    await turn()
    assert isinstance(waiting.exception(), NoQuorumError) == (end != "response")
    assert len(asked) == 1


async def test_close_fails_pending_reads() -> None:
    reads = ReadBatcher(lambda _: None)
    waiting = [asyncio.create_task(reads.read_index()) for _ in range(3)]
    await turn()
    waiting.append(asyncio.create_task(reads.read_index()))
    await turn()
    reads.close()
    for one in waiting:
        with pytest.raises(NoQuorumError):
            await one


async def test_a_late_response_completes_no_read_of_the_retry() -> None:
    asked: list[bytes] = []
    reads = ReadBatcher(asked.append)
    early = asyncio.create_task(reads.read_index())
    await turn()
    late = asyncio.create_task(reads.read_index())
    await turn()
    reads.leader_changed()
    for context, index in zip([*asked], (7, 9), strict=True):
        reads.complete_round(context, index)
    assert (await early, await late) == (7, 9)
