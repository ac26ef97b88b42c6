"""Write access to the database, without its secret, creates and alters nothing that counts."""

import pytest
from sqlalchemy import Column, MetaData, Table, Text, select
from tests.gateway.store.test_database import ACCOUNT, PAYER, ROUTE
from tests.gateway.top_up.conftest import SECRET, database, server  # noqa: F401 - fixtures

from tallystick import SigningKey
from tallystick_gateway import ApiKeys, Restrictions
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.errors import CodeExpired
from tallystick_gateway.hub.commission_progress import CommissionCursor
from tallystick_gateway.store import (
    custody_seed,
    customers,
    debits,
    members,
    name_owner,
    people,
    provider_records,
    replica_files,
    schema,
    server_keys,
    sign_ups,
    stripe_refunds,
)
from tallystick_gateway.store.admin_tokens import AdminTokens
from tallystick_gateway.store.changes import changes_since
from tallystick_gateway.store.codes import RedemptionCodes
from tallystick_gateway.store.database import URL_VARIABLE, Database
from tallystick_gateway.store.encryption import OLD_SECRET_VARIABLE, SECRET_VARIABLE, Cipher
from tallystick_gateway.store.float_cache import CachedTransfer, FloatCache, FloatCursor
from tallystick_gateway.store.key_scan import KnownMandates
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.lost_calls import LostCall, save_lost_calls
from tallystick_gateway.store.maintenance import back_up, restore, rotate_secret
from tallystick_gateway.store.payments import Payments, backlog
from tallystick_gateway.store.providers import ProviderFile, ProviderStore

pytestmark = pytest.mark.parametrize(
    "kind", ["sqlite", pytest.param("postgresql", marks=pytest.mark.thorough)]
)
IDS = {"name": "lab", "principal": "0" * 32, "account": "1" * 32, "meter_key": "0" * 64}
LAB = ProviderFile.model_validate(IDS | {"routes": {"m": ROUTE}})
LOST_CALL = LostCall(9, 8, "ab", "lab", "ann", "cd", "ef", "m", {"input": 1}, -(2**70))
FORGED_CREDIT = (
    "INSERT INTO credits (source, payment_id, account, amount, note, created_at_ns, sequence, "
    f"failure, envelope) VALUES ('bank', 'x', '{'ee' * 16}', '500', '', {2**62}, 0, '', '')"
)


@pytest.fixture
def store(database):  # noqa: F811
    """A database with one row in each bound table, and the secrets that open them."""
    (database.directory / "gateway.toml").touch()
    database.key = keys(database).make("ann", PAYER, Restrictions(models=["模型"]))
    database.cookie = Logins(database).start(Login(Role.SELLER))
    (database.code,) = RedemptionCodes(database).create(5, 1, 0, "", "batch")
    ProviderStore(database).add(LAB, {"price": 1})
    Payments(database).record("bank", "1", ACCOUNT, 7, "")
    sign_ups.allow(database, ["codes"])
    debits.swap(database, None, debits.Debit("cd", "1", "return", 1, 1, 1))
    with database.change() as change:
        people.save(change, people.Binding("cd", "ab", "ef", "https://login.test", 1))
        members.save_owner(database, change, "cd", SigningKey(bytes(32)))
        server_keys.save(change, "http://127.0.0.1:1/v1", "key")
    name_owner.save(database, LAB.signer(LAB.meter_key))
    sign_ups.invite(database, "Ann", 1)
    AdminTokens(database).create("shop", ["all"])
    transfer = CachedTransfer("ab", "f", "cd", "1", 1, 1)
    FloatCache(database, "f").advance(FloatCursor(), FloatCursor(1), [transfer], [], is_last=True)
    debits.reopen(database, 1, 0, 1)
    custody_seed.update(database, lambda new: new)
    replica_files.replace(database, {"meter.key": b"private"})
    stripe_refunds.save(database, "pi_1", stripe_refunds.RefundTotals(5))
    provider_records.save_cards(database, LAB.account, ["ab"], "")
    provider_records.save_commission(database, LAB.account, CommissionCursor().encode())
    provider_records.claim_signed_link(database, LAB.account, 1)
    KnownMandates(database).forget_successor(bytes(16))
    save_lost_calls(database, [LOST_CALL])
    return database


def keys(store):
    return ApiKeys(store.directory, database=store)


def sql(store, *statements):
    with store.transaction() as connection:
        for statement in statements:
            connection.exec_driver_sql(statement)


def assert_whole(store, opened):
    assert keys(opened).payer(store.key)[0] == "ann"
    assert customers.account_of(opened, "ann") == ACCOUNT
    assert RedemptionCodes(opened).look_up(store.code)[1] == 5
    assert [(x.file, x.terms) for x in ProviderStore(opened).all()] == [(LAB, {"price": 1})]
    assert [x.amount for x in Payments(opened).page(None, 1, None, only_open=True)] == [7]
    assert backlog(opened).pending_count == 1 + len(debits.pending(opened))
    assert sign_ups.allowed(opened) == ["codes"]


def altered(value):
    if isinstance(value, bool):
        return not value
    return value + type(value)(b"x" if isinstance(value, bytes) else 1)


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
