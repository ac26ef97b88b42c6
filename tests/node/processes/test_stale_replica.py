"""A node restored from a stale copy does not help elect a leader that lacks payments."""

import asyncio
import shutil
import signal
from pathlib import Path

import pytest
from tests.campaign.acknowledgements import AcknowledgementLog
from tests.cluster.nodes import Nodes, until
from tests.cluster.random_transfers import setup_traffic

from tallystick_node.consensus.actions import AlarmKind
from tallystick_node.consensus.stale_replica import ORIGINAL_FILE
from tallystick_node.peers.identity import DATABASE_DIRECTORY

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def _put_back_in_place(backup: Path, home: Path) -> None:
    """Restores a directory like `rsync -a --inplace --checksum --delete`."""
    for path in home.rglob("*"):
        if path.is_file() and not (backup / path.relative_to(home)).exists():
            path.unlink()
    for source in backup.rglob("*"):
        target = home / source.relative_to(backup)
        if source.is_file() and not (
            target.exists() and target.read_bytes() == source.read_bytes()
        ):
            with target.open("r+b" if target.exists() else "wb") as file:
                file.write(source.read_bytes())
                file.truncate()


def test_no_acknowledged_payment_is_lost_after_a_restore_in_place(nodes: Nodes) -> None:
    """The leader and one follower have them. That follower is restored while the leader is down."""
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    leader = nodes.leader()
    restored, behind = (each for each in nodes.raft_ids if each != leader)
    home = nodes.directory(restored)
    backup = home.with_name("backup")
    nodes.signal(restored, signal.SIGSTOP)
    shutil.copytree(home, backup)
    nodes.signal(restored, signal.SIGCONT)
    nodes.kill(behind)
    asyncio.run(nodes.acknowledge(traffic, witness, 100))
    mark = Path(DATABASE_DIRECTORY, ORIGINAL_FILE)
    until(lambda: (home / mark).read_bytes() != (backup / mark).read_bytes(), "a new mark")

    nodes.kill(leader, restored)
    _put_back_in_place(backup, home)
    nodes.start(restored, behind)

    def outcome() -> str | None:
        leads = {each.leader.raft_id for each in map(nodes.status, (restored, behind)) if each}
        if leads - {0}:
            return "a node that lacks payments leads"
        alarms = nodes.events(restored, "alarm")
        return next((each["kind"] for each in alarms), None)

    assert until(outcome, "an alarm or a leader") == AlarmKind.OLDER_COPY
    nodes.start(leader)
    nodes.ready()
    asyncio.run(nodes.acknowledge(traffic, witness, 10, seed=2))
    assert nodes.faults(witness) == []
