"""`tallystick members take` and `verify`, on files received from others."""

from pathlib import Path

import pytest
from tests.client.whole_command import tallystick
from tests.differential.builders.raw_proposals import LEARNER
from tests.ledger.governance.membership_history import Ledger, Story, genesis_of, story

from tallystick.profile import write_profile
from tallystick_ledger.governance.members_file import MembersFile, file_name

pytestmark = pytest.mark.thorough

__all__ = ["story"]


@pytest.fixture
def home(story: Story, tmp_path: Path) -> Path:
    ledger, *_ = story
    (tmp_path / "genesis.bin").write_bytes(ledger.genesis.encode())
    write_profile(tmp_path / "tallystick.toml", endpoints=("127.0.0.1:1",), ca=None)
    return tmp_path


def run(home: Path, *command: object, exit_code: int = 0) -> str:
    return tallystick(*command, "--profile", home, exit_code=exit_code)


def write(path: Path, file: MembersFile) -> Path:
    path.write_text(file.encode())
    return path


def test_members_take_updates_the_profile_and_never_rolls_back(story: Story, home: Path) -> None:
    ledger, file, *_ = story
    newest = write(home / "newest", file)
    older = write(home / "older", MembersFile(file.genesis, file.steps[:3]))
    kept = home / file_name(ledger.genesis.ledger_id)
    assert "nodes from now on" in run(home, "members", "take", older)
    assert "nodes 3, 4, 5 removed 1, 2" in run(home, "members", "take", newest)
    for known in (older, newest):
        assert "is already up to date" in run(home, "members", "take", known)
    assert kept.read_text() == file.encode()


def test_members_take_rejects_a_conflicting_history(story: Story, home: Path) -> None:
    """A known membership history is kept, even against one signed by a majority of former nodes."""
    ledger, file, *_ = story
    run(home, "members", "take", write(home / "newest", file))
    fork = Ledger()
    fork.invite(7)
    forged = MembersFile(fork.genesis, (fork.step(LEARNER, 7, 1, by=(1, 2, 3)),))
    forged.verify(ledger.genesis)
    said = run(home, "members", "take", write(home / "forged", forged), exit_code=1)
    assert "contradicts this profile's membership history" in said
    for wrong in (MembersFile(genesis_of(quorum=2)), MembersFile(file.genesis, file.steps[2:])):
        said = run(home, "members", "take", write(home / "wrong", wrong), exit_code=2)
        assert "Invalid members file" in said


def test_receipt_from_later_nodes_verifies_with_a_members_file(story: Story, home: Path) -> None:
    _, file, first, last = story
    receipts = home / "first", home / "last"
    for path, receipt in zip(receipts, (first, last), strict=True):
        path.write_text(receipt.encode())
    run(home, "verify", receipts[0])
    said = run(home, "verify", receipts[1], exit_code=1)
    assert "Cannot verify" in said
    assert "add --members FILE" in said
    members = write(home / "members", file)
    assert "by 3 of 3 nodes" in run(home, "verify", receipts[1], "--members", members)
    run(home, "members", "take", members)
    assert "by 3 of 3 nodes" in run(home, "verify", receipts[1])
