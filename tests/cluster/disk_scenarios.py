"""Disk failure scenarios, shared by all kinds of failure.

A `Break` makes the disk of a running, idle node fail from its next write or sync.
test_write_failures.py and tests/faults supply different ones. Disks are broken while the cluster is
idle, so the expectation is exact: nothing submitted later may count as durable on a broken node.
"""

import asyncio
import contextlib
import random
import signal
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import grpc
from tests.campaign.acknowledgements import AcknowledgementLog
from tests.campaign.clients import RawClient, under_load
from tests.cluster.nodes import Nodes, until
from tests.cluster.random_transfers import RandomTransfers, setup_traffic

from tallystick_cluster.raw_submission import UNDECIDED
from tallystick_ledger.codes import Code
from tallystick_node.fatal_errors import ExitCode

WORKERS = 16
BEFORE = 500
AFTER = 500
MAJORITY = 2


@dataclass(frozen=True)
class Break:
    """One kind of disk failure.

    Attributes:
        apply: Makes the disk of a running node fail: (cluster, node).
        says: Strings that must all appear in the node's final log output.
        repair: Undoes any effects that outlive the process: (cluster, node).
    """

    apply: Callable[[Nodes, int], None]
    says: Sequence[str]
    repair: Callable[[Nodes, int], None] = lambda _nodes, _raft_id: None


def _prepared(nodes: Nodes) -> tuple[RandomTransfers, AcknowledgementLog]:
    """Brings the cluster to an idle state with acknowledged, fully replicated payments."""
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    asyncio.run(nodes.acknowledge(traffic, witness, BEFORE, workers=WORKERS))
    nodes.settled()
    return traffic, witness


def _ended_by_it(nodes: Nodes, raft_id: int, breaking: Break) -> None:
    assert nodes.exit_code(raft_id) == ExitCode.FATAL, nodes.log(raft_id)
    last_words = [line for line in nodes.log(raft_id).splitlines() if "node stops:" in line]
    assert len(last_words) == 1
    for word in breaking.says:
        assert word in last_words[0]


def _heal(
    nodes: Nodes, witness: AcknowledgementLog, broken: Sequence[int], breaking: Break
) -> None:
    """Restarts with healthy disks, and checks that all nodes have each acknowledged payment
    once.
    """
    for raft_id in broken:
        breaking.repair(nodes, raft_id)
        nodes.start(raft_id)
    nodes.ready()
    assert nodes.faults(witness) == []


def follower_fails(nodes: Nodes, breaking: Break) -> None:
    """Checks that the other nodes continue, and the follower never reports new entries."""
    traffic, witness = _prepared(nodes)
    leader = nodes.leader()
    broken = next(raft_id for raft_id in nodes.raft_ids if raft_id != leader)
    others = [raft_id for raft_id in nodes.raft_ids if raft_id != broken]
    had = nodes.match_index(leader, broken)
    assert had == nodes.must_say(leader).last_index
    breaking.apply(nodes, broken)
    before = witness.count
    asyncio.run(nodes.acknowledge(traffic, witness, AFTER, workers=WORKERS, seed=2))
    assert witness.count >= before + AFTER
    _ended_by_it(nodes, broken, breaking)
    leader = nodes.leader(*others)  # the leader may have changed
    assert nodes.must_say(leader).commit_index > had
    assert nodes.match_index(leader, broken) <= had
    _heal(nodes, witness, [broken], breaking)


def leader_fails(nodes: Nodes, breaking: Break) -> None:
    """Checks that the leader stops acknowledging, and the others decide its envelopes once."""
    traffic, witness = _prepared(nodes)
    broken = nodes.leader()
    others = [raft_id for raft_id in nodes.raft_ids if raft_id != broken]
    breaking.apply(nodes, broken)
    envelope = traffic.envelope(random.Random(7))
    assert not _is_acknowledged(nodes, broken, envelope)
    _ended_by_it(nodes, broken, breaking)
    nodes.leader(*others)
    asyncio.run(_decide(nodes, witness, envelope))
    asyncio.run(nodes.acknowledge(traffic, witness, AFTER, workers=WORKERS, seed=2))
    _heal(nodes, witness, [broken], breaking)


def all_fail(nodes: Nodes, breaking: Break) -> None:
    """Checks that nothing is acknowledged, and the same envelopes are decided after the repair."""
    traffic, witness = _prepared(nodes)
    for raft_id in nodes.raft_ids:
        breaking.apply(nodes, raft_id)
    before = witness.count

    async def load_through_it() -> None:
        client = RawClient(nodes.layout, witness)
        try:
            async with under_load(client, traffic, witness, workers=WORKERS, seed=3):
                await asyncio.to_thread(_a_majority_ended, nodes, breaking)
                assert witness.count == before
                for raft_id in nodes.raft_ids:
                    breaking.repair(nodes, raft_id)
                    nodes.start(raft_id)
                await asyncio.to_thread(nodes.ready)
                await witness.more(AFTER)
        finally:
            await client.close()

    asyncio.run(load_through_it())
    assert nodes.faults(witness) == []


def _a_majority_ended(nodes: Nodes, breaking: Break) -> None:
    """Waits for two of three nodes to exit, and kills the third if it is still running.

    A follower with nothing to write by then will never write. A leader notices its disk failure or
    its lost quorum slightly after the others exit, so this waits for both.
    """

    def ended() -> list[int]:
        gone = [raft_id for raft_id in nodes.raft_ids if not nodes.is_running(raft_id)]
        return gone if len(gone) >= MAJORITY else []

    def powerless(raft_id: int) -> bool:
        status = nodes.status(raft_id)
        return not nodes.is_running(raft_id) or (status is not None and status.role != "leader")

    gone = until(ended, "a majority ends")
    until(lambda: all(map(powerless, nodes.raft_ids)), "nobody leads")
    for raft_id in nodes.raft_ids:
        if raft_id not in gone:
            nodes.signal(raft_id, signal.SIGKILL)
            if nodes.exit_code(raft_id) == -signal.SIGKILL:
                continue
        _ended_by_it(nodes, raft_id, breaking)


def _is_acknowledged(nodes: Nodes, raft_id: int, envelope: bytes) -> bool:
    """Whether this specific node reports the envelope as committed."""
    with contextlib.suppress(grpc.RpcError):
        answer = nodes.submit(raft_id, envelope)
        code = Code(int.from_bytes(answer.outcomes[:2], "little"))
        assert code in (UNDECIDED | {Code.OK})
        return code is Code.OK
    return False


async def _decide(nodes: Nodes, witness: AcknowledgementLog, envelope: bytes) -> None:
    client = RawClient(nodes.layout, witness)
    try:
        assert await client.decide(envelope, 0)
    finally:
        await client.close()
