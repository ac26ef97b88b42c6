"""Which restores check for conditional writes before they read the backup."""

from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest
from tests.node.backups.fake_s3 import Service, serve

from tallystick_admin.backup.restore import ledger
from tallystick_admin.backup.restore.ledger import Callbacks, Request, restore_ledger
from tallystick_cli.support.output import CommandFailed
from tallystick_node.object_store.s3_storage import Bucket
from tallystick_node.peers.identity import GENESIS_FILE, RESTORED_FILE

SIGN = Request(operator_key=Path("operator.key"))


@pytest.mark.parametrize(
    ("traits", "files", "asked", "is_refused"),
    [
        ("ignores", [], SIGN, True),
        ("unconditional", [], SIGN, True),
        ("ignores", [RESTORED_FILE], Request(ended={1: Path("node-1")}), True),
        ("", [], SIGN, False),
        ("read-only", [], SIGN, False),
        ("ignores", [RESTORED_FILE], SIGN, False),  # the plan may have the signature already
        ("ignores", [], Request(), False),
        ("ignores", [], Request(operator_key=SIGN.operator_key, is_rehearsal=True), False),
    ],
)
def test_only_a_restore_that_will_write_is_refused(monkeypatch, traits, files, asked, is_refused):
    serve(service := Service(traits), monkeypatch)
    service.objects = dict.fromkeys([GENESIS_FILE, *files], b"content")
    monkeypatch.setattr(ledger._Restore, "_attempt", attempt := Mock())
    with pytest.raises(CommandFailed, match="Download") if is_refused else nullcontext():
        restore_ledger(Bucket("copy", ""), asked, Callbacks())
    assert attempt.called != is_refused
