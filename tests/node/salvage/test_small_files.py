"""A repair takes no log from a node that has missed a restore."""

import pytest
from tests.ledger.governance.membership_history import OPERATORS

from tallystick_admin.backup.archive.files import BackupError
from tallystick_admin.backup.salvage.small_files import recover_decisions
from tallystick_admin.backup.salvage.surviving_files import SurvivingFiles
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.restore import Restoration, hash_of, sign
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_node.epochs.evidence import Evidence


@pytest.mark.parametrize("known", [0, 1, 2, None])
def test_a_node_must_know_every_completed_restore(backup, tmp_path, known):
    genesis, restores = backup.genesis, []
    for size in (3, 5):
        before = hash_of(restores[-1]) if restores else b""
        text = Restoration(origin_of(genesis), size, bytes(32), size, size, before).encode()
        restores.append(sign(text, genesis, OPERATORS[0]))
    evidence = Evidence.of_restores(restores)
    (tmp_path / "archive" / evidence.path).parent.mkdir(exist_ok=True)
    (tmp_path / "archive" / evidence.path).write_bytes(evidence.content)
    (tmp_path / "scratch").mkdir()
    files = SurvivingFiles(backup.storage, [], tmp_path / "scratch")
    arguments = (
        files,
        History.from_genesis(genesis),
        None,
        None if known is None else restores[:known],
        (),
    )
    if known in {0, 1}:
        with pytest.raises(BackupError, match="from before the ledger's last restore"):
            recover_decisions(*arguments)
    else:
        assert [*recover_decisions(*arguments)] == restores
