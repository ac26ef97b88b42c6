"""A second restore of the same backup gets its own decision, so that clients notice it."""

import shutil

import pytest
from tests.cli.admin.restore_commands import decide_for, home, lose, refused, run

from tallystick import Client
from tallystick_ledger.governance.restore import parse_all

__all__ = ["home"]
pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def test_only_a_used_decision_is_replaced(changeable, home, tmp_path):
    backup = tmp_path / "backup"
    decide = decide_for(backup)

    def decisions():
        return len(parse_all((backup / "RESTORED").read_text()))

    changeable.stop(1, 2, 3)
    first, *others = lose(home, 1, 2, 3)
    run(*decide)
    run(*decide, first)
    run(*decide, *others)
    refused(*decide, first)
    shutil.rmtree(first)
    assert "restore all nodes with --decide" in run("restore", backup, first)
    assert decisions() == 1

    for directory in (first, *others):
        shutil.rmtree(directory)
    run(*decide)
    assert "warning" not in run(*decide, first, *others)
    changeable.start()
    changeable.ready()
    with Client.from_profile(home) as client:
        assert len(client.proofs.restorations()) == decisions() == 2
