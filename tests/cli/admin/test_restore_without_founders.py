"""Three later providers restore a ledger after all founders have left, each in its own folder."""

import shutil
from contextlib import chdir
from pathlib import Path

import pytest
from tests.cluster.nodes import until
from typer.testing import CliRunner

from tallystick import Client, InvalidArgument, LedgerRestored, PrincipalType, Signer, SigningKey
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick.profile import write_profile
from tallystick_cli import app
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import stop_nodes
from tallystick_ledger.records import Quorum

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

PROVIDERS = (4, 5, 6)


def run(line, *, within="."):
    with chdir(within):
        done = CliRunner().invoke(app, line.split())
    assert done.exit_code == 0, (done.output, done.exception)
    return done.output


def refused(line, *, within="."):
    with chdir(within):
        done = CliRunner().invoke(app, line.split())
    assert done.exit_code != 0, done.output
    return str(done.exception)


def replace_founder():
    """Gives each provider an operator key and a key backup, and revokes the founder's key."""
    with Client.from_profile("cluster") as client:
        signers = []
        for raft_id in PROVIDERS:
            key, home = SigningKey(bytes([raft_id]) * 32), Path(f"provider-{raft_id}")
            signers.append(Signer(key, client.principals.register(key, PrincipalType.OPERATOR).id))
            shutil.copytree(f"cluster/keep/node-{raft_id}", home / f"keep/node-{raft_id}")
            write_key_file(home / "operator.key", KeyFile(key, signers[-1].principal))
        client.keys.revoke(client.signer.key.public_key, signer=signers[0])
        client.send(Quorum(2), signer=signers[0])


def lose_all_nodes():
    stop_nodes(ClusterLayout.open(Path("cluster")))
    for raft_id in PROVIDERS:
        shutil.rmtree(f"cluster/node-{raft_id}")


def create_node(raft_id):
    run(f"restore ../backup node-{raft_id}", within=f"provider-{raft_id}")
    Path(f"provider-{raft_id}/node-{raft_id}").rename(f"cluster/node-{raft_id}")


def pay(client):
    return client.payments.transfer("alice.usd", "bob.usd", 1).sequence


def payer():
    return Client.from_profile("payer", key=Path("payer/keys/alice.key"))


def open_accounts():
    """Also gives the payer a first-day profile of its own."""
    for line in (
        "key add auditor --scope audit",
        "principal new alice bob",
        "unit new USD --issuer alice",
        "account open alice bob --unit USD",
        "issue alice.usd 100 USD -k alice",
    ):
        run(f"{line} -p cluster")
    ignored = shutil.ignore_patterns("node-*", "keep", "cluster.json", "authority")
    shutil.copytree("cluster", "payer", ignore=ignored)


def assert_is_discarded(client, cursor):
    with pytest.raises(LedgerRestored) as raised:
        client.history.since("alice.usd", cursor)
    restore = client.history.restore_since(cursor.epoch)
    assert restore.last_sequence == raised.value.last_sequence < cursor.next_sequence - 1
    assert client.history.restore_since(restore.epoch) is None
    with pytest.raises(InvalidArgument, match="Invalid restore epoch"):
        client.history.restore_since(cursor)


def test_later_providers_restore_twice(changeable, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TALLYSTICK_CLUSTER", "cluster")
    if not (profile := Path("cluster/tallystick.toml")).exists():
        write_profile(
            profile, endpoints=tuple(changeable.layout.endpoints), key="keys/operator.key"
        )
    open_accounts()
    with payer() as client:
        first_day = pay(client)
        run(f"receipt alice.usd {first_day} -o first.receipt -p payer -k alice")
        for raft_id in (1, 2, 3):
            run(f"cluster replace --node {raft_id}")
            until(
                lambda x=raft_id: client.proofs.members() and x in client.node_history.newest.gone,
                "the payer follows",
            )
    replace_founder()
    run("backup backup -k auditor -p cluster")
    with payer() as client:
        lost = pay(client)
        cursor = client.history.cursor()
        run(f"receipt alice.usd {lost} -o lost.receipt -p payer -k alice")
        run("checkpoint log.note -p payer")

    shutil.copytree("backup", "early", ignore=shutil.ignore_patterns("members-*"))
    assert "lacks membership change" in run("restore early")

    lose_all_nodes()
    decide = "restore ../backup --decide --yes -k operator.key"
    assert "1 more operator and 1 more node (of 5, 6)" in run(decide, within="provider-4")
    assert "Restore approved" in run(decide, within="provider-5")
    for raft_id in PROVIDERS:
        create_node(raft_id)
    run("cluster up")
    with payer() as client:
        assert_is_discarded(client, cursor)
        pay(client)
    assert "restored this ledger" in refused("checkpoint log.note -p payer")
    run("members save members.json -p payer")
    Path("outsider").mkdir()
    verify = "verify ../{}.receipt --genesis ../genesis.bin --restored ../log.note.RESTORED"
    shutil.copy("payer/genesis.bin", "genesis.bin")
    run(verify.format("first").partition(" --restored")[0], within="outsider")
    assert "--members FILE" in refused(verify.format("first"), within="outsider")
    run(verify.format("first") + " --members ../members.json", within="outsider")
    assert "no longer in the ledger" in refused(verify.format("lost"), within="outsider")

    run("backup backup -k auditor -p cluster")
    lose_all_nodes()
    for raft_id in (5, 6):  # away from their key backups
        run(f"restore backup --decide --yes -k provider-{raft_id}/operator.key")
    assert "1 more node (of 5, 6)" in refused("restore ../backup node-4", within="provider-4")
    for raft_id in (5, 4, 6):
        create_node(raft_id)
    run("cluster up")
    with payer() as client:
        pay(client)
        assert len(client.proofs.restorations(quorum=3)) == 2
        records = client.history.since("alice.usd", None).records
        assert len([x for x in records if x.sequence >= first_day]) == 3
    assert "1 envelope that log.note.before covers" in run("audit backup --signed log.note.before")
