"""Two of three providers restore and pay. The third returns, and starts no second history."""

import os
import shutil
import subprocess
from contextlib import closing
from functools import partial

import pytest
from tests.cli.admin.restore_model.real_world import RealWorld
from tests.cli.admin.restore_model.story import DECIDE
from tests.cluster.nodes import until
from tests.released.programs import LAST, RELEASES, TODAY, python_sources

from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.restore.node_directory import restore_node
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_ledger import rules
from tallystick_node.consensus.stale_replica import may_vote_again

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600), pytest.mark.extended]

PAY = "issue alice.usd 1 USD -k alice"


@pytest.fixture(autouse=True)
def rules_of_the_last_release(monkeypatch):
    terms = partial(GenesisParameters, rules_version=rules.FOURTH)
    monkeypatch.setattr("tallystick_admin.commands.prepare.GenesisParameters", terms)


def released(world, line):
    """Runs a command of the last release as provider 1, and returns its exit code and output."""
    variables = {"PYTHONPATH": python_sources(RELEASES[LAST]), "TALLYSTICK_PROFILE": "ledger"}
    done = subprocess.run(
        [TODAY.binaries / "tallystick", *line.split()],
        cwd=world.home(1),
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


def saves_later_checkpoint(world):
    """A node's newest checkpoint can be a second old, and so lie within the backup."""
    world.must(1, "checkpoint log.note")
    size = int((world.home(1) / "log.note").read_text().splitlines()[1])
    return size > Backup(world.home(1) / "backup").contents.tree.size


def why_it_exits(world):
    world.start(3)
    assert world.processes[3].wait(120)
    shutil.rmtree(world.home(3) / "node-3")
    return (world.home(3) / "node.log").read_text()


def restore_without_the_third(world):
    world.must(1, f"{DECIDE} --absent 3")
    world.send_backup(1, 2)
    world.must(2, f"{DECIDE} --absent 3 node-2")
    # Another quorum completes the same plan, so the nodes hold different signatures.
    world.must(1, DECIDE.replace("operator.key", "../3/operator.key") + " --absent 3 node-1")
    for party in (1, 2):
        world.start(party)
    world.wait_until_up(1)


def test_two_of_three_restore_and_the_third_enters_only_by_recovery(tmp_path):
    with closing(RealWorld(tmp_path)) as world:
        world.found()
        for line in ("principal new alice", "unit new USD --issuer alice"):
            world.must(1, line)
        world.must(1, "account open alice --unit USD")
        world.pay_and_back_up(1)
        world.must(1, PAY)
        until(lambda: saves_later_checkpoint(world), "a checkpoint with the payment")
        world.close()
        third = world.home(3) / "node-3"
        old = third.rename(tmp_path / "old")
        world.lose_disks()

        restore_without_the_third(world)
        assert released(world, PAY)[0] == 0
        assert "restored this ledger" in released(world, "checkpoint log.note --quorum 2")[1]

        old.rename(third)
        assert "without this node" in why_it_exits(world)
        world.send_backup(1, 3)
        assert "node recover node-3" in world.run(3, "restore backup node-3")[1]
        backup = Backup(world.home(3) / "backup")
        restore_node(third, backup, 3, backup.restorations)  # without the command's checks
        assert "was absent when the ledger was restored" in why_it_exits(world)

        world.must(3, "node recover node-3 --key operator.key")
        world.must(1, "node approve ../3/node-3/recovery.txt --key operator.key")
        world.must(3, "node recover node-3")
        world.start(3)
        until(lambda: may_vote_again(third), "node 3 votes", 120)
        world.stop(2)
        world.must(1, PAY)
        assert "2.00 USD" in world.must(1, "account show alice.usd")
