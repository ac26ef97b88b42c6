"""Nodes join and leave a running ledger without losing or duplicating an acknowledged payment."""

import asyncio
import signal
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.campaign.acknowledgements import AcknowledgementLog, compare
from tests.campaign.changes import run_changes
from tests.campaign.clients import SdkClient, under_load
from tests.campaign.run import settle
from tests.cluster.nodes import Nodes, until
from tests.cluster.random_transfers import setup_traffic
from typer.testing import CliRunner

from tallystick import Client, SigningKey
from tallystick_admin.agreed_membership import newest_status
from tallystick_admin.errors import ClusterError
from tallystick_cli import app
from tallystick_cluster import membership
from tallystick_cluster.errors import AdditionCancelledError
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import log_tail, stop_nodes, wait_ready
from tallystick_cluster.membership import add_node, remove_node
from tallystick_demo.log_replay import replay_nodes
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_node.fatal_errors import ExitCode

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.fixture
def nodes(changeable: Nodes) -> Nodes:
    return changeable


def test_a_node_joins_and_another_leaves_under_load(nodes: Nodes) -> None:
    witness = asyncio.run(_replace_one(nodes))
    assert nodes.exit_code(1) == ExitCode.REFUSED  # so systemd does not start it again
    layout = ClusterLayout.open(nodes.layout.directory)
    assert [node.raft_id for node in layout.nodes] == [2, 3, 4]
    digest = settle(layout)
    stop_nodes(layout)
    assert compare(replay_nodes(layout), witness, digest) + witness.contradictions == []
    assert not witness.refused
    assert "operators have removed node 1" in log_tail(nodes.layout, 1)


def test_returning_node_follows_a_leader_that_joined_in_its_absence(nodes: Nodes) -> None:
    """The node does not know its new leader, and can only learn of it from the others."""
    setup_traffic(nodes.layout)
    nodes.kill(3)
    assert "Node 4 has joined: 4 nodes vote" in _run("add", nodes)
    larger = ClusterLayout.open(nodes.layout.directory)
    while (leader := wait_ready(larger, nodes=3)) != 4:
        stop_nodes(larger, [leader])
        nodes.start(leader)
    nodes.start(3)
    settle(larger)
    assert "Node 2 has left: 3 nodes vote" in _run("remove", nodes, "--node", "2")


def test_interrupted_membership_change_completes_on_rerun(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Wherever the command is interrupted, running it again completes the change."""
    for step in ("_order", "_initialise", "start_node"):
        with monkeypatch.context() as broken:
            broken.setattr(membership, step, _fail)
            with pytest.raises(ClusterError, match="the machine went down"):
                add_node(ClusterLayout.open(nodes.layout.directory))
    assert "Node 4 has joined: 4 nodes vote" in _run("add", nodes)
    for _ in range(2):
        assert "Node 1 has left: 3 nodes vote" in _run("remove", nodes, "--node", "1")


def test_no_payment_is_lost_to_kills_during_membership_changes(
    tmp_path: Path, record_property: Callable[[str, object], None]
) -> None:
    """`python -m tests.campaign --changes --kills 20` kills twenty times."""
    findings = run_changes(tmp_path / "cluster", kills=2, seed=18)
    print(findings.as_json())
    record_property("changes", findings.as_json())
    assert findings.faults == []
    assert findings.looked_up >= findings.witness.count
    assert findings.kills.count.total() == 2


def _fail(*_: object) -> None:
    raise ClusterError("the machine went down")


def test_node_rejoins_with_meet_after_all_peers_were_replaced(nodes: Nodes) -> None:
    """The node finds no peers, reports what to do, and rejoins once that is done."""
    setup_traffic(nodes.layout)
    nodes.kill(3)
    layout = add_node(add_node(nodes.layout))
    for raft_id in (1, 2):
        layout = remove_node(layout, raft_id)
    nodes.start(3)
    (alarm,) = until(lambda: nodes.events(3, "alarm"), "it says that it is alone")
    assert (alarm["kind"], "`tallystick node meet`" in alarm["detail"]) == ("alone", True)
    nodes.stop(3)
    where = (str(nodes.directory(3)), "--profile", str(layout.directory))
    met = CliRunner().invoke(app, ["node", "meet", *where])
    assert "Node 3 will find the nodes 4, 5" in met.stdout, (met.output, met.exception)
    nodes.start(3)
    settle(layout)


def test_cancelled_join_removes_the_learner(nodes: Nodes) -> None:
    """The join is cancelled during catch-up, by Ctrl-C or by a proposal, and leaves no trace."""
    # copying the log takes half a minute
    with Client.from_profile(nodes.layout.directory) as client:
        for number in range(60):
            client.principals.register(SigningKey(bytes([number]) * 32))
    nodes.stop()
    nodes.start(env={"TALLYSTICK_WORK__NEWCOMER_BYTES_PER_S": "1024"})
    nodes.ready()
    directory = nodes.layout.directory

    def interrupt(copied: int, total: int) -> None:
        assert copied < total
        signal.raise_signal(signal.SIGINT)

    def remove(_copied: int, _total: int) -> None:
        remove_node(ClusterLayout.open(directory), 5)

    for raft_id, call_off in ((4, interrupt), (5, remove)):
        with pytest.raises(AdditionCancelledError, match=f"node {raft_id} was cancelled"):
            add_node(nodes.layout, call_off)
        assert not nodes.layout.node_directory(raft_id).exists()
        assert ClusterLayout.open(directory) == nodes.layout
    found = newest_status(nodes.layout.ca_pem, nodes.layout.endpoints)
    membership = Membership.from_rows(Genesis.decode(nodes.layout.genesis), found.nodes)
    assert (membership.voters, membership.learners) == ({1, 2, 3}, frozenset())


def _run(command: str, nodes: Nodes, *options: str) -> str:
    """Run `tallystick cluster`."""
    where = ("--dir", str(nodes.layout.directory))
    done = CliRunner().invoke(app, ["cluster", command, *options, *where])
    assert done.exit_code == 0, done.output
    return done.stdout


async def _replace_one(nodes: Nodes) -> AcknowledgementLog:
    """Node 4 joins, and then node 1 leaves, while payments go on."""
    traffic, witness = await asyncio.to_thread(setup_traffic, nodes.layout), AcknowledgementLog()
    client = SdkClient(nodes.layout, traffic, witness)
    try:
        async with under_load(client, traffic, witness, workers=8, seed=1):
            await witness.more(300)
            larger = await asyncio.to_thread(add_node, nodes.layout)
            await witness.more(300)
            await asyncio.to_thread(remove_node, larger, 1)
            await witness.more(300)
    finally:
        await client.close()
    return witness
