"""Runs a whole campaign, from an empty directory to its findings."""

import asyncio
import json
import random
import statistics
import time
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final

from tests.campaign.acknowledgements import AcknowledgementLog, compare
from tests.campaign.clients import RawClient, SdkClient, under_load
from tests.campaign.nemesis import Kills, Nemesis
from tests.cluster.random_transfers import setup_traffic

from tallystick_admin.errors import NotReadyError
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_cluster.manage import (
    node_states,
    start_all,
    stop_nodes,
)
from tallystick_demo.log_replay import replay_nodes

SETTLE_TIMEOUT_S: Final = 60.0
SETTLE_POLL_S: Final = 0.1
SHOWN: Final = 10


class ClientKind(StrEnum):
    """The kind of client."""

    RAW = "raw"
    SDK = "sdk"


WORKERS: Final = {ClientKind.RAW: 48, ClientKind.SDK: 32}


@dataclass(frozen=True, slots=True)
class Findings:
    """The findings of a campaign.

    Attributes:
        witness: The responses that clients received.
        kills: Statistics of the kills.
        executed: Envelopes in the log of the first node.
        looked_up: Receipts that were compared with GetEnvelope (SDK only).
        state_digest: The digest shared by all nodes, in hexadecimal.
        faults: A message for each fault. Empty on success.
    """

    witness: AcknowledgementLog
    kills: Kills
    executed: int
    looked_up: int
    state_digest: str
    faults: list[str]

    def as_json(self) -> str:
        """Returns the statistics for JSON output."""
        recovery_s = self.kills.recovery_s
        return json.dumps(
            {
                "acknowledged": self.witness.count,
                "told_again": self.witness.repeats,
                "looked_up": self.looked_up,
                "kills": dict(self.kills.count),
                "calls_repeated": self.kills.calls_repeated,
                "least_acknowledged_between_kills": min(self.kills.acknowledged_between),
                "recovery_s": {"median": statistics.median(recovery_s), "max": max(recovery_s)},
                "executed": self.executed,
                "state_digest": self.state_digest,
                "faults": self.faults[:SHOWN],
                "fault_count": len(self.faults),
            },
            indent=2,
        )


def run_campaign(
    directory: Path,
    *,
    kills: int,
    between: int = 500,
    seed: int = 1,
    nodes: int = 3,
    client: ClientKind = ClientKind.RAW,
) -> Findings:
    """Creates a cluster in `directory` and runs a campaign on it.

    Args:
        directory: Must be empty or not exist.
        kills: Number of single kills, after which all nodes are killed at once.
        between: Minimum number of acknowledgements between two kills.
        seed: Seed for all random choices.
        nodes: Cluster size.
        client: Kind of client.

    Raises:
        ClusterError: The cluster did not start or did not recover.
        StartRefusedError: A node's directory is damaged at the end.
    """
    layout = create_cluster(directory, node_count=nodes, now_ns=time.time_ns())
    witness = AcknowledgementLog()
    try:
        start_all(layout)
        kill_count, looked_up = asyncio.run(
            _load_and_kill(layout, witness, kills, between, seed, client)
        )
        told_digest = settle(layout)
    finally:
        stop_nodes(layout)
    return judge(layout, witness, kill_count, looked_up, told_digest)


def judge(
    layout: ClusterLayout,
    witness: AcknowledgementLog,
    kills: Kills,
    looked_up: int,
    told_digest: bytes,
) -> Findings:
    """Compares the stores of a stopped cluster with all responses that clients received.

    Raises:
        StartRefusedError: A node's directory is damaged.
    """
    holdings = replay_nodes(layout)
    faults = compare(holdings, witness, told_digest) + witness.contradictions
    faults += [f"{count} were refused: {code}" for code, count in witness.refused.items()]
    return Findings(witness, kills, len(holdings[0].executed), looked_up, told_digest.hex(), faults)


async def _load_and_kill(
    layout: ClusterLayout,
    witness: AcknowledgementLog,
    kills: int,
    between: int,
    seed: int,
    client: ClientKind,
) -> tuple[Kills, int]:
    """Kills nodes under load. Returns the kills and the number of receipts looked up."""
    traffic = await asyncio.to_thread(setup_traffic, layout)
    generator = random.Random(seed)
    nemesis = Nemesis(layout, witness, generator, between=between)
    sender = (
        RawClient(layout, witness)
        if client is ClientKind.RAW
        else SdkClient(layout, traffic, witness)
    )
    try:
        async with under_load(sender, traffic, witness, workers=WORKERS[client], seed=seed) as load:
            await nemesis.run(kills, load)
        if isinstance(sender, SdkClient):
            await sender.look_up()
    finally:
        await sender.close()
    return nemesis.kills, sender.looked_up if isinstance(sender, SdkClient) else 0


def settle(layout: ClusterLayout, timeout_s: float = SETTLE_TIMEOUT_S) -> bytes:
    """Waits until all nodes of an idle cluster converge, and returns their state digest.

    Raises:
        NotReadyError: They did not converge within `timeout_s` seconds.
    """
    deadline_s = time.monotonic() + timeout_s
    while True:
        states = node_states(layout, with_digest=True)
        statuses = [state.status for state in states if state.status is not None]
        if len(statuses) == len(layout.nodes):
            applied = {(each.applied_index, each.last_index) for each in statuses}
            digests = {each.state_digest for each in statuses}
            if len(applied) == len(digests) == 1:
                return bytes(digests.pop())
        if time.monotonic() > deadline_s:
            places = [(each.raft_id, each.applied_index, each.last_index) for each in statuses]
            raise NotReadyError(f"nodes do not agree: (id, applied, last) {places}")
        time.sleep(SETTLE_POLL_S)
