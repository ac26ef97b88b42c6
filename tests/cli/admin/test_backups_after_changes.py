"""Backups and saved keys still work after membership changes and a CA rotation."""

import json
import shutil
import socket
from dataclasses import replace
from pathlib import Path

import pytest
from tests.cli.admin.restore_commands import decide_for, home, lose, refused, run
from tests.cluster.nodes import Nodes, until

from tallystick import Client
from tallystick.profile import write_profile
from tallystick.reading.membership import MembershipTracker
from tallystick.transport.nodes import Node, NotConnected
from tallystick_admin import pki
from tallystick_admin.backup.archive.files import Backup
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import kill_node
from tallystick_ledger.governance.members_file import file_name
from tallystick_node.admin.join import complete_join
from tallystick_node.admin.key_backup import key_backup_path
from tallystick_node.peers.identity import NodeIdentity

__all__ = ["home"]  # fixtures

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def test_a_backup_is_made_and_restored_after_all_founders_left(home: Path, tmp_path: Path) -> None:
    paused, new, offline = (tmp_path / name for name in ("paused", "new", "offline"))
    run("backup", paused, "-k", "auditor")
    for raft_id in (1, 2, 3):
        run("cluster", "replace", "--node", raft_id)
    run("principal", "new", "alice")
    for each in (paused, new):
        run("backup", each, "-k", "auditor")
    (paused / Backup(paused).contents.parts[0].name).write_bytes(b"")
    assert "The backup is damaged" in refused("backup", paused, "-k", "auditor")
    run("backup", paused, "-k", "auditor", "--repair")
    assert "valid for 3 nodes: 4, 5, 6" in run("restore", paused, "--keep", home / "keep")
    assert "not a member" in refused("restore", new, "--keep", home / "keep" / "node-1")
    run("cluster", "down")
    run("backup", offline, "--from", home / "node-6")
    assert Backup(offline).contents.members == Backup(new).contents.members
    run("restore", offline, "--decide", "--yes", "-k", "operator", *lose(home, 4, 5, 6))
    run("cluster", "up")
    run("principal", "new", "bob")


