"""x402 claims and rate counters, also beside the rows that release 0.4.0 writes in `leases`."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import select
from tests.gateway.top_up.conftest import database, server  # noqa: F401 - fixtures

from tallystick_gateway.store import schema, uncharged_calls
from tallystick_gateway.store.admission import claim_payment, count_call, release_payment
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.maintenance import back_up, restore
from tallystick_gateway.store.uncharged_calls import UnchargedCall

pytestmark = pytest.mark.parametrize(
    "kind", ["sqlite", pytest.param("postgresql", marks=pytest.mark.thorough)]
)


@pytest.fixture
def store(database):  # noqa: F811
    set_time(database, 1_000)
    return database


def set_time(store, seconds):
    store.now_ns = lambda: seconds * 10**9


def execute(store, statement):
    with store.connect() as connection:
        result = connection.execute(statement)
        return result.all() if result.returns_rows else None


def write_lease(store, name, count=1, value=""):
    row = {"name": name, "value": value, "count": count, "expires_at": 1_030}
    execute(store, schema.LEASES.insert().values(row))


def test_one_of_several_concurrent_claims_succeeds(store):
    with ThreadPoolExecutor(4) as threads:
        claims = threads.map(lambda x: claim_payment(store, str(x // 4), 60), range(80))
    assert sum(claims) == 20


def test_a_payment_can_be_claimed_again_after_its_release_or_expiry(store):
    assert [claim_payment(store, "a", 60) for _ in range(2)] == [True, False]
    release_payment(store, "a")
    assert [claim_payment(store, "a", 60) for _ in range(2)] == [True, False]
    set_time(store, 1_060)
    assert claim_payment(store, "a", 60)


def test_a_claim_in_leases_blocks_a_payment_until_it_is_released(store):
    write_lease(store, "payment a")
    assert not claim_payment(store, "a", 60)
    execute(store, schema.LEASES.delete())
    assert claim_payment(store, "a", 60)
    assert execute(store, select(schema.LEASES)) == [("payment a", "", 1, 1_060)]


def test_a_claim_that_is_not_in_leases_blocks_a_payment(store):
    assert claim_payment(store, "a", 60)
    execute(store, schema.LEASES.delete())
    assert not claim_payment(store, "a", 60)


def test_a_rate_counter_includes_the_calls_in_leases_and_restarts_after_its_window(store):
    write_lease(store, "calls a", count=5)
    assert [count_call(store, x, 60) for x in "aba"] == [(6, 1_030), (1, 1_060), (7, 1_030)]
    set_time(store, 1_060)
    assert count_call(store, "a", 60) == (1, 1_120)


def test_pruning_deletes_only_expired_rows_and_keeps_uncharged_calls(store):
    call = [7, "ab", "cd", 2**100, None, "too late"]
    write_lease(store, "status uncharged ab", value=json.dumps(call))
    claim_payment(store, "old", 10)
    claim_payment(store, "new", 60)
    set_time(store, 1_040)
    store.prune()
    assert execute(store, select(schema.X402_CLAIMS.c.hold)) == [("new",)]
    assert execute(store, select(schema.LEASES.c.name)) == [("payment new",)]
    assert uncharged_calls.latest(store, 9) == [UnchargedCall(*call)]


def test_uncharged_calls_in_leases_are_in_the_next_backup(store, tmp_path):
    call = [7, "ab", "cd", None, "m", "too late"]
    write_lease(store, "status uncharged ab", value=json.dumps(call))
    back_up(Database(store.directory), tmp_path / "backup")
    restore(restored := Database(tmp_path, file=tmp_path / "restored"), tmp_path / "backup")
    assert uncharged_calls.latest(restored, 9) == [UnchargedCall(*call)]
