"""x402 claims and rate counters."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import select
from tests.apps.gateway.top_up.conftest import database, server  # noqa: F401 - fixtures

from tallystick_gateway.store import schema
from tallystick_gateway.store.admission import claim_payment, count_call, release_payment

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


def test_a_rate_counter_restarts_after_its_window(store):
    assert [count_call(store, x, 60) for x in "aba"] == [(1, 1_060), (1, 1_060), (2, 1_060)]
    set_time(store, 1_060)
    assert count_call(store, "a", 60) == (1, 1_120)


def test_pruning_deletes_only_expired_rows(store):
    claim_payment(store, "old", 10)
    claim_payment(store, "new", 60)
    set_time(store, 1_040)
    store.prune()
    assert execute(store, select(schema.X402_CLAIMS.c.hold)) == [("new",)]
