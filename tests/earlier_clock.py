"""Sets up a real ledger in the past, so that a test need not wait for a rate card's notice."""

import mmap
import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tallystick.environment import MACHINE
from tallystick_cluster.dev import sample_clock

# Longer than any default notice plus the gateway's margin for clock skew.
BEHIND_S = 180


@contextmanager
def earlier_clock(behind_s: int = BEHIND_S) -> Iterator[memoryview]:
    """Sets back `time.time_ns` here and in the processes that the block starts.

    All of them jump to the real time when the block ends. Log time never goes backwards, so the
    ledger must be created inside the block. Start gateways after it, unless they need
    that clock too. Lowering the yielded `[0]`, in nanoseconds, moves the clock forward.
    """
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        Path(folder, "sitecustomize.py").write_text(sample_clock._SITE_CUSTOMIZE)
        with Path(folder, sample_clock._CLOCK_FILE).open("w+b") as file:
            file.truncate(8)
            behind_ns = memoryview(mmap.mmap(file.fileno(), 8)).cast("q")
        behind_ns[0], real_ns = behind_s * 10**9, time.time_ns
        patch.setenv("PYTHONPATH", folder, prepend=os.pathsep)
        patch.setattr(time, "time_ns", lambda: real_ns() - behind_ns[0])
        object.__setattr__(MACHINE, "now_ns", time.time_ns)
        try:
            yield behind_ns
        finally:
            behind_ns[0] = 0
            object.__setattr__(MACHINE, "now_ns", real_ns)


@pytest.fixture
def past() -> Iterator[ExitStack]:
    """Keeps the clock set back until the test calls `past.close()`."""
    with ExitStack() as stack:
        stack.enter_context(earlier_clock())
        yield stack


@pytest.fixture
def behind_ns() -> Iterator[memoryview]:
    """Sets the clock back, for a test that moves it forward in several steps."""
    with earlier_clock() as offset:
        yield offset
