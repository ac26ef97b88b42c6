"""A heavy caller delays only itself: fair threads, shared slots, and one digest at a time."""

import asyncio
import hashlib
import threading
import time
from functools import partial
from typing import cast
from unittest.mock import MagicMock

import pytest
from tallystick_core import Kernel, Snapshot
from tests.client.memory_network import MemoryNetwork
from tests.node.pipeline_world import make_world

from tallystick_node.archive_jobs import may_wait
from tallystick_node.consensus.alarms import Alarms
from tallystick_node.errors import ArchiveNeededError, ArchiveUnavailableError
from tallystick_node.reading import state_digest
from tallystick_node.reading.shared_threads import Batching, FairThreadPool
from tallystick_node.reading.state_digest import StateDigests
from tallystick_proto.v1 import ledger_pb2 as pb

WITH_AND_WITHOUT_BATCHES = pytest.mark.parametrize("batching", [None, Batching(float, int)])


@WITH_AND_WITHOUT_BATCHES
async def test_shared_thread_schedules_callers_fairly(batching) -> None:
    turns, order, gate = FairThreadPool(1, "test", batching), [], threading.Event()
    first = asyncio.create_task(turns.run("greedy", gate.wait))
    await asyncio.sleep(0)
    greedy = [turns.run("greedy", lambda n=n: order.append(f"greedy {n}")) for n in range(5)]
    waiting = asyncio.gather(*greedy)
    await asyncio.sleep(0)
    modest = asyncio.create_task(turns.run("modest", lambda: order.append("modest")))
    await asyncio.sleep(0)
    gate.set()
    await asyncio.gather(first, waiting, modest)
    assert order.index("modest") <= 1
    with pytest.raises(ZeroDivisionError):
        await turns.run("anybody", lambda: 1 // 0)
    turns.close()


@WITH_AND_WITHOUT_BATCHES
async def test_cancelled_callers_job_is_skipped(batching) -> None:
    turns, done, gate = FairThreadPool(1, "test", batching), [], threading.Event()
    first = asyncio.create_task(turns.run("a", gate.wait))
    second = asyncio.create_task(turns.run("a", lambda: done.append("in vain")))
    await asyncio.sleep(0)
    second.cancel()
    await asyncio.sleep(0)
    gate.set()
    await first
    await turns.run("a", lambda: done.append("wanted"))
    assert done == ["wanted"]
    turns.close()


class Batches:
    """A pool whose clock only its jobs move, and whose threads run only when the test says so."""

    def __init__(self, monkeypatch, threads=1, *, has_batches=True):
        self.now_s, self.ran, self.tasks, self._handed_over = 100.0, [], {}, []
        self.log_index = 7
        batching = Batching(lambda: self.now_s, lambda: self.log_index)
        self.pool = FairThreadPool(threads, "test", batching if has_batches else None)
        monkeypatch.setattr(asyncio.get_running_loop(), "run_in_executor", self._hand_over)

    def _hand_over(self, _, work):
        self._handed_over.append((work, future := asyncio.get_running_loop().create_future()))
        return future

    async def add(self, names, takes_ms=0.0, then=lambda: None):
        """Queues a job for each name, whose first letter is its party."""

        def work(name):
            self.ran.append(name)
            self.now_s += takes_ms / 1000
            then()
            return name

        for name in names.split():
            self.tasks[name] = asyncio.create_task(self.pool.run(name[0], partial(work, name)))
        await asyncio.sleep(0)

    async def run_next(self):
        """Runs what a thread was given, and returns the names of the jobs that it took."""
        (work, future), first = self._handed_over.pop(0), len(self.ran)
        try:
            future.set_result(work())
        except ArithmeticError as error:
            future.set_exception(error)
        for _ in range(3):
            await asyncio.sleep(0)
        return " ".join(self.ran[first:])

    @property
    def answered(self):
        done = (x for x in self.tasks.values() if x.done() and not x.cancelled())
        return " ".join(sorted(x.result() for x in done if not x.exception()))


async def test_a_batch_takes_the_parties_in_turn_and_ends_after_two_milliseconds(monkeypatch):
    batches = Batches(monkeypatch)
    await batches.add("a1 a2 a3 a4 a5 a6 a7 b1 b2 c1", takes_ms=0.45)
    assert await batches.run_next() == "a1 a2 b1 c1 a3"
    assert batches.answered == "a1 a2 a3 b1 c1"
    await batches.add("d1", takes_ms=0.45)  # its turn comes in the next round
    assert await batches.run_next() == "b2 a4 a5 d1 a6"
    assert await batches.run_next() == "a7"
    assert all(task.result() == name for name, task in batches.tasks.items())


async def test_a_new_log_entry_ends_the_batch_and_pauses_batches_for_a_tenth_of_a_second(
    monkeypatch,
):
    batches = Batches(monkeypatch)
    await batches.add("a1")
    await batches.add("b1", then=lambda: setattr(batches, "log_index", 8))
    await batches.add("c1 d1 e1 f1")
    assert await batches.run_next() == "a1 b1"
    batches.now_s += 0.099
    assert await batches.run_next() == "c1"
    batches.now_s += 0.002
    assert await batches.run_next() == "d1 e1 f1"


async def test_a_pool_without_batches_returns_each_result_at_once(monkeypatch):
    batches = Batches(monkeypatch, has_batches=False)
    await batches.add("a1 b1 c1")
    assert (await batches.run_next(), batches.answered) == ("a1", "a1")


async def test_a_slow_job_ends_its_batch_and_the_other_thread_takes_the_rest(monkeypatch):
    batches = Batches(monkeypatch, threads=2)
    await batches.add("a1 b1")
    await batches.add("c1", takes_ms=500)
    await batches.add("d1 e1")
    assert [await batches.run_next() for _ in range(3)] == ["a1 c1", "b1 e1", "d1"]


async def test_an_error_ends_a_batch_and_reaches_only_its_own_caller(monkeypatch):
    batches = Batches(monkeypatch)
    await batches.add("a1 b1")
    await batches.add("c1", then=lambda: 1 // 0)
    await batches.add("d1")
    assert [await batches.run_next() for _ in range(2)] == ["a1 b1 c1", "d1"]
    assert batches.answered == "a1 b1 d1"
    assert isinstance(batches.tasks["c1"].exception(), ZeroDivisionError)


async def test_a_caller_that_leaves_during_a_batch_does_not_affect_the_others(monkeypatch):
    batches = Batches(monkeypatch)
    await batches.add("a1")
    await batches.add("b1", then=lambda: [batches.tasks[x].cancel() for x in ("a1", "c1")])
    await batches.add("c1 d1")
    assert (await batches.run_next(), batches.answered) == ("a1 b1 d1", "b1 d1")


async def test_closing_ends_a_batch_after_its_running_job(monkeypatch):
    batches = Batches(monkeypatch)
    await batches.add("a1", then=batches.pool.close)
    await batches.add("b1")
    assert (await batches.run_next(), batches.answered) == ("a1", "a1")
    assert batches.tasks["b1"].cancelled()


async def test_real_threads_run_each_job_once_and_never_on_the_event_loop():
    pool, ran = FairThreadPool(2, "test", Batching(time.monotonic, int)), []

    def work(number):
        ran.append((number, threading.current_thread() is threading.main_thread()))
        return number

    async def client(first):
        return [await pool.run(first % 7, partial(work, first + x)) for x in range(20)]

    answers = await asyncio.gather(*map(client, range(0, 1_000, 20)))
    pool.close()
    assert [x for each in answers for x in each] == [*range(1_000)]
    assert sorted(ran) == [(number, False) for number in range(1_000)]


def read_old_log() -> str:
    if not may_wait():
        raise ArchiveNeededError("old log")
    return "read"


@pytest.fixture
def alarms_of_burst(monkeypatch, tmp_path):
    """Starts 320 reads of the archive at once. Returns how many succeed, and the alarms raised.

    With `late_s`, one more read of each kind starts after that time.
    """

    async def run(read_s: float, *, is_prefetch: bool, late_s: float = 0) -> tuple[int, int]:
        MemoryNetwork(monkeypatch)  # for its virtual time
        loop, pool = asyncio.get_running_loop(), FairThreadPool(1, "test")

        async def on_thread(executor, work):
            await asyncio.sleep(read_s if executor is pool._archive._executor else 0)
            return work()

        async def read(after_s=0, is_prefetch=is_prefetch):
            await asyncio.sleep(after_s)
            if is_prefetch:
                return await pool.run_in_background("payee", read_old_log, 15)
            return await pool.run("payee", read_old_log)

        monkeypatch.setattr(loop, "run_in_executor", lambda *job: loop.create_task(on_thread(*job)))
        alarms = Alarms(tmp_path, MagicMock(), clock_ns=int, off_loop=MagicMock())
        alarms.alarm = MagicMock()
        late = [read(late_s, is_prefetch=each) for each in (False, True)] if late_s else []
        results = await asyncio.gather(*(read() for _ in range(320)), *late, return_exceptions=True)
        for error in results:
            if error != "read":
                assert isinstance(error, ArchiveUnavailableError)
                alarms.request_failed(error)
        return results.count("read"), alarms.alarm.call_count

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        yield lambda *arguments, **options: runner.run(run(*arguments, **options))


@pytest.mark.parametrize(
    ("read_s", "is_prefetch", "read_count", "alarm_count"),
    [
        (0.4, True, 320, 0),
        (14, True, 320, 0),
        (16, True, 0, 320),
        (0.4, False, 28, 0),  # four threads, seven reads each within a client's three seconds
        (4, False, 0, 320),
    ],
)
def test_only_a_slow_archive_raises_alarms_and_not_a_long_queue(
    alarms_of_burst, read_s, is_prefetch, read_count, alarm_count
):
    assert alarms_of_burst(read_s, is_prefetch=is_prefetch) == (read_count, alarm_count)


@pytest.mark.parametrize(("read_s", "read_count", "alarm_count"), [(0.4, 29, 0), (4, 0, 322)])
def test_a_read_just_after_the_callers_of_a_burst_gave_up(
    alarms_of_burst, read_s, read_count, alarm_count
):
    assert alarms_of_burst(read_s, is_prefetch=False, late_s=3.1) == (read_count, alarm_count)


class Counted:
    """A kernel that counts its snapshots."""

    def __init__(self, kernel: Kernel) -> None:
        self.kernel, self.snapshots = kernel, 0

    def snapshot(self) -> Snapshot:
        self.snapshots += 1
        time.sleep(0.01)
        return self.kernel.snapshot()


async def test_concurrent_digest_requests_share_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_digest, "DIGEST_PAUSES", 0)
    kernel = make_world().kernel
    counted = Counted(kernel)
    digests = StateDigests(cast("Kernel", counted), pb.GetStatusResponse)
    answers = await asyncio.gather(*(digests.status(is_new=True) for _ in range(50)))
    assert counted.snapshots <= 2
    assert {answer.state_digest for answer in answers} == {kernel.state_digest()}
    assert answers[0].next_sequence == kernel.status().next_sequence
    for _ in range(5):  # other keys get the cached digest
        await digests.status(is_new=False)
    assert counted.snapshots <= 2
    await digests.status(is_new=True)
    assert counted.snapshots <= 3
    rows = b"tallystick/state/v1\0" + kernel.ledger_id + kernel.state_rows()
    assert hashlib.sha256(rows).digest() == answers[0].state_digest
