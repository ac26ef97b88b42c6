"""Nodes that outlive a restore: a survivor with later payments, and a majority that returns."""

import re
import shlex
import shutil
import subprocess
import sys
from contextlib import contextmanager
from unittest.mock import Mock

import pytest
from tests.cli.admin.backup_commands import ProvingPayer, burn, run
from tests.cluster.nodes import until

from tallystick import Client
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.archive.used_decisions import UsedDecisions
from tallystick_admin.backup.restore import nodes as creation
from tallystick_admin.backup.salvage.surviving_files import SurvivingFiles
from tallystick_cluster.layout import free_addresses
from tallystick_node.admin.key_backup import back_up_keys
from tallystick_node.config import NodeConfig

pytestmark = [pytest.mark.cluster, pytest.mark.extended, pytest.mark.timeout(600)]

__all__ = ["run"]  # a fixture

DECIDE = ("--decide", "--absent", 3, "--yes", "--json")
DECIDE_AS_OPERATOR = (*DECIDE, "-k", "operator.key")


def test_the_printed_commands_save_a_survivors_payments(nodes, run, tmp_path, monkeypatch):
    shop, backup = ProvingPayer(nodes), tmp_path / "my backup"
    end = run("backup", backup, "-k", "auditor", "--json").json["last_sequence"]
    last = max(shop.pay() for _ in range(20))
    until(lambda: nodes.must_say(3).next_sequence > last, "the payments")
    nodes.kill(1, 2)
    assert "--quorum 1" in run("backup", backup, "-k", "auditor").err

    plan = run("restore", backup, *DECIDE_AS_OPERATOR).json
    assert ([x["sequence"] for x in plan["missing"]], plan["plan"]["stage"]) == ([last], "creating")
    assert f"20 records, {end + 1} to {last}" in run("restore", backup).out
    copy, fetch = map(shlex.split, re.findall("`(.*?)`", plan["running_warnings"][-1]))
    subprocess.run(copy, check=True)
    assert run(*fetch[1:]).exit_code == 0
    plan = run("restore", copy[-1], *DECIDE_AS_OPERATOR).json
    assert (plan["last_sequence"], plan["missing"]) == (last, [])

    burn(nodes, 1, 2)
    with monkeypatch.context() as patch:
        patch.setattr(creation, "record_restored_nodes", Mock(side_effect=OSError("power cut")))
        assert run("restore", backup, nodes.directory(1)).exit_code == 1
    assert UsedDecisions.of(Backup(backup)).decisions
    with monkeypatch.context() as patch:
        patch.setattr(SurvivingFiles, "commit", Mock(side_effect=PermissionError))
        assert "could not be recorded" in run("restore", backup, nodes.directory(2)).out
    assert run("restore", backup, nodes.directory(1)).exit_code == 0
    assert "delete RESTORED_NODES in the copy" in run("restore", backup, *DECIDE_AS_OPERATOR).out

    nodes.stop(3)
    audited = run("audit", nodes.directory(3), "--restored", backup / "RESTORED")
    assert f"20 envelopes after record {end}" in audited.out


@contextmanager
def running_elsewhere(directory, other):
    """Runs a node on new ports, of which the node in `other` knows. Yields its client address."""
    config, (client, peer) = NodeConfig.load(directory), free_addresses(2)
    for path in (directory / "node.toml", other / "node.toml"):
        text = re.sub("listen_(links|metrics) = .*", "", path.read_text())
        path.write_text(
            text.replace(config.listen_client, client).replace(config.listen_peer, peer)
        )
    with subprocess.Popen([sys.executable, "-m", "tallystick_node", directory]) as node:
        try:
            yield client
        finally:
            node.kill()


def test_an_old_majority_raises_alarms_and_stays_out_of_the_backup(
    nodes, run, tmp_path, monkeypatch
):
    def alarmed():
        found = run("status", "--json").json["nodes"]
        return sum("other_restore_epoch" in str(each.get("details")) for each in found)

    shop, backup, moved = ProvingPayer(nodes), tmp_path / "backup", tmp_path / "elsewhere/node-2"
    layout = nodes.layout
    assert run("backup", backup, "-k", "auditor").exit_code == 0
    nodes.kill(1)
    burn(nodes, 1)
    back_up_keys(nodes.directory(2), moved)
    with monkeypatch.context() as partition:
        partition.delenv("TALLYSTICK_PROFILE")
        key = shutil.copy(layout.directory / "keys/operator.key", tmp_path)
        profile = run("restore", backup, moved, nodes.directory(1), *DECIDE, "-k", key).json[
            "profile"
        ]
    decided = (backup / "RESTORED").read_text()
    for _ in range(3):
        shop.pay(2, 3)

    with running_elsewhere(moved, nodes.directory(1)) as address:
        restored = [nodes.address(1), address]
        nodes.start(1)
        with Client(restored, layout.genesis, tls=layout.ca_pem, signer=shop.signer) as client:
            client.payments.transfer(shop.till, shop.shop, 7, deadline_s=60)
        assert "a later restore epoch" in run("status", "--profile", profile).out
        for more in ((), ("--repair",)):
            assert "delete RESTORED_NODES" in run("backup", backup, "-k", "auditor", *more).err

        monkeypatch.setenv("TALLYSTICK_ENDPOINTS", ",".join((*layout.endpoints, address)))
        until(lambda: alarmed() == 4, "alarms on both sides", 60)
        status = run("status", "--check", "--json")
        assert (status.exit_code, status.json["quorum"]["active"]) == (1, [1, 2])
        assert sum("is superseded" in each for each in status.json["problems"]) == 2
        assert "operators are unchecked" in status.out
        copied = run("backup", backup, "-k", "auditor")
        assert (copied.exit_code, copied.err.count("skipped")) == (0, 2)
        shop.pay(2, 3)  # the alarm stops no ledger

        with monkeypatch.context() as old:  # the profile learns of the old ledger's membership
            old.setenv("TALLYSTICK_ENDPOINTS", ",".join(layout.endpoints[1:]))
            assert (removed := run("node", "remove", 1)).exit_code == 0, removed.err
            until(lambda: run("status") and [*layout.directory.glob("members-*")], "the members")
        copied = run("backup", backup, "-k", "auditor")
        assert (copied.exit_code, "was not saved" in copied.err) == (0, True), copied.err

        nodes.kill(2, 3)
        assert run("backup", backup, "-k", "auditor").exit_code == 0
        assert not [*backup.glob("members-*")]
        next(layout.directory.glob("members-*")).unlink()
        assert "from before" in run("backup", backup, "--from", nodes.directory(3)).err
        assert Backup(backup).contents.tree.root() == nodes.must_say(1).tree_root
        assert (backup / "RESTORED").read_text() == decided
        until(lambda: not alarmed(), "the end of the alarms", 60, poll_s=2)
