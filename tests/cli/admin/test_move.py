"""`tallystick node move` changes a node's address in one place, and everybody else follows."""

import re
import shutil
from itertools import permutations
from pathlib import Path

import pytest
from tests.campaign.operator_actions import CommandError, run
from tests.cli.admin.join_commands import pay
from tests.cluster.nodes import Nodes, is_connected, until, without_entry

from tallystick import SigningKey
from tallystick.profile import FILE_NAME, write_profile
from tallystick.texts.text_files import write_text
from tallystick_admin import pki
from tallystick_admin.commands.move import MOVE_FILE, _listen_address
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_cluster.commands.cluster import make_cluster
from tallystick_cluster.layout import CLUSTER_FILE, ClusterLayout, free_addresses
from tallystick_cluster.manage import kill_node, start_all, stop_nodes
from tallystick_node.admin.key_backup import back_up_keys
from tallystick_node.config import NodeConfig
from tallystick_node.peers.announced_addresses import AnnouncedAddresses
from tallystick_node.peers.identity import NodeIdentity


def new_host(name: str = "127.0.0.1") -> str:
    return ":".join([name, *(each.rpartition(":")[2] for each in free_addresses(2))])


@pytest.mark.parametrize(
    ("listen", "expected"),
    [("0.0.0.0:7401", "0.0.0.0:7402"), ("old:7401", "new:7402"), ("0.0.0.0:9000", "0.0.0.0:9000")],
)
def test_move_updates_the_listen_address_unless_its_port_is_mapped(
    listen: str, expected: str
) -> None:
    assert _listen_address(listen, "old:7401", "new:7402") == expected


@pytest.mark.extended
@pytest.mark.cluster
def test_remote_operator_approves_a_move(changeable: Nodes, tmp_path: Path) -> None:
    nodes, home, host = changeable, changeable.layout.directory, new_host("localhost")
    directory, aside = nodes.directory(2), tmp_path / CLUSTER_FILE
    settings = directory / "node.toml"
    settings.write_text(f"# rack 7\n{settings.read_text()}")
    run("node", "renew", directory, "--authority", home / "authority", "--host", "lb.example.org")
    keys = NodeIdentity.load(directory, 2).member
    write_profile(
        home / FILE_NAME, endpoints=tuple(nodes.layout.endpoints), key="keys/operator.key"
    )
    (home / CLUSTER_FILE).rename(aside)  # the node is now on a machine of its own
    try:
        asked = run("node", "move", directory, "--host", host)
        assert run("node", "move", directory, "--host", host) == asked
        admit = ("node", "admit", asked["file"], asked["fingerprint"], "-p", home)
        for wrong, why in (
            ([], "--move"),
            (["--rekey=2"], "with --move 2"),
            (["--move=3"], "node 2"),
        ):
            with pytest.raises(CommandError, match=why):
                run(*admit, *wrong)
        run(*admit, "--move=2")
        pay(nodes)
        assert is_connected(nodes, 1, 2), "the node takes part until it has moved"
        with pytest.raises(CommandError, match="approves another move"):
            run("node", "move", directory, "--host", new_host())
        moved = run("node", "move", directory, "--host", host)
    finally:
        aside.rename(home / CLUSTER_FILE)
    nodes.stop(2)
    until(lambda: not is_connected(nodes, 1, 2), "the disconnection")
    nodes.start(2)
    until(lambda: is_connected(nodes, 1, 2) and is_connected(nodes, 3, 2), "the new address")
    assert NodeConfig.load(directory).nodes[2].client == moved["client"]
    assert settings.read_text().startswith("# rack 7\n")
    assert not (directory / MOVE_FILE).exists()
    identity = NodeIdentity.load(directory, 2)
    assert identity.member == keys
    assert {"localhost", "lb.example.org"} <= {*pki.certificate_hosts(identity.certificate_pem)}


@pytest.mark.extended
@pytest.mark.cluster
def test_a_stopped_node_and_old_saved_keys_find_nodes_that_have_moved(changeable: Nodes) -> None:
    home, lost = changeable.layout.directory, changeable.directory(3)
    saved = shutil.copytree(back_up_keys(lost), home / "saved")
    changeable.stop(3)
    run("node", "move", changeable.directory(1), "--host", new_host())
    stop_nodes(changeable.layout, [2])  # so that node 3 may have to follow node 1
    run("cluster", "up", "--dir", home)
    until(lambda: is_connected(changeable, 3, 1), "node 3 has found node 1")

    run("node", "move", changeable.directory(2), "--host", new_host())
    kill_node(ClusterLayout.open(home), 3)
    shutil.rmtree(lost)
    assert run("node", "recover", lost, "--keep", saved)["nodes"] == 3


