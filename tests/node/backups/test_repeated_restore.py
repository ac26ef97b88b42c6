"""A restore must not lose anything that the ledger acknowledged after the restore decision."""

import shutil
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from tests.node import history_tools
from tests.node.backups.in_process import decided
from tests.node.history_tools import client_of, new_market, node_at

from tallystick.errors import InvalidArgument
from tallystick.profile import KEYS_DIRECTORY
from tallystick_admin.backup.archive.check import audit_backup
from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.audit.replay import AuditResult
from tallystick_admin.backup.restore import final_backup
from tallystick_admin.backup.restore import ledger as module
from tallystick_admin.commands.backup import backup as add
from tallystick_admin.commands.restore import restore
from tallystick_admin.file_names import OPERATOR_KEY_FILE
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_ledger.governance.node_recovery import VALID_NS
from tallystick_ledger.proofs.signed_notes import KeyType, Note, NoteKey
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.config import CONFIG_FILE
from tallystick_node.errors import ReplacedError, StartRefusedError
from tallystick_node.peers.identity import IDENTITY_DIRECTORY, INCARNATION_FILE, NodeIdentity
from tallystick_node.peers.restore_epochs import REPLACED_FILE

pytestmark = pytest.mark.thorough


@pytest.fixture
def layout(tmp_path: Path) -> ClusterLayout:
    return create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())


@pytest.mark.extended
async def test_final_backup_rejects_restarted_node_and_blocks_later_starts(
    layout: ClusterLayout, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the node is started while its log is checked, what it acknowledges must not be lost."""
    home, directory = layout.node_directory(1), tmp_path / "backup"
    async with node_at(home), client_of(layout) as client:
        market = await new_market(client)
    add(Options(), directory, node=home)
    backup = Backup(directory)
    ends = final_backup.append_newest_log(backup, {1: home}, threads=1)
    text = decided(layout.operator_key, backup).text
    async with node_at(home), client_of(layout) as client:
        with pytest.raises(StartRefusedError):
            final_backup.retire_nodes_and_sign(text, backup, {1: home}, ends)
        await history_tools.pay(client, market, 1)
    with pytest.raises(BackupError, match="has run since its log was backed up"):
        final_backup.retire_nodes_and_sign(text, backup, {1: home}, ends)
    assert not (home / REPLACED_FILE).exists()

    # A crash before the decision is written: the node stays down, and the command is repeated.
    with monkeypatch.context() as patch:
        patch.setattr(Backup, "write_restorations", Mock(side_effect=OSError("power cut")))
        with pytest.raises(CommandFailed, match="power cut"):
            restore(Options(), directory, ended=[home])
    assert (home / REPLACED_FILE).exists()
    restore(Options(), directory, ended=[home])
    assert len(Backup(directory).restorations) == 1
    with pytest.raises(ReplacedError):
        async with node_at(home):
            pass


def after_an_order(*args: Any, **more: Any) -> AuditResult:
    """Runs an audit that reports a quorum raised since the genesis."""
    found = audit_backup(*args, **more)
    found.offices.latest = replace(found.offices.latest, quorum=2)
    return found


async def test_restore_decision_is_single_use(
    layout: ClusterLayout, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reusing a decision would let two new nodes form a majority without the later history.

    An undecided draft for a shorter log does not block a new decision.
    """
    home, directory, new = layout.node_directory(1), tmp_path / "backup", tmp_path / "node-1"
    async with node_at(home), client_of(layout) as client:
        market = await new_market(client)
    add(Options(), directory, node=home)
    backup = Backup(directory)
    begun, stranger = decided(layout.operator_key, backup).text, SigningKey(b"\x53" * 32)
    line = NoteKey("example.org/stranger", KeyType.ED25519, stranger.public_key)
    backup.write_restorations([Note(begun, (line.sign(begun, stranger),))])
    async with node_at(home), client_of(layout) as client:
        await history_tools.pay(client, market, 1)
    add(Options(), directory, node=home)
    key = layout.directory / KEYS_DIRECTORY / OPERATOR_KEY_FILE
    decide = partial(restore, Options(key=key), directory, decide=True, yes=True)
    decide()
    (first,) = Backup(directory).restorations
    decide()
    assert Backup(directory).restorations == (first,)

    shutil.copytree(home / IDENTITY_DIRECTORY, new / IDENTITY_DIRECTORY)
    shutil.copy(home / CONFIG_FILE, new)
    with monkeypatch.context() as patch:
        patch.setattr(module, "audit_backup", after_an_order)
        with pytest.raises(InvalidArgument, match="needs 1 more operator"):
            restore(Options(), directory, [new])
    later_ns = time.time_ns() + VALID_NS

    def audit_for_three_days(*arguments: Any, **options: Any) -> AuditResult:
        monkeypatch.setattr(time, "time_ns", lambda: later_ns)
        return audit_backup(*arguments, **options)

    monkeypatch.setattr(module, "audit_backup", slow := Mock(side_effect=audit_for_three_days))
    restore(Options(), directory, [shutil.copytree(new, tmp_path / "in-time")])
    assert (tmp_path / "in-time" / INCARNATION_FILE).exists()
    with pytest.raises(InvalidArgument, match="three days old"):
        restore(Options(), directory, [new])
    assert slow.call_count == 1, "an expired decision is rejected before the audit"
    assert not (new / INCARNATION_FILE).exists()
    decide([new])
    assert NodeIdentity.load(new, 1).restorations[0] == first
    both = Backup(directory).restorations
    assert len(both) == 2
    # A new backup of this node includes them too, since the next decision refers to the last.
    add(Options(), tmp_path / "another", node=new)
    assert Backup(tmp_path / "another").restorations == both
