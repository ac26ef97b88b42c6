"""Kills nodes of a loaded cluster at random moments and starts them again."""

import asyncio
import random
import signal
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from tests.campaign.acknowledgements import AcknowledgementLog
from tests.campaign.clients import THINK_S, THINK_WHILE_STARTING_S, Load

from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import kill_node, start_node, wait_ready

READY_TIMEOUT_S: Final = 60.0
# Maximum random delay before a kill, so that it can hit any phase of a write.
SCATTER_S: Final = 0.2
# Maximum downtime. It covers restarts both faster and slower than an election.
AWAY_S: Final = 1.5
# One in this many restarted nodes is killed again during recovery.
KILL_RECOVERING_ONE_IN: Final = 5
RECOVERING_S: Final = 0.6


@dataclass(slots=True)
class Kills:
    """Statistics of the nemesis' kills.

    Attributes:
        count: Kills by victim: leader, follower, recovering, all.
        acknowledged_between: Acknowledgements between consecutive kills.
        recovery_s: Time from each kill to the next acknowledgement.
        calls_repeated: Membership changes that took more than one call.
    """

    count: Counter[str] = field(default_factory=Counter)
    acknowledged_between: list[int] = field(default_factory=list)
    recovery_s: list[float] = field(default_factory=list)
    calls_repeated: int = 0


@dataclass(slots=True)
class Nemesis:
    """Kills nodes with SIGKILL, one at a time and finally all at once.

    Attributes:
        layout: A running cluster.
        witness: Counts acknowledgements.
        generator: Chooses victims and timing.
        between: Minimum number of acknowledgements between two kills.
        kills: The kills so far.
    """

    layout: ClusterLayout
    witness: AcknowledgementLog
    generator: random.Random
    between: int
    kills: Kills = field(default_factory=Kills)

    async def run(self, kills: int, load: Load) -> None:
        """Kills `kills` nodes one at a time, then all at once.

        Every second victim is the leader. Each must restart and find a leader before the next kill,
        and the load is reduced until then.

        Raises:
            NotReadyError: The cluster did not recover.
        """
        everybody = [node.raft_id for node in self.layout.nodes]
        for number in range(kills):
            await self._cue()
            leader = await asyncio.to_thread(wait_ready, self.layout, READY_TIMEOUT_S)
            victim = leader
            if number % 2:
                victim = self.generator.choice([each for each in everybody if each != leader])
            self.kills.count["leader" if victim == leader else "follower"] += 1
            await self._kill([victim], load)
        await self._cue()
        self.kills.count["all"] += 1
        await self._kill(everybody, load)
        await self.witness.more(self.between)

    async def _cue(self) -> None:
        before = self.witness.count
        await self.witness.more(self.between)
        await asyncio.sleep(self.generator.random() * SCATTER_S)
        self.kills.acknowledged_between.append(self.witness.count - before)

    async def _kill(self, victims: list[int], load: Load) -> None:
        for victim in victims:
            await asyncio.to_thread(kill_node, self.layout, victim, signal.SIGKILL)
        recovered = asyncio.create_task(recovery(self.witness, self.kills))
        await asyncio.sleep(self.generator.random() * AWAY_S)
        load.think_s = THINK_WHILE_STARTING_S
        for victim in victims:
            await asyncio.to_thread(start_node, self.layout, victim)
        if not self.generator.randrange(KILL_RECOVERING_ONE_IN):
            await asyncio.sleep(self.generator.random() * RECOVERING_S)
            self.kills.count["recovering"] += 1
            await asyncio.to_thread(kill_node, self.layout, victims[0], signal.SIGKILL)
            await asyncio.to_thread(start_node, self.layout, victims[0])
        await asyncio.to_thread(wait_ready, self.layout, READY_TIMEOUT_S)
        await recovered
        load.think_s = THINK_S


async def recovery(witness: AcknowledgementLog, kills: Kills) -> None:
    """Records the time from the latest kill to the next acknowledgement."""
    killed_s = time.monotonic()
    await witness.more(1)
    kills.recovery_s.append(round(time.monotonic() - killed_s, 2))
