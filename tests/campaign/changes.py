"""Kills nodes during membership changes: a node joins, then the oldest one leaves.

Each change gets one kill, at a random moment after the membership table has changed a given number
of times. That number varies, so the kills hit every phase: the proposal, the new node's catch-up,
its first vote, and the old node's last vote. The victim rotates too: the leader, the joining or
leaving node, another node, and all nodes.

A failed change is retried with the same call, which must complete it. Then payments pause, and all
nodes must report the same digest and have every payment that the SDK has a receipt for.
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

from tests.campaign.acknowledgements import AcknowledgementLog
from tests.campaign.clients import SdkClient, under_load
from tests.campaign.nemesis import AWAY_S, READY_TIMEOUT_S, Kills, recovery
from tests.campaign.run import Findings, judge, settle
from tests.cluster.random_transfers import setup_traffic

from tallystick.errors import TallystickError
from tallystick_admin.errors import ClusterError
from tallystick_admin.node_status import all_statuses
from tallystick_cluster.errors import NodeStateError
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
from tallystick_node.errors import NodeError

_log = logging.getLogger(__name__)

# Payments before and after each change.
BETWEEN: Final = 50
WORKERS: Final = 8
VICTIMS: Final = ("leader", "changing", "other", "all")
# Membership table changes per join (invited, learner, voter) and per removal.
JOINING: Final = 3
LEAVING: Final = 2
SCATTER_S: Final = 0.3
POLL_S: Final = 0.1
# The first call after the restart must complete the change, unless an election is running.
CALLS: Final = 5


def run_changes(directory: Path, *, kills: int, seed: int = 1) -> Findings:
    """Creates a cluster in `directory`, and kills nodes during `kills` membership changes.

    Args:
        directory: Must be empty or not exist.
        kills: Number of kills, one per change.
        seed: Seed for all random choices.

    Raises:
        ClusterError: The cluster did not start or did not recover.
        ExceptionGroup: A change could not be completed, or the SDK gave up.
        StartRefusedError: A node's directory is damaged at the end.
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
    """Runs the changes and kills. Returns the kills and the number of receipts looked up."""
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
    """One membership change, and the kill during it.

    Attributes:
        layout: The cluster before the change.
        witness: Counts acknowledgements.
        generator: Chooses victims and timing.
        found: The kills so far.
        leaving: True if the oldest node leaves, False if a new one joins.
        back: Set once the killed nodes are running again.
    """

    layout: ClusterLayout
    witness: AcknowledgementLog
    generator: random.Random
    found: Kills
    leaving: bool
    back: asyncio.Event = field(default_factory=asyncio.Event)

    async def run(self, steps: int, victim: str) -> None:
        """Runs the change, and kills `victim` after `steps` updates of the membership table.

        Raises:
            ClusterError, NodeError, TallystickError, OSError: The change could not be completed.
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
        """Retries the same call until the change completes."""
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
        """Kills some of the running nodes and restarts them."""
        now = _with_former(self.layout)
        running = [each.raft_id for each in now.nodes if process_of(now, each.raft_id)]
        victims = await asyncio.to_thread(self._choose, victim, running)
        self.found.count[victim] += 1
        _log.info("killed: %s, nodes %s of %s", victim, victims, running)
        for raft_id in victims:
            with suppress(NodeStateError):  # a leaving node may have just exited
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
        """Returns the nodes to kill, or any other node if none currently matches."""
        if victim == "all":
            return running
        statuses = [ask_status(self.layout, node.client) for node in self.layout.nodes]
        leaders = [each.raft_id for each in statuses if each is not None and each.role == "leader"]
        changing = [self.layout.nodes[0].raft_id if self.leaving else running[-1]]
        wanted = {"leader": leaders, "changing": changing}.get(victim, [])
        rest = [each for each in running if each not in leaders]
        return [self.generator.choice([each for each in wanted if each in running] or rest)]

    def _table(self) -> bytes:
        """Returns the ledger's membership table, or nothing if no node responds."""
        statuses = all_statuses(self.layout.ca_pem, self.layout.endpoints)
        return bytes(statuses[0].nodes) if statuses else b""


def _still_running(layout: ClusterLayout) -> list[str]:
    """Returns a message for each removed node that did not exit by itself."""
    former = {each.raft_id for each in _with_former(layout).nodes}
    former -= {each.raft_id for each in layout.nodes}
    deadline_s = time.monotonic() + READY_TIMEOUT_S
    while running := [each for each in former if process_of(layout, each)]:
        if time.monotonic() > deadline_s:
            return [f"node {each} has left, and still runs" for each in running]
        time.sleep(POLL_S)
    return []


def _with_former(layout: ClusterLayout) -> ClusterLayout:
    """Returns the cluster with all current and former nodes, without their addresses."""
    found = sorted(int(each.name.removeprefix("node-")) for each in layout.directory.glob("node-*"))
    return replace(layout, nodes=tuple(NodeAddress(each, "", "", "") for each in found))
