"""An upgrade saves a copy, waits for old workers, changes all or nothing, and launders no row."""

import json
import os
import subprocess
import sys

import pytest
from tests.apps.gateway.store.old_database import (
    SECRETS,
    WRITTEN_AT_NS,
    contents,
    contents_of_file,
    install,
)
from tests.apps.gateway.store.samples import PAYER
from tests.apps.gateway.store.tampering import (
    FORGED_CREDIT,
    LAB,
    LOST_CALL,
    assert_whole,
    keys,
    sql,
)
from tests.apps.gateway.top_up.conftest import database, server  # noqa: F401 - fixtures
from tests.tiers import first_in_ci
from typer.testing import CliRunner

from tallystick import ConfigurationError
from tallystick.statements.commission import Position, Totals
from tallystick_gateway import limits
from tallystick_gateway.cli import database as commands
from tallystick_gateway.hub.commission_progress import CommissionCursor
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.store import (
    custody_seed,
    debits,
    encryption,
    migrations,
    provider_records,
    replica_files,
    schema,
    status,
    stripe_refunds,
    uncharged_calls,
)
from tallystick_gateway.store.admission import claim_payment
from tallystick_gateway.store.codes import RedemptionCodes
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.directory import REPLICA_MARKER, lock_directory, replica_id
from tallystick_gateway.store.float_cache import FloatCache
from tallystick_gateway.store.key_scan import KnownMandates
from tallystick_gateway.store.logins import Logins
from tallystick_gateway.store.lost_calls import read_lost_calls
from tallystick_gateway.store.maintenance import back_up, restore

pytestmark = pytest.mark.thorough

on_both = pytest.mark.parametrize("kind", first_in_ci(["sqlite", "postgresql"]))
from_both_releases = pytest.mark.parametrize("version", [2, 5])


@pytest.fixture
def kind():
    return "sqlite"


@pytest.fixture
def version():
    return 5


@pytest.fixture
def old(database, version, monkeypatch):  # noqa: F811
    monkeypatch.setattr(limits, "UPGRADE_WATCH_S", 0.1)
    (database.directory / "gateway.toml").touch()
    install(database, version)
    return database


def reopen(old):
    return Database(old.directory, now_ns=lambda: WRITTEN_AT_NS)


def run(old, *arguments):
    line = [*map(str, arguments), "--dir", str(old.directory), "--json"]
    return json.loads(CliRunner().invoke(commands.app, line, catch_exceptions=False).stdout)


def copies(old):
    return sorted(old.directory.glob("*before-upgrade-*"))


@pytest.mark.extended
@on_both
@from_both_releases
def test_a_backup_migrates_nothing_and_an_upgrade_saves_a_copy(old, tmp_path):
    before = contents(old)
    run(old, "backup", tmp_path / "backup")
    assert contents(old) == contents_of_file(tmp_path / "backup") == before
    upgraded = reopen(old)
    assert_whole(SECRETS, upgraded)
    assert Logins(upgraded).resume(SECRETS.cookie)
    assert FloatCache(upgraded, "f").find("ab")
    assert run(old, "upgrade-database")["copy"] is None
    (copy,) = copies(old)
    assert contents_of_file(copy) == before
    assert copy.stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
def test_every_kind_of_document_moves_into_its_table(old):
    new = reopen(old)
    assert custody_seed.read(new) == custody_seed.CustodySeed(b"s" * 32, 3, is_exported=True)
    assert replica_files.read(new) == {"meter.key": b"key", "gateway.toml": b"toml"}
    assert stripe_refunds.find(new, "pi_1") == stripe_refunds.RefundTotals(5)
    assert stripe_refunds.find(new, "pi_2").is_full
    assert debits.pending(new) == [debits.Debit("cd", "1", "return", 1, 1, 1, b"e")]
    assert [*read_lost_calls(new)] == [LOST_CALL]

    assert provider_records.read_cards(new, LAB.account) == (["0c" * 16], "")
    progress = CommissionCursor.decode(provider_records.read_commission(new, LAB.account))
    assert progress == CommissionCursor(Position(Totals(2**70, 2, 3), 4), epoch=1)
    assert not provider_records.claim_signed_link(new, LAB.account, 77)
    assert provider_records.claim_signed_link(new, LAB.account, 78)

    assert KnownMandates(new).latest(b"\x0a" * 16) == b"\x0b" * 16
    renewal = new.row(schema.KNOWN_MANDATES, mandate="0b" * 16)
    assert (renewal["ledger_row"], renewal["inferred_from"]) == ("abcd", "0a" * 16)

    codes = RedemptionCodes(new)
    credited = codes.look_up(SECRETS.code)[0]
    codes.revoke("batch")
    assert not codes.is_revoked(credited)


