"""A directory that uses a draft of the rules is rejected by name. All others start."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tallystick_cluster.layout import create_cluster
from tallystick_node.errors import DraftRulesError
from tallystick_node.fatal_errors import ExitCode
from tallystick_node.process_setup import launch_environment
from tallystick_node.storage.rules_version_guard import DRAFT_FILE, refuse_draft


@pytest.mark.parametrize("in_force", [1, 2])
def test_ledger_that_never_used_draft_rules_can_upgrade(tmp_path: Path, in_force: int) -> None:
    (tmp_path / DRAFT_FILE).write_text("2 2\n")
    refuse_draft(tmp_path, in_force)
    refuse_draft(tmp_path, 3)


@pytest.mark.parametrize(
    ("noted", "draft"),
    [
        (b"2 1\n", "draft 1"),
        (b"2 2\n", "draft 2"),
        (b"2 3\n", "draft 3"),
        (b"2 \xff", "an unknown draft"),
        (b"", "an unknown draft"),
    ],
)
def test_every_draft_rules_version_is_rejected(tmp_path: Path, noted: bytes, draft: str) -> None:
    (tmp_path / DRAFT_FILE).write_bytes(noted)
    for _ in range(2):
        with pytest.raises(DraftRulesError, match=f"uses {draft} of rules version 3"):
            refuse_draft(tmp_path, 3)


@pytest.mark.thorough
def test_node_with_draft_rules_does_not_start(tmp_path: Path) -> None:
    node = create_cluster(tmp_path, node_count=1, now_ns=time.time_ns()).node_directory(1)
    (node / DRAFT_FILE).write_text("2 2\n")
    ran = subprocess.run(
        [sys.executable, "-m", "tallystick_node", str(node)],
        check=False,
        capture_output=True,
        text=True,
        timeout=60,
        env=launch_environment(os.environ),
    )
    assert ran.returncode == ExitCode.REFUSED, ran.stderr
    assert "this directory uses draft 2" in ran.stderr.splitlines()[-1]
    assert "Traceback" not in ran.stderr
