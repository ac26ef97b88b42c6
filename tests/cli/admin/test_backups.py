"""The restore in docs/operations/disaster-recovery.md: two of three sites are lost."""

import shutil
import time
from dataclasses import replace
from pathlib import Path

import pytest
from tests.cli.admin.backup_commands import ProvingPayer, Run, burn, run
from tests.cluster.nodes import Nodes, until
from tests.node.backups.in_process import decided

from tallystick_admin.backup.archive.files import Backup
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.restore import Restoration
from tallystick_node.fatal_errors import ExitCode
from tallystick_node.peers.restore_epochs import REPLACED_FILE

__all__ = ["run"]  # fixtures

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_ledger_is_restored_from_backup_after_losing_two_of_three_sites(
    nodes: Nodes, run: Run, tmp_path: Path
) -> None:
    shop, backup, note = ProvingPayer(nodes), tmp_path / "backup", tmp_path / "log.note"
    shop.pay()
    first = run("backup", backup, "-k", "auditor", "--json")
    assert first.exit_code == 0, first.err
    assert first.json["private_keys"] == []
    both = shop.pay()  # on all three nodes, but not in the backup
    kept = shop.receipt(both, tmp_path / "kept.tlog-proof")
    nodes.kill(3)
    lost = shop.pay(1, 2)
    gone = shop.receipt(lost, tmp_path / "gone.tlog-proof", 1, 2)
    assert run("checkpoint", note, "--quorum", 2).exit_code == 0

    nodes.kill(1, 2)
    burn(nodes, 1, 2, 3)
    none = run("backup", backup, "-k", "auditor")
    assert none.exit_code == 1
    assert f"complete up to record {both - 1:,}, but could not be" in none.err.splitlines()[0]
    found = run("backup", backup, "--from", nodes.directory(3).with_name("lost-3"), "--json")
    assert (found.exit_code, found.json["last_sequence"]) == (0, both), found.err

    signed = [f"--signed={path}" for path in (kept, gone, note)]
    looked = run("restore", backup, *signed, "--json")
    assert looked.exit_code == 0, looked.err
    assert {(Path(each["file"]), each["sequence"]) for each in looked.json["missing"]} == {
        (gone, lost),
        (note, 0),
    }
    homes = [nodes.directory(raft_id) for raft_id in nodes.raft_ids]
    assert "have not signed a decision" in run("restore", backup, *homes).err
    undecided = run("restore", backup, "--decide", "-k", "operator", *homes)
    assert f"permanently discard everything after record {both:,}" in undecided.err
    done = run("restore", backup, "--decide", "--yes", "-k", "operator", *homes)
    assert done.exit_code == 0, done.err

    nodes.start()
    nodes.ready()
    assert shop.balance(shop.shop) == 2
    assert shop.pay() == lost  # the sequence number is reused
    _everybody_is_told(nodes, run, note, kept, gone)
    _an_old_node_comes_back(nodes)
    assert shop.pay() == lost + 1
    again = run("backup", backup, "-k", "auditor", "--json")
    assert (again.exit_code, again.json["last_sequence"]) == (0, lost + 1), again.err


@pytest.mark.extended
def test_restore_with_all_node_logs_loses_no_records(
    nodes: Nodes, run: Run, tmp_path: Path
) -> None:
    """No operator decision is needed then. A missing or copied log could have had more entries."""
    shop, backup = ProvingPayer(nodes), tmp_path / "backup"
    assert run("backup", backup, "-k", "auditor").exit_code == 0
    nodes.kill(3)
    last = shop.pay(1, 2)
    receipt = shop.receipt(last, tmp_path / "last.tlog-proof", 1, 2)
    nodes.kill(1, 2)
    burn(nodes, 1, 2, 3)
    ended = [nodes.directory(1).with_name(f"lost-{raft_id}") for raft_id in nodes.raft_ids]
    homes = [nodes.directory(raft_id) for raft_id in nodes.raft_ids]
    two = [f"--ended={each}" for each in ended[1:]]
    assert "node 1 is missing" in run("restore", backup, *two, *homes).err
    copied = tmp_path / "copy"
    shutil.copytree(ended[0], copied)
    assert "was copied or restored" in run("restore", backup, *two, f"--ended={copied}", *homes).err
    whole = [*two, f"--ended={ended[0]}"]
    done = run("restore", backup, *whole, f"--signed={receipt}", *homes, "--json")
    assert (done.exit_code, done.json["missing"]) == (0, []), done.err
    nodes.start()
    nodes.ready()
    assert shop.pay() == last + 1
    assert all((each / REPLACED_FILE).exists() for each in ended)


@pytest.mark.extended
def test_trial_restore_does_not_disturb_an_idle_ledger(
    nodes: Nodes, run: Run, tmp_path: Path
) -> None:
    """The trial node responds in place of a real one. The others continue, even after restarts."""
    shop, directory = ProvingPayer(nodes), tmp_path / "backup"
    last = shop.pay()
    assert run("backup", directory, "-k", "auditor").exit_code == 0
    nodes.stop(3)
    burn(nodes, 3)
    backup, operator = Backup(directory), nodes.layout.operator_key
    now = replace(Restoration.parse(decided(operator, backup).text), time_ns=time.time_ns())
    backup.write_restorations([restore.sign(now.encode(), backup.genesis, operator)])
    assert run("restore", directory, nodes.directory(3)).exit_code == 0
    nodes.start(3)
    until(lambda: nodes.must_say(nodes.leader(1, 2)).next_sequence > last + 1, "log time moves on")
    for raft_id in (1, 2):
        nodes.stop(raft_id)
        nodes.start(raft_id)
        nodes.leader(1, 2)
    assert shop.pay(1, 2) > last


def _everybody_is_told(nodes: Nodes, run: Run, note: Path, kept: Path, gone: Path) -> None:
    """Checks that clients see a restored ledger, not a fork."""
    old = note.read_text()
    told = run("checkpoint", note)
    assert told.exit_code == 1
    assert "The operators restored this ledger from a backup" in told.err
    before, decisions = (note.with_name(f"{note.name}.{end}") for end in ("before", "RESTORED"))
    assert before.read_text() == old
    assert run("checkpoint", note).exit_code == 0
    assert run("verify", kept, "--restored", decisions, "--quorum", 2).exit_code == 0
    assert run("verify", gone, "--quorum", 2).exit_code == 0
    left = run("verify", gone, "--restored", decisions, "--quorum", 2)
    assert "is no longer in the ledger" in left.err
    nodes.stop(1)
    audited = run("audit", nodes.directory(1), "--signed", before, "--signed", kept, "--json")
    assert audited.json["given_up"] == [str(before)], audited.err
    nodes.start(1)
    nodes.ready()


def _an_old_node_comes_back(nodes: Nodes) -> None:
    """Checks that an old node learns of the restore from its peers and stays down."""
    nodes.stop(2)
    home = nodes.directory(2)
    home.rename(home.with_name("new-2"))
    home.with_name("lost-2").rename(home)
    nodes.start(2)
    assert nodes.exit_code(2) == ExitCode.REFUSED
    assert (home / REPLACED_FILE).exists()
    nodes.start(2)
    assert nodes.exit_code(2) == ExitCode.REFUSED
    assert "operators have restored this ledger" in nodes.log(2)
    home.rename(home.with_name("lost-2"))
    home.with_name("new-2").rename(home)
    nodes.start(2)
    nodes.ready()
    until(lambda: (status := nodes.status(2)) and status.peers[0].connected, "node 2 is back")
