"""Changes are atomic and synced, and a backup has every genuine row or does not exist."""

import os
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest
from tests.apps.gateway.prepared_database import copy_empty_database
from tests.apps.gateway.store.tampering import FORGED_CREDIT, sql, store
from tests.apps.gateway.top_up.conftest import database, kind

from tallystick_gateway.problems.errors import ConfigurationError, DatabaseUnavailable
from tallystick_gateway.store import backup, outbox, restore_checks, schema
from tallystick_gateway.store.database import Database, JoinedTables
from tallystick_gateway.store.maintenance import back_up, restore
from tallystick_gateway.store.restore_checks import Checked

__all__ = ["database", "kind", "store"]  # fixtures


def test_a_backup_is_complete_private_synced_and_restorable(store, tmp_path, monkeypatch):
    file, synced = tmp_path / "backup", []
    sql(store, FORGED_CREDIT.replace("'', '')", "'', x'')"))
    with monkeypatch.context() as patched:
        patched.setattr(backup.migrations, "create_tables", Mock(side_effect=OSError))
        with pytest.raises(ConfigurationError):
            back_up(store, file)
    assert list(tmp_path.iterdir()) == [store.directory]
    monkeypatch.setattr(os, "fsync", lambda x: synced.append((os.fstat(x).st_ino, file.exists())))
    back_up(store, file)
    assert (tmp_path.stat().st_ino, True) in synced
    assert file.stat().st_mode & 0o777 == 0o600
    copy_empty_database(tmp_path)
    with closing(Database(tmp_path)) as copy:
        restore(copy, file)
        differing = {schema.LOGINS, *schema.EXPIRING, schema.AUDIT_LOG, schema.AUDIT_CURSORS}
        for table in {*schema.BOUND} - differing:
            assert copy.rows(table) == store.rows(table), table.name
        assert copy.rows(schema.AUDIT_LOG, limit=5) == store.rows(schema.AUDIT_LOG, limit=5)
        assert (copy.rows(schema.LOGINS), restore_checks.restored_at(copy) > 0) == ([], True)
    assert b"ee" * 16 not in file.read_bytes()  # the forged credit's account
    with pytest.raises(ConfigurationError, match="is not empty"):
        restore(store, file)


def test_nested_changes_commit_together_and_are_synced(database):
    committed = []
    for checked, error in ((Checked(1, 2), None), (Checked(3, 4), KeyError)):
        with suppress(KeyError), database.change() as change:
            change.on_commit.append(lambda: committed.append(restore_checks.read(database)))
            change.before_commit.append(Mock(side_effect=error))
            restore_checks.save(database, checked)
    assert committed == [restore_checks.read(database)] == [Checked(1, 2)]
    with database.connect() as connection:
        assert connection.exec_driver_sql("PRAGMA synchronous").scalar() >= 2  # FULL


def test_a_join_ignores_an_altered_row(database):
    restore_checks.save(database, Checked(1, 2))
    join = JoinedTables({schema.RESTORE_CHECKS: schema.RESTORE_CHECKS.c.subject == "database"})
    assert database.joined_rows(join)[0]["epoch"] == 2
    sql(database, "UPDATE restore_checks SET epoch = 3")
    assert database.joined_rows(join) == [None]


def test_the_database_of_another_gateway_or_release_is_refused(database):
    database.is_remote = True
    for _ in range(2):
        database.bind("own")
    with pytest.raises(ConfigurationError):
        database.bind("other")
    sql(database, "UPDATE gateway_state SET schema_version = schema_version + 1")
    with pytest.raises(DatabaseUnavailable):
        restore_checks.read(database)


def test_only_one_sender_has_the_lease(database):
    database.now_ns = lambda: 100 * 10**9
    assert (outbox.claim(database, "a"), outbox.claim(database, "b")) == (0, None)
    outbox.update(database, "a", number=2)
    for now_s, holder, number in ((110, "a", 2), (139, "b", None), (140, "b", 2), (140, "a", None)):
        database.now_ns = Mock(return_value=now_s * 10**9)
        assert outbox.claim(database, holder) == number
    outbox.update(database, "a", number=3)
    assert outbox.claim(database, "b") == 2
