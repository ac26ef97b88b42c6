"""The gateway's SQLite database: migration, encryption, backups and rotation of the secret."""

import os
import re
import shutil
import sqlite3
from contextlib import closing

import pytest
from tests.apps.gateway.store.samples import KEY, PAYER, ROUTE

from tallystick import ConfigurationError
from tallystick.texts.settings_files import validate_settings
from tallystick_gateway import ApiKeys, Restrictions, Settings
from tallystick_gateway.settings import FILE_NAME, as_toml
from tallystick_gateway.store import migrations, replica_files
from tallystick_gateway.store.database import URL_VARIABLE, Database
from tallystick_gateway.store.directory import lock_directory
from tallystick_gateway.store.encryption import OLD_SECRET_VARIABLE, SECRET_VARIABLE
from tallystick_gateway.store.maintenance import back_up, restore, rotate_secret
from tallystick_gateway.store.providers import ProviderFile

pytestmark = pytest.mark.thorough

FILES = {"meter.key": b"private"}


def seed_of(directory, secret):
    return ApiKeys(directory).payer(secret)[1].signer.key.seed


def sql(directory, statement):
    with closing(sqlite3.connect(directory / "gateway.db")) as connection, connection:
        connection.execute(statement)


def test_a_stolen_database_cannot_spend(tmp_path, monkeypatch):
    monkeypatch.setenv(SECRET_VARIABLE, "s" * 32)
    secret = ApiKeys(tmp_path).make("ann", PAYER)
    stolen = b"".join(path.read_bytes() for path in tmp_path.iterdir())
    assert not any(
        x in stolen for x in (KEY.seed, KEY.seed.hex().encode(), secret.encode(), b"s" * 32)
    )
    for value, problem in (("", "is not set"), ("t" * 32, "not match"), ("t", "too short")):
        monkeypatch.setenv(SECRET_VARIABLE, value)
        with pytest.raises(ConfigurationError, match=problem):
            seed_of(tmp_path, secret)


def test_a_database_with_its_own_secret_keeps_an_existing_secret_file(tmp_path, monkeypatch):
    secret = ApiKeys(tmp_path).make("ann", PAYER)
    monkeypatch.setenv(SECRET_VARIABLE, "s" * 32)
    replica_files.replace(Database(tmp_path, file=tmp_path / "own.db", has_own_secret=True), FILES)
    monkeypatch.delenv(SECRET_VARIABLE)
    assert replica_files.read(Database(tmp_path, file=tmp_path / "own.db")) == FILES
    assert seed_of(tmp_path, secret) == KEY.seed


def test_a_backup_restores_and_the_secret_rotates(tmp_path, monkeypatch):
    old, new = tmp_path / "old", tmp_path / "new"
    secret = ApiKeys(old).make("ann", PAYER, Restrictions(regions=["eu"]))
    replica_files.replace(Database(old), FILES)
    back_up(Database(old), tmp_path / "backup")
    restore(Database(new), tmp_path / "backup")
    shutil.copy(old / "secret", new)
    assert ApiKeys(new).all() == ApiKeys(old).all()
    with pytest.raises(ConfigurationError, match="is not empty"):
        restore(Database(new), tmp_path / "backup")
    for value in ("1" * 32, "2" * 32):
        monkeypatch.setenv(OLD_SECRET_VARIABLE, "1" * 32)
        monkeypatch.setenv(SECRET_VARIABLE, value)
        running = ApiKeys(new)
        assert rotate_secret(Database(new)) == 2
        assert running.payer(secret) is not None
    monkeypatch.delenv(OLD_SECRET_VARIABLE)
    assert (seed_of(new, secret), replica_files.read(Database(new))) == (KEY.seed, FILES)
    assert [path.name for path in new.glob("secret*")] == ["secret.old"]


def test_a_database_is_migrated_once_and_a_newer_one_is_refused(tmp_path, monkeypatch):
    secret, steps = ApiKeys(tmp_path).make("ann", PAYER), []
    with monkeypatch.context() as patched:
        patched.setattr(migrations, "STEPS", [*migrations.STEPS, steps.append])
        assert seed_of(tmp_path, secret) == seed_of(tmp_path, secret)
    assert len(steps) == 1
    with pytest.raises(ConfigurationError, match=f"schema version {len(migrations.STEPS) + 1}"):
        ApiKeys(tmp_path)


