"""A running node rotates its keys, and the old ones stop working."""

import asyncio
import shutil
from pathlib import Path

import pytest
from tests.cli.admin.join_commands import pay, run
from tests.cluster.nodes import Nodes, identity_of, until
from typer.testing import CliRunner

from tallystick_admin import pki
from tallystick_admin.commands import rekey as rekeying
from tallystick_admin.node_recovery import request_over_tls
from tallystick_cli import app
from tallystick_cli.support.options import Options
from tallystick_node.admin.join import JOINING_FILE
from tallystick_node.admin.key_rotation import NEXT_DIRECTORY
from tallystick_node.admin.previous_keys import FORMER_FILE
from tallystick_node.config import NodeConfig
from tallystick_node.errors import RecoveryRefusedError

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def test_leader_rotates_keys_while_another_node_is_down(changeable: Nodes) -> None:
    nodes = changeable
    leader = nodes.leader()
    away, other = (each for each in nodes.raft_ids if each != leader)
    pay(nodes)
    nodes.kill(away)
    directory = nodes.directory(leader)
    stolen = identity_of(directory)
    run("rekey", directory)
    assert not (directory / NEXT_DIRECTORY).exists()
    assert identity_of(directory).member != stolen.member
    nodes.start(away)  # it has never seen these keys, and may need another leader to learn them
    pay(nodes, "LATER")
    nodes.settled()
    until(lambda: not (directory / FORMER_FILE).exists(), "its former keys are removed")

    peers = NodeConfig.load(directory).membership(stolen.genesis).others(leader)
    with pytest.raises(RecoveryRefusedError, match="does not belong to a known node"):
        asyncio.run(request_over_tls(stolen, peers, other, b""))


def test_node_rekeyed_while_down_switches_keys_at_startup(changeable: Nodes) -> None:
    nodes = changeable
    leader = nodes.leader()
    lost = next(each for each in nodes.raft_ids if each != leader)
    nodes.kill(lost)
    run("rekey", nodes.directory(lost))
    pay(nodes)
    former = identity_of(nodes.directory(lost)).member
    nodes.start(lost)
    # The node checks once a second, and may have caught up earlier.
    until(lambda: not (nodes.directory(lost) / NEXT_DIRECTORY).exists(), "it takes its new keys")
    nodes.settled()
    assert identity_of(nodes.directory(lost)).member != former


def test_peer_using_old_keys_is_disconnected(changeable: Nodes) -> None:
    """A node without its new keys behaves like one run from a stolen directory."""
    nodes = changeable
    leader = nodes.leader()
    robbed = next(each for each in nodes.raft_ids if each != leader)
    waiting = nodes.directory(robbed) / NEXT_DIRECTORY
    file = rekeying._stage_new_keys(nodes.directory(robbed))
    aside = waiting.rename(nodes.layout.directory / "aside")
    operator = Options(profile=nodes.layout.directory)
    approval = rekeying.sign(operator, aside / JOINING_FILE, file.fingerprint, rekey=robbed)
    assert not approval.is_delivered

    def refusing() -> set[int]:
        return {each["peer"] for each in nodes.events(robbed, "peer refuses this node")}

    until(lambda: refusing() == set(nodes.raft_ids) - {robbed}, "both others refuse it")
    had = nodes.must_say(robbed).last_index
    pay(nodes)
    assert nodes.must_say(robbed).last_index == had < nodes.must_say(leader).last_index

    aside.rename(waiting)
    until(lambda: not waiting.exists(), "it takes its new keys")
    nodes.settled()


def test_new_node_joins_after_all_nodes_rotated_keys(changeable: Nodes) -> None:
    """Its log starts with the genesis keys, which no node has any more."""
    nodes = changeable
    for raft_id in nodes.raft_ids:
        run("rekey", nodes.directory(raft_id))
    done = CliRunner().invoke(app, ["cluster", "add", "--dir", str(nodes.layout.directory)])
    assert "Node 4 has joined" in done.stdout, (done.output, done.exception)


def test_a_running_node_gets_its_certificate_without_the_file(
    changeable: Nodes, tmp_path: Path
) -> None:
    directory, home = changeable.directory(2), changeable.layout.directory
    run("renew", directory, "--authority", home / "authority", "--host", "balancer.example.org")
    former, file = identity_of(directory).member, rekeying._stage_new_keys(directory)
    sent = shutil.copy(directory / NEXT_DIRECTORY / JOINING_FILE, tmp_path)
    assert run("admit", sent, file.fingerprint, "--rekey", 2, "-p", home)["delivered"]
    until(lambda: not (directory / NEXT_DIRECTORY).exists(), "it takes its new keys")
    changeable.settled()
    assert identity_of(directory).member != former
    assert "balancer.example.org" in pki.certificate_hosts(identity_of(directory).certificate_pem)
