"""Kills nodes while the nodes of the ledger change: one joins, then the oldest one leaves.

Each change has one kill. It comes after the table of nodes has changed a given number of times
since the command began, which is another number each time, and at a random moment after that. So
it hits each step: the order, the new node that copies the log, its first vote, the old node's last
one. The victims take turns, too: the leader, the node that joins or leaves, another one, and all.

A change that has failed is repeated by the same call, which has to finish it. Then payments pause,
and all nodes have to report one digest, and to know every payment that the SDK has a receipt for.
"""

import asyncio
import logging
import random
import signal
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import Final

from tests.campaign.clients import SdkClient, under_load
from tests.campaign.nemesis import AWAY_S, READY_TIMEOUT_S, Kills, recovery
from tests.campaign.run import Findings, judge, settle

from tallystick.errors import TallystickError
from tallystick_cluster.errors import ClusterError, NodeStateError
from tallystick_cluster.layout import ClusterLayout, NodeAddress, create_cluster
from tallystick_cluster.manage import (
    ask_status,
    kill_node,
    process_of,
    start_all,
    start_node,
    stop_nodes,
    wait_answer,
)
from tallystick_cluster.membership import add_node, remove_node
from tallystick_cluster.node_status import all_statuses
from tallystick_cluster.traffic import setup_traffic
from tallystick_demo.acknowledgements import AcknowledgementLog
from tallystick_node.errors import NodeError

_log = logging.getLogger(__name__)

# Payments before and after each change.
BETWEEN: Final = 50
WORKERS: Final = 8
VICTIMS: Final = ("leader", "changing", "other", "all")
# The table of nodes changes so often while one joins (invited, learns, votes), and one leaves.
JOINING: Final = 3
LEAVING: Final = 2
SCATTER_S: Final = 0.3
POLL_S: Final = 0.1
# The call after the nodes are back has to finish the change, unless they still elect a leader.
CALLS: Final = 5


def run_changes(directory: Path, *, kills: int, seed: int = 1) -> Findings:
    """Makes a cluster in `directory`, and kills nodes during `kills` changes of its nodes.

    Args:
        directory: Empty or not there yet.
        kills: How many, each with a change of its own.
        seed: Decides all random choices.

    Raises:
        ClusterError: The cluster did not come up, or not back.
        ExceptionGroup: A change cannot be finished, or the SDK gave up.
        StartRefusedError: A node's directory is not whole at the end.
    """
    layout = create_cluster(directory, node_count=3, now_ns=time.time_ns())
    witness = AcknowledgementLog()
    try:
        start_all(layout)
        changes = asyncio.run(_change_and_kill(layout, witness, kills, seed))
        digest = settle(ClusterLayout.open(directory))
        witness.contradictions += _still_running(ClusterLayout.open(directory))
    finally:
        stop_nodes(_with_former(layout))
    return judge(ClusterLayout.open(directory), witness, *changes, digest)


