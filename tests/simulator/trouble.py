"""Injects seeded random faults while customers pay and read their accounts.

A *profile* favours one kind of fault: frequent elections, crashes around syncs, a bad network, full
disks or wrong clocks. Each seed runs one profile (`profile_of`).
"""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from tests.simulator.disk import SIZE_BYTES
from tests.simulator.network import CLIENT, Weather
from tests.simulator.node import SimNode
from tests.simulator.simulation import Simulation

COMMON: Final = {"crash": 2, "kill": 1, "start": 6, "pause": 1, "resume": 3, "repair": 3}


@dataclass(frozen=True, slots=True)
class Profile:
    """The probabilities and timing of random faults.

    Attributes:
        name: The name shown in the trace.
        steps: Weights for the methods of `Trouble`.
        rest_s: Choices for the pause between two steps.
        weather: The network conditions for the whole run.
        pay_s: Choices for the pause between two payments.
        sync_s: The duration of a sync.
    """

    name: str
    steps: Mapping[str, int]
    rest_s: tuple[float, ...] = (0.05, 0.5, 2.0)
    weather: Weather = field(default_factory=Weather)
    pay_s: tuple[float, ...] = (0.01, 0.1, 0.3)
    sync_s: float = 0.002


PROFILES: Final = (
    Profile("everything", COMMON | {"cut": 2, "isolate": 2, "slow": 1, "hand_over": 1, "clock": 1}),
    Profile(
        "elections",
        {"start": 4, "crash_leader": 2, "isolate_leader": 2, "hand_over": 3, "repair": 3},
        rest_s=(0.02, 0.2, 1.0, 1.5),
        weather=Weather(0.01, lost=0.02),
    ),
    Profile(
        "crashes around syncs",
        COMMON | {"crash": 8, "start": 12},
        rest_s=(0.01, 0.05, 0.2),
        sync_s=0.05,
    ),
    Profile(
        "a bad network",
        {"cut": 4, "isolate": 2, "repair": 4, "crash": 1, "start": 1},
        weather=Weather(0.03, lost=0.1, doubled=0.05),
    ),
    Profile("full disks", COMMON | {"fill": 4, "empty": 3}, rest_s=(0.3, 2.0)),
    Profile("wrong clocks", COMMON | {"clock": 5, "hand_over": 1}, rest_s=(0.5, 2.0)),
)


def profile_of(seed: int) -> Profile:
    """Returns the profile that a seed runs."""
    return PROFILES[seed % len(PROFILES)]


class Trouble:
    """A scene that runs a profile for a fixed time, with fast paths on, off or chosen by seed."""

    def __init__(
        self, profile: Profile, seconds: float = 30.0, *, has_fast_paths: bool | None = None
    ) -> None:
        self._has_short_ways = has_fast_paths
        self._profile = profile
        self._seconds = seconds
        self.__name__ = profile.name

    async def __call__(self, simulation: Simulation) -> None:
        """Runs the scene."""
        self._simulation, profile = simulation, self._profile
        simulation.trace.say("", f"trouble: {profile.name}")
        simulation.network.weather = profile.weather
        # Fast paths are off in every second pass through the profiles.
        has_fast_paths = self._has_short_ways
        if has_fast_paths is None:
            has_fast_paths = simulation.seed // len(PROFILES) % 2 == 1
        for node in simulation.nodes.values():
            node.preferred_leader = simulation.seed // len(PROFILES) % 3
            node.machine.has_fast_paths = has_fast_paths
            node.machine.sync_s = profile.sync_s / (1 + has_fast_paths)
        customers = [
            asyncio.create_task(self._pay()),
            asyncio.create_task(self._look()),
        ]
        ends_s = simulation.loop.time() + self._seconds
        while simulation.loop.time() < ends_s:
            await simulation.sleep(simulation.chance.choice(profile.rest_s))
            (step,) = simulation.chance.choices(list(profile.steps), list(profile.steps.values()))
            await getattr(self, step)(simulation.chance.choice(list(simulation.nodes.values())))
            simulation.seen[step] += 1
        for each in customers:
            each.cancel()

    # -- customers ---------------------------------------------------------------------------------

    async def _pay(self) -> None:
        simulation, waiting = self._simulation, set[asyncio.Task[object]]()
        while True:
            payer, payee = simulation.chance.sample(range(4), 2)
            work = simulation.customers.pay(payer, payee, simulation.chance.randint(1, 999))
            task = asyncio.create_task(work)
            waiting.add(task)
            task.add_done_callback(waiting.discard)
            await simulation.sleep(simulation.chance.choice(self._profile.pay_s))

    async def _look(self) -> None:
        simulation = self._simulation
        while True:
            await simulation.customers.look(simulation.chance.randrange(4))
            await simulation.sleep(simulation.chance.choice(self._profile.pay_s))

    # -- steps -------------------------------------------------------------------------------------

    async def crash(self, node: SimNode) -> None:
        node.crash()

    async def kill(self, node: SimNode) -> None:
        node.kill()

    async def start(self, node: SimNode) -> None:
        node.start()

    async def pause(self, node: SimNode) -> None:
        node.pause()

    async def resume(self, _: SimNode) -> None:
        for node in self._simulation.nodes.values():
            node.resume()

    async def repair(self, _: SimNode) -> None:
        self._simulation.network.repair()

    async def cut(self, node: SimNode) -> None:
        """Blocks the node's messages to one random peer, or to all clients."""
        others = [each for each in (CLIENT, *self._simulation.nodes) if each != node.raft_id]
        self._simulation.network.cut(node.raft_id, self._simulation.chance.choice(others))

    async def isolate(self, node: SimNode) -> None:
        self._simulation.network.isolate(node.raft_id, list(self._simulation.nodes))

    async def crash_leader(self, node: SimNode) -> None:
        (self._simulation.leading() or node).crash()

    async def isolate_leader(self, node: SimNode) -> None:
        await self.isolate(self._simulation.leading() or node)

    async def hand_over(self, _: SimNode) -> None:
        leader = self._simulation.leading()
        if leader is not None:
            leader.do(leader.transfer_leadership)

    async def slow(self, node: SimNode) -> None:
        """Toggles the node's disk between slow and normal."""
        node.machine.sync_s = 0.3 if node.machine.sync_s < 0.3 else self._profile.sync_s

    async def fill(self, node: SimNode) -> None:
        """Fills the node's disk, leaving no space for new work or for anything but votes."""
        share = self._simulation.chance.choice((0.05, 0.01))
        node.disk.others_bytes = int(SIZE_BYTES * (1 - share))

    async def empty(self, node: SimNode) -> None:
        node.disk.others_bytes = 0

    async def clock(self, node: SimNode) -> None:
        node.machine.ahead_s = self._simulation.chance.choice((0.0, -0.3, 0.3, -4.0, 4.0, 60.0))