def test_an_invalid_database_is_reported_without_its_password(tmp_path, monkeypatch):
    (tmp_path / "gateway.db").write_text("no database" * 100)
    with pytest.raises(ConfigurationError, match="not a database"):
        Database(tmp_path)
    monkeypatch.setenv(URL_VARIABLE, "mysql://me:hunter2@127.0.0.1/x")
    with pytest.raises(ConfigurationError, match="Expected postgresql") as caught:
        Database(tmp_path)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize("was_adopted", [False, True])
def test_a_restore_refuses_another_programs_table(tmp_path, was_adopted):
    back_up(Database(tmp_path / "old"), tmp_path / "backup")
    if was_adopted:
        Database(tmp_path).close()
        sql(tmp_path, "DROP TABLE credits")
    sql(tmp_path, "CREATE TABLE credits AS SELECT 1 AS id")
    with pytest.raises(ConfigurationError, match="`credits` that does not belong"):
        restore(Database(tmp_path), tmp_path / "backup")


def test_too_old_a_sqlite_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 22, 0))
    with pytest.raises(ConfigurationError, match=r"needs 3\.24"):
        Database(tmp_path)


def test_only_a_statement_for_postgresql_uses_returning(repository_root):
    """RHEL 9's SQLite does not have it."""
    files = (repository_root / "apps/gateway").rglob("*.py")
    use = re.compile(r"^[^#\n]*(\.returning\(|RETURNING)", re.MULTILINE)
    uses = {x.name: n for x in files if (n := len(use.findall(x.read_text())))}
    assert uses == {"admission.py": 1}


def test_upstreams_inherit_no_secret_and_no_prices_of_another_provider(tmp_path):
    own = ROUTE | {
        "secret_variable": "KEY",
        "prices": {"input": "1", "output": "2"},
        "region": "eu",
    }
    others = [
        {"upstream": "http://b/v1", "max_output": 3},
        {"upstream": "http://c", "provider": "c"},
    ]
    route = own | {"running_usage": True, "order": ["c"], "upstreams": others}
    others[0]["running_usage"] = False
    given = {"directory": tmp_path, "unit": "USD", "account": "a", "price_key": "k"}
    settings = Settings.model_validate(given | {"routes": {"m": route}})
    found = [
        (x.max_output, x.secret_variable, bool(x.prices), x.region) for _, x in settings.upstreams
    ]
    assert found == [(9, "KEY", True, "eu"), (3, "", True, None), (9, "", False, None)]
    (tmp_path / FILE_NAME).write_text(as_toml(settings))
    assert Settings.load(tmp_path).model_dump() == settings.model_dump()


@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"commission": "100"}, "commission"),
        ({"commission": 2.5}, "commission"),
        ({"name": "a\r\nb"}, "name"),
        ({"routes": {}}, "routes"),
        ({"routes": {"m": ROUTE | {"upstream": "http://a..b/v1"}}}, "invalid host name"),
        ({"routes": {"m": {"max_output": 1}}}, "routes.m: missing setting upstream"),
        ({"routes": {"m": ROUTE | {"order": "random"}}}, "routes.m.order"),
        ({"routes": {"m": ROUTE | {"upstreams": [{"upstream": "x"}]}}}, "upstreams.0.upstream"),
    ],
)
def test_invalid_hub_setting_is_named_in_the_error(tmp_path, change, field):
    given = {"directory": tmp_path, "unit": "USD", "account": "a", "routes": {"m": ROUTE}}
    with pytest.raises(ConfigurationError, match=field):
        validate_settings(Settings, given | change, "file")


def test_a_provider_file_that_could_not_be_read_back_is_refused():
    ids = {"name": "lab", "principal": "0" * 32, "account": "0" * 32, "meter_key": "0" * 64}
    many = {f"m{x}": ROUTE | {"upstream": f"http://127.0.0.1:{x}"} for x in range(1, 34)}
    for routes, problem in (
        ({"m": {"max_output": 1, "order": "price"}}, "no upstream"),
        (many, "32"),
        ({"m": ROUTE | {"image_tokens": 10**6}}, "image_tokens"),
    ):
        with pytest.raises(ConfigurationError, match=problem):
            validate_settings(ProviderFile, ids | {"routes": routes}, "file")


def test_key_files_are_not_taken_from_a_running_gateway_of_an_earlier_release(tmp_path):
    (tmp_path / "api-keys.json").write_text('{"keys": []}')
    lock = lock_directory(tmp_path)
    with pytest.raises(ConfigurationError, match="earlier release is running"):
        ApiKeys(tmp_path)
    os.close(lock)
    assert (tmp_path / "api-keys.json").exists()
    assert ApiKeys(tmp_path).all() == []