def test_restore_drops_nodes_that_joined_after_the_backup(home: Path, tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    decide = decide_for(backup)
    run("cluster", "add")
    lost = lose(home, 1)
    assert "Cannot restore a running ledger" in refused(*decide)
    lost += lose(home, 2)
    run(*decide)  # two of four nodes are no majority, though two of the three founders would be
    run("restore", backup, *lost, *lose(home, 3))
    assert ClusterLayout.open(home).endpoints[3:] == []
    run("cluster", "up")
    assert json.loads(run("cluster", "add", "--json"))["nodes"] == [1, 2, 3, 4]

    invitation, fifth = tmp_path / "invitation.json", tmp_path / "volume"
    (fifth / "lost+found").mkdir(parents=True)
    run("node", "invite", invitation)
    joined = json.loads(run("node", "join", invitation, fifth, "--host", "127.0.0.1", "--json"))
    run("node", "admit", joined["file"], joined["fingerprint"])
    complete_join(fifth)
    assert NodeIdentity.load(fifth, 5).restore_epoch == NodeIdentity.load(lost[0], 1).restore_epoch


def use_endpoint(home: Path, endpoint: str) -> None:
    (home / "tallystick.toml").unlink()
    write_profile(home / "tallystick.toml", endpoints=(endpoint,), key="keys/operator.key")


def forget_members(home: Path) -> None:
    (home / file_name(ClusterLayout.open(home).ledger_id)).unlink(missing_ok=True)


def await_peers(nodes: Nodes, count: int) -> None:
    until(lambda: sum(x.connected for x in nodes.must_say(3).peers) == count, "node 3 is connected")


def add_voter(nodes: Nodes) -> None:
    """Adds node 4, and waits until the profile and node 3 know it."""

    def voters() -> frozenset[int]:
        with Client.from_profile(nodes.layout.directory) as client:
            client.proofs.members()
            return client.node_history.newest.voters

    run("cluster", "add")
    until(lambda: 4 in voters(), "the client knows of the new voter")
    await_peers(nodes, 3)


def test_a_restore_counts_the_voters_behind_a_single_endpoint(
    changeable: Nodes, home: Path, tmp_path: Path
) -> None:
    decide = decide_for(tmp_path / "backup")
    use_endpoint(home, changeable.address(3))
    await_peers(changeable, 2)
    assert "Cannot restore a running ledger: it still has 3 nodes" in refused(*decide)
    lose(home, 1)
    assert "Cannot restore a running ledger: it still has 2 nodes" in refused(*decide)
    assert not Backup(tmp_path / "backup").restorations
    lose(home, 2)
    assert "Restore approved" in run(*decide)


def test_a_restore_counts_a_new_voter_whose_address_is_unknown(
    changeable: Nodes, home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client uses a voter's address only after it has met the voter there."""
    meet = MembershipTracker._fetch_from_member

    async def meet_founders(self, raft_id, address, **options):
        return None if raft_id == 4 else await meet(self, raft_id, address, **options)

    monkeypatch.setattr(MembershipTracker, "_fetch_from_member", meet_founders)
    decide = decide_for(tmp_path / "backup")
    add_voter(changeable)
    lose(home, 1)
    assert "Cannot restore a running ledger: it still has 3 nodes" in refused(*decide)


def test_a_restore_asks_the_profiles_endpoint_if_saved_addresses_fail(
    changeable: Nodes, home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As for a profile that has moved to a network from which only a load balancer is reachable."""
    connect, balancer = Node.connect, changeable.address(3).replace("127.0.0.1", "localhost")

    async def connect_to_balancer(self, *args, **options):
        if self.address != balancer:
            raise NotConnected(f"no route to {self.address}")
        await connect(self, *args, **options)

    decide = decide_for(tmp_path / "backup")
    add_voter(changeable)
    use_endpoint(home, balancer)
    monkeypatch.setattr(Node, "connect", connect_to_balancer)
    assert "Cannot restore a running ledger: it still has 4 nodes" in refused(*decide)


def test_a_restore_asks_the_voters_that_the_profile_does_not_list(
    changeable: Nodes, home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No node reports a connected peer, so each must be asked."""
    decide, status = decide_for(tmp_path / "backup"), Client.status
    add_voter(changeable)
    use_endpoint(home, changeable.address(3))
    forget_members(home)
    monkeypatch.setattr(Client, "status", lambda *x, **k: replace(status(*x, **k), peers=()))
    assert "Cannot restore a running ledger" in refused(*decide)


def test_a_restore_finds_a_ledger_whose_ca_was_rotated(home: Path, tmp_path: Path) -> None:
    decide, old_ca = decide_for(tmp_path / "backup"), (home / "ca.pem").read_bytes()
    run("authority", "add", tmp_path / "new")
    run("authority", "renew", tmp_path / "new")
    run("authority", "end", home / "authority" / pki.CA_CERTIFICATE_FILE)
    (home / "ca.pem").write_bytes(old_ca)
    forget_members(home)
    assert "Cannot restore a running ledger" in refused(*decide)


def test_a_restore_uses_the_current_majority_if_lost_machines_are_silent(
    changeable: Nodes, home: Path, tmp_path: Path
) -> None:
    decide = decide_for(tmp_path / "backup")
    add_voter(changeable)
    lose(home, 1, 2)
    forget_members(home)
    first, second = (("127.0.0.1", int(changeable.address(x).split(":")[1])) for x in (1, 2))
    with socket.create_server(first), socket.create_server(second):  # these never respond
        assert "Restore approved" in run(*decide)


def test_saved_keys_are_usable_after_a_ca_rotation(home: Path, tmp_path: Path) -> None:
    backup, stick, new = tmp_path / "backup", tmp_path / "stick", tmp_path / "new"
    shutil.copytree(home / "keep", stick)
    run("authority", "add", new)
    run("authority", "renew", new)
    run("authority", "end", home / "authority" / pki.CA_CERTIFICATE_FILE)

    def is_refreshed() -> bool:
        run("backup", backup, "-k", "auditor")
        bundles = {each.read_bytes() for each in home.glob("keep/*/identity/ca.pem")}
        return bundles == {pki.read_ca(new).certificate_pem}

    until(is_refreshed, "the nodes have updated their key backups")
    run("backup", backup, "-k", "auditor")
    run("restore", backup, "--keep", home / "keep")
    assert "predates a change" in refused("restore", backup, "--keep", stick)

    kill_node(ClusterLayout.open(home), 2)
    (second,) = lose(home, 2)
    recover = ("node", "recover", second, "--keep", stick / "node-2")
    assert "tallystick node renew" in refused(*recover)
    run("node", "renew", second, "--authority", new)
    run(*recover)

    lost = lose(home, 1, 2, 3)
    shutil.rmtree(key_backup_path(second).parent)
    stick.rename(home / "keep")
    made = run("restore", backup, "--decide", "--yes", "-k", "operator", *lost, "--json")
    assert len(json.loads(made)["warnings"]) == len(lost)
    run("node", "renew", *lost, "--authority", new, "--backup", backup)
    run("cluster", "up")
    run("principal", "new", "alice")


def test_a_repair_asks_a_majority_about_restores(home: Path, tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    run("backup", backup, "-k", "auditor")
    (backup / "genesis.bin").unlink()
    lose(home, 2, 3)
    assert "but 2 must" in refused("backup", backup, "--repair", "-k", "auditor")
    assert not (backup / "genesis.bin").exists()