@on_both
def test_an_upgrade_ends_the_sessions_that_a_lost_role_could_not(old):
    with old.transaction() as connection, migrations.open_blueprint(5) as blueprint:
        writer = migrations.Migration(connection, blueprint, old.first_cipher())
        (anonymous,) = writer.rows("logins")
        session = anonymous | {"hash": "session", "person": "ann@example.com"}
        writer.put("logins", [session, session | {"hash": "link", "is_link": True}])
    assert {row["hash"] for row in reopen(old).rows(schema.LOGINS)} == {anonymous["hash"], "link"}


def test_a_debit_and_its_document_become_one_row(old):
    more = {"sequence": 5, "may_be_lost": True, "repeated_amount": 1, "shortfall": 2**70}
    documents = {"debit cd 1": more | {"envelope": "ab"}, "debits epoch": 2}
    with old.transaction() as connection:
        writer = migrations.Migration(connection, cipher=old.first_cipher())
        writer.put("withdrawals", [x | {"envelope": b""} for x in writer.rows("withdrawals")])
        for name, content in documents.items():
            sealed = writer.encrypt(json.dumps(content).encode(), {"name": name})
            writer.put("documents", [{"name": name, "sealed": sealed}])
    new = reopen(old)
    assert debits.unsettled(new) == [debits.Debit("cd", "1", "return", 1, 1, 1, b"\xab", **more)]
    assert debits.checked_epoch(new) == 2


def test_a_backup_leaves_the_key_files_of_0_3_0_alone(tmp_path):
    (tmp_path / "gateway.toml").touch()
    (tmp_path / "api-keys.json").write_text('{"keys": []}')
    with pytest.raises(ConfigurationError, match="Copy the whole directory"):
        commands.backup(tmp_path / "backup", tmp_path)
    assert (tmp_path / "api-keys.json").exists()


@pytest.mark.extended
@on_both
@pytest.mark.parametrize("version", [2])
def test_the_leases_of_0_4_0_are_kept(old):
    call = [7, "ab", "cd", 2**100, None, "too late"]
    sql(
        old,
        f"INSERT INTO leases VALUES ('status uncharged ab', '{json.dumps(call)}', 0, 1)",
        f"INSERT INTO leases VALUES ('payment a', '', 1, {2**40})",
    )
    upgraded = reopen(old)
    assert uncharged_calls.latest(upgraded, 9) == [uncharged_calls.UnchargedCall(*call)]
    assert not claim_payment(upgraded, "a", 60)


@pytest.mark.extended
@on_both
def test_a_failed_upgrade_changes_nothing(old, monkeypatch):
    def fail(*_):
        raise OSError(28, "No space left on device")

    before = contents(old)
    with monkeypatch.context() as patch:
        patch.setattr("tallystick_gateway.store.backup.copy_rows", fail)
        with pytest.raises(ConfigurationError, match=r"before-upgrade.*No space left"):
            reopen(old)
    with monkeypatch.context() as patch:
        patch.setattr(migrations, "STEPS", [*migrations.STEPS, fail])
        with pytest.raises(OSError, match="No space left"):
            reopen(old)
    with monkeypatch.context() as patch:
        patch.setenv(encryption.SECRET_VARIABLE, "w" * 32)
        with pytest.raises(ConfigurationError, match="does not match"):
            reopen(old)
    assert (contents(old), copies(old)) == (before, [])
    assert_whole(SECRETS, reopen(old))


@pytest.mark.extended
@on_both
def test_a_killed_upgrade_changes_nothing(old, repository_root):
    command = [sys.executable, "-m", "tests.apps.gateway.store.killed_upgrade", old.directory, "40"]
    assert int(subprocess.check_output(command, cwd=repository_root)) >= 4
    assert_whole(SECRETS, reopen(old))
    assert not any(old.directory.glob(".before-upgrade-*"))


