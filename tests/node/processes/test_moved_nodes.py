"""Nodes find a peer at the address in `node.toml` or in the ledger, whichever works."""

import asyncio

import pytest
from tests.campaign.run import settle
from tests.cluster.nodes import Nodes, is_connected, until, without_entry
from tests.node.store_tools import break_payload
from typer.testing import CliRunner

from tallystick_cli import app
from tallystick_cluster.layout import ClusterLayout, free_addresses
from tallystick_cluster.manage import stop_nodes
from tallystick_node.admin.repair import repair
from tallystick_node.config import NodeConfig
from tallystick_node.errors import DamagedLogError
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.storage import Store

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def run(*arguments: object) -> None:
    done = CliRunner().invoke(app, [str(each) for each in arguments])
    assert done.exit_code == 0, done.output


def grown(nodes: Nodes) -> Nodes:
    """Adds node 4, and returns the four nodes, all stopped."""
    run("cluster", "add", "--dir", nodes.layout.directory)
    layout = ClusterLayout.open(nodes.layout.directory)
    settle(layout)
    stop_nodes(layout)
    return Nodes(layout)


def set_entry(nodes: Nodes, raft_id: int, of: int, client: str, peer: str) -> None:
    without_entry(nodes, raft_id, of)
    with (nodes.directory(raft_id) / "node.toml").open("a") as file:
        file.write(f'\n[nodes.{of}]\nclient = "{client}"\npeer = "{peer}"\n')


def test_configured_peer_address_is_a_fallback_for_the_recorded_one(changeable: Nodes) -> None:
    nodes = grown(changeable)
    old, (client, peer) = nodes.layout.nodes[-1], free_addresses(2)
    try:
        set_entry(nodes, 1, 4, client, peer)
        nodes.start(1, 4)
        until(lambda: is_connected(nodes, 1, 4), "a connection to the ledger's address")
        assert nodes.events(1, "node.toml and the ledger have different addresses")
        nodes.stop(4)
        path = nodes.directory(4) / "node.toml"
        path.write_text(path.read_text().replace(old.peer, peer).replace(old.client, client))
        until(lambda: not is_connected(nodes, 1, 4), "the disconnection")
        nodes.start(4)
        until(lambda: is_connected(nodes, 1, 4), "a connection to the configured address")
        assert nodes.events(1, "the peer is not at its recorded address")
    finally:
        nodes.put_away()


def test_repair_asks_a_node_that_joined_later(changeable: Nodes) -> None:
    nodes = grown(changeable)
    without_entry(nodes, 1, 4)
    config, identity = NodeConfig.load(nodes.directory(1)), NodeIdentity.load(nodes.directory(1), 1)
    store = Store.open(nodes.directory(1) / "db", identity)
    break_payload(store, 2, b"something else")
    store.close()
    with pytest.raises(DamagedLogError) as caught:
        asyncio.run(repair(config, identity, lambda *_: None))
    assert f"node 4: unreachable ({nodes.layout.nodes[-1].peer})" in str(caught.value)
    try:
        nodes.start(4)
        until(lambda: nodes.status(4) is not None, "node 4")
        assert asyncio.run(repair(config, identity, lambda *_: None)).put_back == {2: 4}
    finally:
        nodes.put_away()
