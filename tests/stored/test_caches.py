"""Every cache that a release stored gives the same figures as one that is built from its ledger."""

import os
import sqlite3
import sys
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import UTC
from pathlib import Path
from subprocess import Popen, check_call

import pytest
from tests.released.programs import RELEASES, python_sources
from tests.stored.unpacking import move_to_free_ports, unpack

from tallystick import Client
from tallystick.reading.posting import Side
from tallystick.statements import reports
from tallystick.statements.cache.projection_sync import compare
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.internal import (
    Retention,
    SlimProjection,
    compute_figures,
    read_payers,
    sums_by_payer,
)
from tallystick.statements.reports import Dimension, EntryKind, Selection
from tallystick.texts.timestamps import LAST_NS

pytestmark = pytest.mark.cluster

RETENTIONS = {
    "tallystick-statements.sqlite": None,
    "tallystick-bills.sqlite": Retention(keep_days=None),
    "console.sqlite": Retention(),
}
# The cluster's folder, a key that reads the cached accounts, and the number of caches.
ARCHIVES = {
    "0.3.0-shop": ("ledger", "ledger/keys/auditor.key", 1),
    "0.4.0-hub": ("tallystick-cluster", "tallystick-cluster/keys/auditor.key", 2),
    "0.5.0-shop": ("shop", "shop/gateway/meter.key", 1),
    "0.6.0-shop-backup": ("shop", "shop/gateway/meter.key", 1),
    "0.7.0-shop-backup": ("shop", "shop/gateway/meter.key", 1),
    "0.9.0-bills": ("tallystick-cluster", "tallystick-cluster/keys/bob.key", 1),
    "0.10.0-short-log": ("tallystick-cluster", "tallystick-cluster/keys/auditor.key", 3),
}
UPGRADE = """
import sys
from tallystick.statements.cache.sqlite_projection import Projection
Projection(sys.argv[1], bytes.fromhex(sys.argv[2])).close()
"""


def open_cache(path, ledger_id, retention):
    return SlimProjection(path, ledger_id, retention) if retention else Projection(path, ledger_id)


def contents(cache, retention):
    """Returns the sums by every dimension, the sellers' figures, and any postings."""
    sales = Selection(cache.accounts())
    found = [
        reports.sums(cache, replace(sales, side=side, kinds=list(EntryKind)), *Dimension)
        for side in Side
    ]
    payers = read_payers(cache, sales)
    by_day = sums_by_payer(cache, sales, payers, Dimension.DAY, zone=UTC)
    postings = [] if retention else [[*cache.postings(x, 0, LAST_NS)] for x in cache.accounts()]
    return compute_figures(by_day.items(), payers), found, payers, postings


@pytest.mark.parametrize("archive", ARCHIVES)
def test_a_stored_cache_equals_a_rebuilt_one(tmp_path, monkeypatch, archive):
    home, key, cache_count = ARCHIVES[archive]
    unpack(archive, tmp_path)
    move_to_free_ports(tmp_path, 21753, 21754, 21755, 25250, 25251, 25252)  # of the last two
    monkeypatch.chdir(tmp_path)
    paths = [path for name in RETENTIONS for path in tmp_path.rglob(name)]
    assert len(paths) == cache_count
    with ExitStack() as stack:
        for directory in Path(home).glob("node-?"):
            node = stack.enter_context(Popen([sys.executable, "-m", "tallystick_node", directory]))
            stack.callback(node.terminate)
        client = stack.enter_context(Client.from_profile(home, key=Path(key).absolute()))
        client.history.cursor(deadline_s=120)
        for path in paths:
            retention = RETENTIONS[path.name]
            stored = stack.enter_context(open_cache(path, client.ledger_id, retention))
            rebuilt = stack.enter_context(open_cache(":memory:", client.ledger_id, retention))
            for cache in (stored, rebuilt):
                assert not compare(client, cache, stored.accounts()).differing
            found = contents(stored, retention)
            assert found == contents(rebuilt, retention), path.name
            assert found[0].charged > 0, path.name


def test_a_cache_that_an_earlier_release_has_upgraded_loses_its_trigger(tmp_path):
    """Releases 0.10.0 to 0.12.0 added a trigger that calls a function of their own."""
    unpack("0.3.0-shop", tmp_path)
    (path,) = tmp_path.rglob("tallystick-statements.sqlite")
    booking = "UPDATE account SET resume_ns = resume_ns RETURNING account"

    def execute(statement):
        with closing(sqlite3.connect(path, isolation_level=None)) as db:
            return db.execute(statement).fetchall()

    ((ledger_id,),) = execute("SELECT ledger FROM meta")
    environment = os.environ | {"PYTHONPATH": python_sources(RELEASES["0.12.0"])}
    check_call([sys.executable, "-c", UPGRADE, path, ledger_id.hex()], env=environment)
    with pytest.raises(sqlite3.OperationalError, match="no such function"):
        execute(booking)
    Projection(path, ledger_id).close()
    assert execute(booking)
