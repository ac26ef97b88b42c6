"""A node that lost its disk rejoins under its own id, and no acknowledged payment is lost."""

import asyncio
import json
import shutil
import time
from pathlib import Path

import pytest
from tests.campaign.acknowledgements import AcknowledgementLog
from tests.cluster.nodes import Nodes, until
from tests.cluster.random_transfers import setup_traffic
from typer.testing import CliRunner, Result

from tallystick_cli import app
from tallystick_cluster.layout import CLUSTER_FILE, ClusterLayout
from tallystick_cluster.manage import kill_node, stop_nodes, wait_ready
from tallystick_node.admin.key_backup import back_up_keys, key_backup_path
from tallystick_node.consensus.stale_replica import may_vote_again
from tallystick_node.fatal_errors import ExitCode
from tallystick_node.peers.identity import IDENTITY_DIRECTORY

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def _run(*arguments: object) -> Result:
    return CliRunner().invoke(app, ["node", *map(str, arguments)])


def _lose(nodes: Nodes, raft_id: int) -> Path:
    """Kills a node and moves its directory away, leaving only the key backup."""
    directory = nodes.directory(raft_id)
    if not key_backup_path(directory).exists():
        back_up_keys(directory)
    nodes.kill(raft_id)
    directory.rename(directory.with_name(f"lost-{raft_id}-{time.time_ns()}"))
    return directory


def _find_again(nodes: Nodes, raft_id: int) -> None:
    """Starts a node in the lost directory, and checks that it is rejected and exits."""
    directory = nodes.directory(raft_id)
    (found,) = directory.parent.glob(f"lost-{raft_id}-*")
    newer = directory.rename(directory.with_name("newer"))
    found.rename(directory)
    nodes.start(raft_id)
    assert nodes.exit_code(raft_id) == ExitCode.REFUSED
    assert "is known here with a different incarnation" in nodes.log(raft_id)
    directory.rename(found)
    newer.rename(directory)


def test_node_recovers_from_disk_loss_under_load(nodes: Nodes) -> None:
    """One command brings the node back while payments go on."""
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    leader = nodes.leader()
    lost = next(each for each in nodes.raft_ids if each != leader)
    asyncio.run(nodes.acknowledge(traffic, witness, 2_000))

    async def replace_disk() -> None:
        directory = await asyncio.to_thread(_lose, nodes, lost)
        await witness.more(500)
        done = await asyncio.to_thread(_run, "recover", directory, "--json")
        assert done.exit_code == 0, done.output
        answer = json.loads(done.stdout)
        assert answer["nodes"] == len(nodes.raft_ids)
        assert answer["entries"] > 0
        await witness.more(500)

    asyncio.run(nodes.acknowledge(traffic, witness, 10, seed=2, also=replace_disk()))
    stop_nodes(nodes.layout, [lost])
    _find_again(nodes, lost)
    nodes.start(lost)  # as a child of this test, like the others
    nodes.ready()
    # The node votes again: without the leader, the remaining node needs it.
    nodes.kill(nodes.leader())
    two = [each for each in nodes.raft_ids if nodes.is_running(each)]
    nodes.leader(*two)
    nodes.start(*set(nodes.raft_ids) - set(two))
    assert nodes.faults(witness) == []


def test_remote_node_recovery_uses_an_operator_signed_file(nodes: Nodes) -> None:
    """A second disk is then lost before the first node is back, which makes a majority."""
    (nodes.layout.directory / CLUSTER_FILE).unlink()
    first, second = 2, 3
    directory = _lose(nodes, first)
    begun = _run("recover", directory)
    assert begun.exit_code == 0, begun.output
    assert "An operator has to sign" in begun.stdout
    assert (directory / IDENTITY_DIRECTORY).stat().st_mode & 0o77 == 0
    file = directory / "recovery.txt"
    operator = nodes.layout.directory / "keys" / "operator.key"
    assert "Signed: node 2 of ledger" in _run("approve", file, "--key", operator).stdout
    ready = _run("recover", directory)
    assert "Node 2 may start" in ready.stdout, ready.output
    assert "may still have its log" in str(_run("recover", directory).exception)
    nodes.start(first)
    until(lambda: may_vote_again(directory), "the node votes again")

    _lose(nodes, first)
    _lose(nodes, second)
    for raft_id in (first, second):
        refused = _run("recover", nodes.directory(raft_id), "--key", operator)
        assert "did not respond" in str(refused.exception)
        assert "tallystick restore" in str(refused.exception)


def test_nodes_recover_from_disk_loss_after_membership_changes(changeable: Nodes) -> None:
    """Covers a node that joined later, and an original node whose log starts with other members."""
    directory = changeable.layout.directory
    for command in (("add",), ("remove", "--node", "1")):
        done = CliRunner().invoke(app, ["cluster", *command, "--dir", str(directory)])
        assert done.exit_code == 0, done.output
    layout = ClusterLayout.open(directory)
    for lost in (4, 2):
        wait_ready(layout)
        kill_node(layout, lost)
        if lost == 2:  # `add` has backed up the keys of node 4
            back_up_keys(layout.node_directory(lost))
        shutil.rmtree(layout.node_directory(lost))
        done = _run("recover", layout.node_directory(lost), "--json")
        assert done.exit_code == 0, (done.output, done.exception)
        assert json.loads(done.stdout)["nodes"] == 3