@pytest.mark.extended
@pytest.mark.cluster
def test_a_move_waits_for_all_operators(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node's own settings already have the address, which must not pass for a record."""
    monkeypatch.setattr("tallystick_admin.commands.move._RECORDED_WITHIN_S", 0.5)
    second = SigningKey(bytes(range(32)))
    write_text(key := tmp_path / "second.key", f"{bytes(range(32)).hex()}\n", mode=0o600)
    layout = make_cluster(
        tmp_path / "c", 1, GenesisParameters(operators=(second.public_key,), operator_quorum=2)
    )
    home, (node,), directory = layout.directory, layout.nodes, layout.node_directory(1)
    start_all(layout)
    try:
        (home / CLUSTER_FILE).unlink()
        move = ("node", "move", directory, "--host", f"{node.client}:{node.peer.split(':')[1]}")
        asked = run(*move)
        admit = ("node", "admit", asked["file"], asked["fingerprint"], "--move=1", "-p", home)
        assert run(*admit)["missing_signatures"] == 1
        with pytest.raises(CommandError, match="More operators may need to sign"):
            run(*move)
        assert run(*admit, "-k", key)["missing_signatures"] == 0
        assert run(*admit)["missing_signatures"] == 0, "a repeat proposes nothing"
        assert run(*move)["client"] == node.client
    finally:
        stop_nodes(layout)


@pytest.mark.extended
@pytest.mark.cluster
def test_all_addresses_change_after_a_node_was_replaced(changeable: Nodes) -> None:
    home = changeable.layout.directory
    run("cluster", "add", "--dir", home)
    run("cluster", "remove", "--node", 1, "--dir", home)
    layout = ClusterLayout.open(home)
    write_profile(home / FILE_NAME, endpoints=tuple(layout.endpoints), key="keys/operator.key")
    old = [address for node in layout.nodes for address in (node.client, node.peer)]
    new = dict(zip(old, free_addresses(len(old)), strict=True))
    stop_nodes(layout)
    for raft_id in (2, 3):
        without_entry(changeable, raft_id, 4)  # as on separate machines
    for path in (home / CLUSTER_FILE, home / FILE_NAME, *home.glob("node-*/node.toml")):
        path.write_text(re.sub(r"[\d.]+:\d+", lambda x: new.get(x[0], x[0]), path.read_text()))
    nodes = Nodes(ClusterLayout.open(home))
    newest = nodes.layout.nodes[-1]
    try:
        nodes.start(2, 3, env={"TALLYSTICK_RAFT__ELECTION_TICKS": "200"})
        nodes.start(4)
        pairs = [*permutations((2, 3, 4), 2)]
        until(lambda: all(is_connected(nodes, *pair) for pair in pairs), "all connections")
        while (leader := nodes.ready()) != 4:
            nodes.stop(leader)
            nodes.start(leader)
        assert nodes.must_say(2).leader.address == newest.client
        assert pay(nodes) == 2
        host = f"{newest.client}:{newest.peer.rpartition(':')[2]}"
        assert run("node", "move", nodes.directory(4), "--host", host)["peer"] == newest.peer
    finally:
        nodes.put_away()


def test_only_a_valid_announcement_of_an_unlisted_peer_is_used(tmp_path: Path) -> None:
    config = NodeConfig.load(make_cluster(tmp_path / "c", 3, GenesisParameters()).node_directory(1))
    announced = AnnouncedAddresses(config)
    for invalid in (b"", b"a:1", b"a b", b"a:99999 a:1", b"\xff:1 a:1", b"a" * 300 + b":1 a:1"):
        assert not announced.add(4, invalid)
    assert not announced.add(2, b"a:1 a:2")
    assert announced.add(4, announced.own)
    assert announced.config.nodes == config.nodes | {4: config.nodes[1]}
    announced.forget([2, 4])
    assert announced.config.nodes == config.nodes
