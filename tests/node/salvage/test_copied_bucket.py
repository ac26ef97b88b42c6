"""A restore from an archive's copy in a bucket that has no conditional writes."""

import shutil

import pytest
from tests.node.backups.fake_s3 import serve_copy
from tests.node.salvage.small_ledger import ARCHIVE, CHECK, NODE, RESTORE, attempt, run

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("site")]
DECIDE = RESTORE.replace(f" {NODE}", "")


def in_bucket(line):
    return line.replace("archive", "s3://copy")


@pytest.mark.parametrize("traits", ["ignores", "unconditional"])
def test_a_decision_needs_a_download_and_a_check_or_rehearsal_does_not(traits, monkeypatch):
    shutil.rmtree(NODE)
    before = dict(objects := serve_copy(ARCHIVE, traits, monkeypatch))
    run(in_bucket(CHECK))
    for line in RESTORE, DECIDE.replace(" --yes", ""):  # before it asks for a confirmation
        said = attempt(in_bucket(line))
        assert "Download the backup to a directory" in said
        assert "copy that to the bucket" not in said
    assert not NODE.exists()
    run(f"{in_bucket(RESTORE)} --rehearse")
    assert (NODE / "db").exists()
    assert objects == before


@pytest.mark.parametrize("traits", ["ignores", "read-only"])
def test_a_copy_that_has_the_decision_creates_nodes_without_a_write(traits, monkeypatch):
    shutil.rmtree(NODE)
    run(DECIDE)
    serve_copy(ARCHIVE, traits, monkeypatch)
    assert run(in_bucket(RESTORE))["recorded"] is False
    assert (NODE / "db").exists()
