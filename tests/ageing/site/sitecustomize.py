"""On PYTHONPATH, gives a process the ageing test's clock, small segments and kill points."""

import asyncio
import json
import mmap
import os
import sys
import time
from datetime import timedelta
from pathlib import Path
from types import ModuleType

import grpc._channel  # noqa: F401 - keeps the real clock, which its C core uses for deadlines
import kill_points

from tallystick_node import limits as node_limits

with Path(os.environ["AGEING_CLOCK"]).open("r+b") as file:
    shared = memoryview(mmap.mmap(file.fileno(), 16)).cast("q")
offset_ns, wake_count = shared[:1], shared[1:]

shifted = sys.modules["time"] = ModuleType("time")
vars(shifted).update(vars(time))
shifted.offset_ns, shifted.wake_count = offset_ns, wake_count
shifted.time_ns = lambda: time.time_ns() + offset_ns[0]
shifted.clock_gettime_ns = lambda clock: time.clock_gettime_ns(clock) + offset_ns[0]  # no jump
shifted.time = lambda: shifted.time_ns() / 1e9


async def sleep(delay, result=None, real_sleep=asyncio.sleep):
    """Ends a long pause when the test asks, because the monotonic clock does not jump."""
    if delay < 20:
        return await real_sleep(delay, result)
    count, until = wake_count[0], time.monotonic() + delay
    while count == wake_count[0] and time.monotonic() < until:
        await real_sleep(0.3)
    return result


def override(limits, **values):
    for name, value in values.items():
        if not hasattr(limits, name):
            sys.exit(f"{limits.__name__} has no {name}")
        setattr(limits, name, value)


override(node_limits, SEGMENT_ENTRIES=64, SEGMENT_CHUNK_BYTES=8_192, HISTORY_CHUNK_RECORDS=64)
override(node_limits, **json.loads(os.environ.get("AGEING_NODE_LIMITS", "{}")))
if "tallystick_node" in sys.orig_argv:
    kill_points.add(kill_points.DELETING + kill_points.INSTALLING)
    if "AGEING_SMALL_DISKS" in os.environ:
        import small_disks

        small_disks.apply()
    if "AGEING_SMALL_BUFFERS" in os.environ:
        import small_buffers

        small_buffers.apply()
elif "--follow" in sys.orig_argv:
    kill_points.add(kill_points.WRITING)
else:
    from tallystick_admin import pki
    from tallystick_console import limits as console_limits
    from tallystick_gateway import limits as gateway_limits
    from tallystick_gateway.runtime import supervisor

    asyncio.sleep = sleep
    override(pki, CLOCK_ALLOWANCE=timedelta(days=2_000))  # TLS uses the real clock
    override(console_limits, AUDIT_EVERY_S=3.0, FOLLOW_EVERY_S=20.0)
    # The test's results must not depend on the machine's load.
    override(gateway_limits, RESERVE_DEADLINE_S=30.0, RECEIPT_WAIT_S=30.0, MAX_LAG_S=30.0)
    override(console_limits, LEDGER_DEADLINE_S=30.0)
    override(supervisor, _CONSOLE_NICENESS=0)
