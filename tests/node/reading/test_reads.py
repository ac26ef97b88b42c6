"""A response's rows and its sequence number come from the same state."""

import asyncio
from types import SimpleNamespace

import pytest

from tallystick_node.limits import MAX_QUICK_ROWS
from tallystick_node.reading.reads import Reads, ReadTimeoutError


class Kernel:
    """A fake kernel that applies a block on each read, a limited number of times."""

    def __init__(self, blocks: int) -> None:
        self.blocks = blocks
        self.position = 7

    def status(self) -> SimpleNamespace:
        return SimpleNamespace(next_sequence=self.position, min_next_timestamp_ns=0)

    def next_sequence(self) -> int:
        return self.position

    def balance(self) -> int:
        balance = self.position
        if self.blocks:
            self.blocks -= 1
            self.position += 1
        return balance


@pytest.mark.parametrize("row_count", [1, MAX_QUICK_ROWS + 1])
async def test_read_is_retried_when_block_applies_concurrently(row_count: int) -> None:
    kernel = Kernel(blocks=3)
    reads = Reads(kernel=kernel, store=None, source=None, applied_index=0)
    rows, before = await reads.read_consistently(
        b"party", row_count, lambda: (kernel.balance(), kernel.balance())
    )
    reads.close()
    assert rows == (before, before) == (10, 10)


async def test_waiting_read_is_tracked_and_cleaned_up_on_timeout():
    hurried = []
    reads = Reads(
        kernel=Kernel(blocks=0),
        store=None,
        source=None,
        applied_index=0,
        on_wait=lambda: hurried.append(reads.is_waiting),
    )
    patient = asyncio.create_task(reads.wait_for_sequence(2**40, 10))
    for _ in range(20):
        with pytest.raises(ReadTimeoutError):
            await reads.wait_for_sequence(2**63, 0.001)
    assert hurried == [True] * 21
    assert len(reads._by_sequence) <= 2
    reads.on_applied(1, 2**40 + 1, 0)
    await patient
    assert not reads.is_waiting
    reads.close()


async def test_read_completes_under_continuous_writes():
    kernel = Kernel(blocks=10**9)
    reads = Reads(kernel=kernel, store=None, source=None, applied_index=0)
    async with asyncio.timeout(30):
        rows, before = await reads.read_consistently(b"party", 1, kernel.balance)
    assert before <= rows