def test_no_command_upgrades_under_a_running_gateway(old, tmp_path):
    lock = lock_directory(old.directory)
    run(old, "backup", tmp_path / "backup")
    for command in (["upgrade-database"], ["uncharged"], ["restore", tmp_path / "backup"]):
        with pytest.raises(ConfigurationError, match="earlier release is running"):
            run(old, *command)
    os.close(lock)


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["postgresql"])
def test_only_a_live_worker_of_a_replica_prevents_an_upgrade(old):
    insert = "INSERT INTO worker_status VALUES ('{} 0', '{}', 0, false, false, 0, '[]', '[]', {})"
    sql(
        old,
        insert.format(replica_id(old.directory), "killed here", 2**40),
        insert.format("a", "expired", 1),
        insert.format("b", "live", 2**40),
    )
    with pytest.raises(ConfigurationError, match=r"use it: 'live'\."):
        run(old, "upgrade-database")
    sql(old, "DELETE FROM worker_status WHERE name = 'live'")
    assert_whole(SECRETS, reopen(old))


@pytest.mark.parametrize("kind", ["postgresql"])
def test_a_replica_does_not_upgrade_by_itself(old):
    (old.directory / REPLICA_MARKER).touch()
    with pytest.raises(ConfigurationError, match="start the first gateway"):
        reopen(old)


@pytest.mark.extended
@on_both
@from_both_releases
def test_only_the_operator_upgrades_a_second_time(old, version, tmp_path):
    reopen(old)
    install(old, version, keeps_marker=True)
    for directory in [old.directory, tmp_path / "replica"] if old.is_remote else [old.directory]:
        with pytest.raises(ConfigurationError, match="gateway upgrade-database"):
            Database(directory)
    assert run(old, "upgrade-database")["copy"] == str(copies(old)[1])
    assert_whole(SECRETS, reopen(old))


@on_both
def test_even_the_operators_upgrade_binds_no_forged_row(old, caplog):
    sql(old, FORGED_CREDIT, "UPDATE api_keys SET is_lead = 1")
    if old.is_remote:  # a MAC omits default values
        sql(old, "ALTER TABLE api_keys ALTER is_lead SET DEFAULT '1'")
    run(old, "upgrade-database")
    upgraded = reopen(old)
    assert keys(upgraded).payer(SECRETS.key) is None
    assert [row["payment_id"] for row in upgraded.rows(schema.CREDITS)] == ["1"]
    assert "forged or altered row" in caplog.text


@pytest.mark.parametrize("version", [2])
@pytest.mark.parametrize("check", ["kept", "cleared", "old"])
def test_lowering_the_schema_version_binds_nothing(old, tmp_path, check):
    if check == "old":  # as when a whole old copy is put back
        (old.directory / "gateway.bound").touch()
    else:
        value = encryption.ciphers(old.directory)[0].check if check == "kept" else None
        with old.transaction() as connection:
            connection.execute(schema.STATE.update().values(secret_check=value))
        with pytest.raises(ConfigurationError, match="tampered"):
            run(old, "upgrade-database")
    with pytest.raises(ConfigurationError, match="tampered"):
        reopen(old)
    with pytest.raises(ConfigurationError, match="tampered"):
        restore(Database(tmp_path / "new"), old.path)


@pytest.mark.parametrize("version", first_in_ci([1, 2, 5]))
def test_an_old_backup_is_migrated_when_it_is_restored(old, tmp_path):
    back_up(old, file := tmp_path / "backup")
    original = file.read_bytes()
    restore(restored := Database(tmp_path / "new"), file)
    assert keys(restored).payer(SECRETS.key)[0] == "ann"
    assert file.read_bytes() == original  # the earlier release can still read it
    assert copies(restored) == []


@on_both
def test_a_process_writes_nothing_to_another_schema(database):  # noqa: F811
    store = keys(database)
    before = contents(database)
    for version in (len(migrations.STEPS) + 1, len(migrations.STEPS) - 1):
        sql(database, f"UPDATE gateway_state SET schema_version = {version}")
        for write in (
            lambda: store.make("ann", PAYER),
            lambda: claim_payment(database, "a", 60),
            lambda: status.write_problems(database, []),
        ):
            with pytest.raises(DatabaseUnavailable, match=f"now has schema version {version}"):
                write()
    sql(database, f"UPDATE gateway_state SET schema_version = {len(migrations.STEPS)}")
    assert contents(database) == before
    assert claim_payment(database, "a", 60)
