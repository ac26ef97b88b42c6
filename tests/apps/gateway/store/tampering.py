"""A gateway's database that a test alters with plain SQL."""

import pytest
from tests.apps.gateway.store.samples import ACCOUNT, PAYER, ROUTE

from tallystick import SigningKey
from tallystick_gateway import ApiKeys, Restrictions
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
    server_keys,
    sign_ups,
    stripe_refunds,
)
from tallystick_gateway.store.admin_tokens import AdminTokens
from tallystick_gateway.store.codes import RedemptionCodes
from tallystick_gateway.store.float_cache import CachedTransfer, FloatCache, FloatCursor
from tallystick_gateway.store.key_scan import KnownMandates
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.lost_calls import LostCall, save_lost_calls
from tallystick_gateway.store.payments import Payments, backlog
from tallystick_gateway.store.providers import ProviderFile, ProviderStore

IDS = {"name": "lab", "principal": "0" * 32, "account": "1" * 32, "meter_key": "0" * 64}
LAB = ProviderFile.model_validate(IDS | {"routes": {"m": ROUTE}})
LOST_CALL = LostCall(9, 8, "ab", "lab", "ann", "cd", "ef", "m", {"input": 1}, -(2**70))
FORGED_CREDIT = (
    "INSERT INTO credits (source, payment_id, account, amount, note, created_at_ns, sequence, "
    f"failure, envelope) VALUES ('bank', 'x', '{'ee' * 16}', '500', '', {2**62}, 0, '', '')"
)


@pytest.fixture
def store(database):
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