async def _change_and_kill(
    layout: ClusterLayout, witness: AcknowledgementLog, kills: int, seed: int
) -> tuple[Kills, int]:
    """Changes the nodes, and kills some; returns the kills and how many receipts were looked up."""
    traffic = await asyncio.to_thread(setup_traffic, layout)
    client = SdkClient(layout, traffic, witness)
    generator = random.Random(seed)
    moments = [list(product(range(steps + 1), VICTIMS)) for steps in (JOINING, LEAVING)]
    for each in moments:
        generator.shuffle(each)
    found = Kills()
    try:
        for number in range(kills):
            of_kind = moments[number % 2]
            steps, victim = of_kind[number // 2 % len(of_kind)]
            now = ClusterLayout.open(layout.directory)
            change = _Change(now, witness, generator, found, leaving=bool(number % 2))
            before = witness.count
            async with under_load(client, traffic, witness, workers=WORKERS, seed=seed + number):
                await witness.more(BETWEEN)
                await change.run(steps, victim)
                await witness.more(BETWEEN)
            found.acknowledged_between.append(witness.count - before)
            if (there := len(ClusterLayout.open(layout.directory).nodes)) != 4 - number % 2:
                witness.contradictions.append(f"{there} nodes after change {number + 1}")
            await asyncio.to_thread(settle, ClusterLayout.open(layout.directory))
            await client.look_up()
    finally:
        await client.close()
    return found, client.looked_up


@dataclass(slots=True)
class _Change:
    """One change of the nodes, and the kill in it.

    Attributes:
        layout: The cluster before it.
        witness: Counts acknowledgements.
        generator: Chooses victims and moments.
        found: The kills so far.
        leaving: Whether the oldest node leaves; else a new one joins.
        back: Set once the nodes run again that were killed.
    """

    layout: ClusterLayout
    witness: AcknowledgementLog
    generator: random.Random
    found: Kills
    leaving: bool
    back: asyncio.Event = field(default_factory=asyncio.Event)

    async def run(self, steps: int, victim: str) -> None:
        """Changes the nodes, and kills `victim` after the table of nodes has changed `steps` times.

        Raises:
            ClusterError, NodeError, TallystickError, OSError: The change cannot be finished.
        """
        what = f"node {self.layout.nodes[0].raft_id} leaves" if self.leaving else "a node joins"
        _log.info("%s; a kill after %d changes of the table", what, steps)
        before = await asyncio.to_thread(self._table)
        async with asyncio.TaskGroup() as group:
            change = group.create_task(self._until_done())
            while steps and not change.done():
                await asyncio.sleep(POLL_S)
                if (table := await asyncio.to_thread(self._table)) not in {before, b""}:
                    before, steps = table, steps - 1
            await asyncio.sleep(self.generator.random() * SCATTER_S)
            await self._kill(victim)

    async def _until_done(self) -> None:
        """Repeats one call until the change is made."""
        leaver = self.layout.nodes[0].raft_id
        call = partial(remove_node, raft_id=leaver) if self.leaving else add_node
        for left in reversed(range(CALLS)):
            try:
                await asyncio.to_thread(call, ClusterLayout.open(self.layout.directory))
            except (ClusterError, NodeError, TallystickError, OSError) as error:
                if not left:
                    raise
                _log.info("once more: %s", error)
                self.found.calls_repeated += 1
                await self.back.wait()
            else:
                return

    async def _kill(self, victim: str) -> None:
        """Kills some of the nodes that run, and starts them again."""
        now = _with_former(self.layout)
        running = [each.raft_id for each in now.nodes if process_of(now, each.raft_id)]
        victims = await asyncio.to_thread(self._choose, victim, running)
        self.found.count[victim] += 1
        _log.info("killed: %s, nodes %s of %s", victim, victims, running)
        for raft_id in victims:
            with suppress(NodeStateError):  # one that leaves may just have ended
                await asyncio.to_thread(kill_node, now, raft_id, signal.SIGKILL)
        recovered = asyncio.create_task(recovery(self.witness, self.found))
        await asyncio.sleep(self.generator.random() * AWAY_S)
        for raft_id in victims:
            with suppress(NodeStateError):  # the change may have started it already
                await asyncio.to_thread(start_node, now, raft_id)
        staying = {each.raft_id for each in self.layout.nodes[self.leaving :]}
        for raft_id in staying.intersection(victims):
            await asyncio.to_thread(wait_answer, self.layout, raft_id, READY_TIMEOUT_S)
        self.back.set()
        await recovered

    def _choose(self, victim: str, running: list[int]) -> list[int]:
        """The nodes to kill; if there is no such node at this moment, any other."""
        if victim == "all":
            return running
        statuses = [ask_status(self.layout, node.client) for node in self.layout.nodes]
        leaders = [each.raft_id for each in statuses if each is not None and each.role == "leader"]
        changing = [self.layout.nodes[0].raft_id if self.leaving else running[-1]]
        wanted = {"leader": leaders, "changing": changing}.get(victim, [])
        rest = [each for each in running if each not in leaders]
        return [self.generator.choice([each for each in wanted if each in running] or rest)]

    def _table(self) -> bytes:
        """The ledger's table of nodes; nothing if no node answers."""
        statuses = all_statuses(self.layout.ca_pem, self.layout.endpoints)
        return bytes(statuses[0].nodes) if statuses else b""


def _still_running(layout: ClusterLayout) -> list[str]:
    """Nodes that have left and do not end by themselves, in sentences."""
    former = {each.raft_id for each in _with_former(layout).nodes}
    former -= {each.raft_id for each in layout.nodes}
    deadline_s = time.monotonic() + READY_TIMEOUT_S
    while running := [each for each in former if process_of(layout, each)]:
        if time.monotonic() > deadline_s:
            return [f"node {each} has left, and still runs" for each in running]
        time.sleep(POLL_S)
    return []


def _with_former(layout: ClusterLayout) -> ClusterLayout:
    """The cluster with all nodes that it has or had; it does not say where they are reached."""
    found = sorted(int(each.name.removeprefix("node-")) for each in layout.directory.glob("node-*"))
    return replace(layout, nodes=tuple(NodeAddress(each, "", "", "") for each in found))
