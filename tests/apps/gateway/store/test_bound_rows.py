"""Write access to the database, without its secret, creates and alters nothing that counts."""

import pytest
from sqlalchemy import Column, MetaData, Table, Text, select
from tests.apps.gateway.store.samples import ACCOUNT
from tests.apps.gateway.store.tampering import (
    FORGED_CREDIT,
    LAB,
    assert_whole,
    keys,
    sql,
    store,
)
from tests.apps.gateway.top_up.conftest import SECRET, database, server  # noqa: F401 - fixtures

from tallystick_gateway import Restrictions
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.problems.errors import CodeExpired
from tallystick_gateway.store import (
    schema,
)
from tallystick_gateway.store.changes import changes_since
from tallystick_gateway.store.codes import RedemptionCodes
from tallystick_gateway.store.database import URL_VARIABLE, Database
from tallystick_gateway.store.encryption import OLD_SECRET_VARIABLE, SECRET_VARIABLE, Cipher
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.maintenance import back_up, restore, rotate_secret
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.store.providers import ProviderStore

__all__ = ["store"]  # fixtures

pytestmark = pytest.mark.parametrize(
    "kind", ["sqlite", pytest.param("postgresql", marks=pytest.mark.thorough)]
)


def altered(value):
    if isinstance(value, bool):
        return not value
    return value + type(value)(b"x" if isinstance(value, bytes) else 1)


@pytest.mark.thorough
def test_no_column_of_a_bound_table_can_be_altered(store, caplog):
    for table in schema.BOUND:
        with store.connect() as connection:
            row = dict(connection.execute(select(table)).mappings().first())
            connection.execute(table.delete())
            connection.execute(table.insert(), row)
        for name, value in row.items():
            new = ["x"] if isinstance(value, list | dict) else altered(value)
            for values, count in ((row | {name: new}, 0), (row, 1)):
                with store.connect() as connection:
                    connection.execute(table.update().values(values))
                assert len(store.rows(table)) == count, (table.name, name)
        assert f"altered row in the gateway's database: {table.name} " in caplog.text
    assert_whole(store, store)


def test_forged_rows_grant_nothing_and_hide_nothing(store, caplog):
    codes, providers = RedemptionCodes(store), ProviderStore(store)
    sql(
        store,
        FORGED_CREDIT,
        "INSERT INTO logins SELECT "
        f"'{hash_of('mine')}', is_link, role, subject, created_at, expires_at, mac, is_lead, "
        "person, person_id FROM logins",
        "INSERT INTO providers SELECT 'a', name, sealed, is_removed, is_suspended, totals, 0, 999, "
        "mac FROM providers",
    )
    assert Logins(store).resume("mine") is None
    assert Logins(store).resume(store.cookie) == Login(Role.SELLER)
    assert_whole(store, store)
    assert caplog.text.count("credits 'bank' 'x'") == 1

    revision, before, _ = changes_since(store, -1)
    providers.update_terms(LAB.account, lambda terms: terms | {"price": 2})
    assert changes_since(store, revision)[1] > before
    assert Payments(store).record("bank", "x", ACCOUNT, 9, "")
    assert Payments(store).get("bank", "x")[0].amount == 9

    payment_id = codes.look_up(store.code)[0]
    codes.revoke("batch")
    sql(store, FORGED_CREDIT.replace("'bank', 'x'", f"'code', '{payment_id}'"))
    with pytest.raises(CodeExpired):
        codes.look_up(store.code)


def test_a_change_does_not_bind_an_altered_row(store):
    keys(store).make_child(keys(store).get("ann"), "laptop")
    sql(store, "UPDATE api_keys SET is_lead = true WHERE label = 'laptop'")
    keys(store).restrict("ann", Restrictions(rate_limit=5))
    assert [(x.name, x.rate_limit) for x in keys(store).all()] == [("ann", 5)]


@pytest.mark.extended
def test_unreadable_values_do_not_fail_a_query(store):
    if store.is_remote:
        sql(store, "INSERT INTO replica_files VALUES ('other', 'x', NULL)")
    else:
        sql(
            store,
            "INSERT INTO providers VALUES (CAST(x'ff' AS TEXT), 1, 'x', 'y', 2, '{', 'z', 'z', 7)",
        )
    assert_whole(store, store)
    back_up(store, store.directory / "backup")


def test_a_redefined_comparison_matches_no_other_key(store):
    if store.is_remote:
        sql(
            store,
            "CREATE DOMAIN anything AS text",
            "CREATE FUNCTION yes(anything, varchar) RETURNS boolean RETURN true",
            "CREATE OPERATOR = (LEFTARG = anything, RIGHTARG = varchar, FUNCTION = yes)",
            "ALTER TABLE api_keys ALTER hash TYPE anything",
        )
    else:
        names = ", ".join(
            "hash COLLATE NOCASE AS hash" if x == "hash" else x
            for x in schema.API_KEYS.columns.keys()  # noqa: SIM118
        )
        sql(
            store,
            "ALTER TABLE api_keys RENAME TO hidden",
            f"CREATE VIEW api_keys AS SELECT {names} FROM hidden",
        )
    wrong = hash_of(store.key).upper()
    assert len(store.rows(schema.API_KEYS, schema.API_KEYS.c.hash == wrong)) == 1
    assert keys(store).find_by_hash(wrong) is None


@pytest.mark.extended
def test_maintenance_keeps_genuine_rows_and_launders_none(store, tmp_path, monkeypatch):
    sql(store, FORGED_CREDIT)
    with store.connect() as connection:
        connection.execute(schema.CREDITS.update().values(envelope=b""))
    monkeypatch.setenv(OLD_SECRET_VARIABLE, SECRET)
    monkeypatch.setenv(SECRET_VARIABLE, "n" * 32)
    rotate_secret(store)
    monkeypatch.delenv(OLD_SECRET_VARIABLE)
    assert_whole(store, Database(store.directory))
    assert Logins(store).resume(store.cookie)
    with monkeypatch.context() as patched:  # without the secret, the forged row is copied
        patched.delenv(SECRET_VARIABLE)
        back_up(store, tmp_path / "backup")
        patched.delenv(URL_VARIABLE, raising=False)
        restore(restored := Database(tmp_path / "new"), tmp_path / "backup")
    assert_whole(store, restored)


def test_clearing_the_check_binds_nothing(store):
    sql(store, FORGED_CREDIT, "UPDATE gateway_state SET secret_check = NULL")
    assert_whole(store, Database(store.directory))


def test_a_new_column_with_a_default_keeps_the_mac(kind):
    old = Table("t", MetaData(), Column("a", Text))
    new = Table("t", MetaData(), Column("a", Text), Column("b", Text, server_default=""))
    macs = [Cipher(kind).mac(x, {"a": "1", "b": b}) for x, b in ((old, ""), (new, ""), (new, "2"))]
    assert macs[0] == macs[1] != macs[2]
