"""Backs up and restores a fake cluster's ledger and a gateway's database, without any process."""

import copy
from contextlib import closing
from pathlib import Path

from tests.client.fake_node import OPERATOR, FakeCluster

from tallystick_gateway.store import maintenance
from tallystick_gateway.store.database import Database
from tallystick_ledger.governance import restore
from tallystick_ledger.proofs.checkpoints import origin_of

_BACKED_UP = ("state", "postings", "log", "by_id")


def back_up_ledger(cluster: FakeCluster) -> dict:
    return _copy(vars(cluster.ledger))


def restore_ledger(cluster: FakeCluster, backup: dict) -> None:
    """Like a real backup, this one has only the decisions that preceded it."""
    ledger, earlier = cluster.ledger, backup["decisions"]
    vars(ledger).update(_copy(backup))
    decision = restore.Restoration(
        origin_of(cluster.genesis),
        ledger.state.log.size,
        bytes(32),
        ledger.state.next_sequence_number - 1,
        cluster.clock(),
        restore.hash_of(earlier[-1]) if earlier else b"",
    )
    ledger.decisions = (*earlier, restore.sign(decision.encode(), cluster.genesis, OPERATOR))
    ledger.wake_watchers()


def restore_database(directory: Path, backup: Path) -> None:
    """All connections must be closed."""
    for file in directory.glob("gateway.db*"):
        file.unlink()
    with closing(Database(directory)) as database:
        maintenance.restore(database, backup)


def _copy(ledger: dict) -> dict:
    copied = {name: copy.copy(ledger[name]) for name in _BACKED_UP}
    deep = {name: copy.deepcopy(ledger[name]) for name in ("state", "postings")}
    return copied | deep | {"decisions": ledger["decisions"]}
