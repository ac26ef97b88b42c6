"""Starts the economy demo's jobs at their scheduled times."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence

from tallystick_demo.economy.request_plan import Job
from tallystick_demo.economy.scenario_base import ScenarioContext
from tallystick_ledger.ids import NS_PER_S


async def run_paced(
    stage: ScenarioContext, jobs: Sequence[Job], settle: Callable[[Job], Awaitable[None]]
) -> float:
    """Settles each job on schedule and returns the largest start delay in seconds.

    `jobs` must be in chronological order. At most `stage.in_flight` jobs run concurrently.
    """
    room = asyncio.Semaphore(stage.in_flight)
    lag_ns = 0

    async def run(job: Job) -> None:
        try:
            await settle(job)
        finally:
            room.release()

    async with asyncio.TaskGroup() as group:
        for job in jobs:
            await stage.day.wait_for(job.day_ms)
            await room.acquire()
            lag_ns = max(lag_ns, time.time_ns() - stage.day.at_ns(job.day_ms))
            group.create_task(run(job))
    return lag_ns / NS_PER_S
