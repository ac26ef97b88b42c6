"""Who a request's caller is, and how a worker learns that an API key has changed."""

import threading
from contextlib import suppress
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from tests.apps.gateway.store.sample_teams import (
    NAMES,
    NOW_S,
    database,
    keys,
    name_or_error,
    set_time,
    settings_of,
    undone,
)

from tallystick_gateway import Restrictions, limits
from tallystick_gateway.api_keys import PREFIX
from tallystick_gateway.apis import CHAT, MESSAGES
from tallystick_gateway.billing.payer import ANONYMOUS
from tallystick_gateway.calls.authenticate import Authenticator
from tallystick_gateway.calls.named_member import named_member
from tallystick_gateway.calls.x402 import PAYMENT_HEADER
from tallystick_gateway.customers import key_cache
from tallystick_gateway.customers.idle_people import IdlePeople
from tallystick_gateway.customers.rate_limits import KeyRateLimits
from tallystick_gateway.problems.errors import ApiError, DatabaseUnavailable
from tallystick_gateway.store import admission, customers, key_changes
from tallystick_gateway.store.providers import ProviderStore

__all__ = ["database", "keys"]  # fixtures
ANN, INVALID = f"{PREFIX}ann", "invalid_api_key"


@pytest.fixture
async def cache(keys, database):
    made = key_cache.KeyCache(keys, database)
    await made.poll()
    return made


@pytest.fixture
def authenticator(keys, database, cache):
    idle = IdlePeople(database, settings_of(keys))
    return lambda x402=False: Authenticator(cache, idle, keys.database.now_ns, accepts_x402=x402)


@pytest.fixture
def callers(authenticator):
    async def callers(*names):
        requests = (authenticator().authenticate({"x-api-key": PREFIX + x}) for x in names)
        return [await name_or_error(each) for each in requests]

    return callers


async def test_a_caller_needs_a_key_or_asks_for_x402(authenticator):
    for headers, *expected in (  # without and with x402, whose callers have no name
        ({"authorization": f"bEarer  {ANN}", "x-api-key": f"{PREFIX}eve"}, "ann", "ann"),
        ({"authorization": f"Bearer {ANN}x", "x-api-key": ANN}, "ann", "ann"),
        ({"authorization": f"Bearer {ANN}x"}, INVALID, INVALID),
        ({"authorization": f"Basic {ANN}"}, INVALID, INVALID),
        ({"x-api-key": ANN, PAYMENT_HEADER: "p"}, "ann", ""),
        ({}, INVALID, ""),
    ):
        found = [await name_or_error(authenticator(x).authenticate(headers)) for x in (False, True)]
        assert found == expected, headers
    paying = await authenticator(x402=True).authenticate({PAYMENT_HEADER: "p"})
    assert (paying.principal, paying.payer) == (ANONYMOUS, None)


async def test_a_cached_key_follows_its_expiry_pause_and_end(keys, cache, callers):
    assert await callers(*NAMES) == [*NAMES]
    keys.restrict("ann", Restrictions(expires_at=NOW_S + 1))
    keys.revoke("ben")
    keys.rotate("solo")
    rival = customers.get(keys.database, "rival")
    for state, expected in (("paused", "customer_paused"), ("", "eve"), ("closed", INVALID)):
        key_changes.set_customer_state(keys.database, rival, state)
        await cache.poll()
        assert await callers("eve", "ann", "ben", "solo") == [expected, "ann", INVALID, INVALID]
    set_time(keys, 1)
    assert await callers("acme", "ann", "laptop", "copy") == ["acme", INVALID, INVALID, INVALID]
    assert cache.providers_revision == ProviderStore(keys.database).revision()
    await cache.poll()
    assert cache.providers_revision == ProviderStore(keys.database).revision()


async def test_a_cached_child_follows_the_terms_of_its_parent_alone(keys, cache, callers):
    child = keys.make_child(keys.get("copy"), "phone").removeprefix(PREFIX)
    await cache.poll()
    assert await callers(child) != [INVALID]
    keys.restrict("copy", Restrictions(expires_at=NOW_S))
    await cache.poll()
    assert await callers(child, "laptop") == [INVALID, "laptop"]


async def test_the_named_member_pays_within_the_terms_of_both_keys(keys, authenticator):
    own = {"models": ["a", "b"], "rate_limit": 7, "discount": 100, "expires_at": NOW_S + 1}
    ann = keys.set_terms("ann", own)
    wide = {"models": ["b", "c"], "rate_limit": 3, "discount": 900, "max_price": "input=2"}
    front_end = keys.set_terms("ben", wide | {"regions": ["eu"], "providers": ["lab"]})
    caller = await authenticator().act_for(front_end, "ann@x.org")
    narrowed = {"models": ("b",), "regions": ("eu",), "providers": ("lab",), "max_price": "input=2"}
    assert (caller.key, caller.front_end) == (replace(ann, **narrowed), front_end)
    assert (caller.payer.spend_key.hex(), caller.payer.discount) == (ann.spend_key, 100)
    set_time(keys, 1)
    for by, expected in ((front_end, "member_expired"), (keys.get("eve"), "unknown_member")):
        assert await name_or_error(authenticator().act_for(by, "ann@x.org")) == expected


def test_only_the_chosen_place_names_a_member():
    body = {"user": "Ann@X.org", "metadata": {"user_id": "ben"}}
    headers = [(b"x-other", b"eve"), (b"X-Who", b"cy")]
    assert named_member("user", CHAT, body, headers) == "ann@x.org"
    assert named_member("user", MESSAGES, body, headers) == "ben"
    assert named_member("header:x-who", MESSAGES, body, headers) == "cy"
    for values in ([], [b"cy", b"eve"], [b"*"], [b"c" + b" " * 255]):
        with pytest.raises(ApiError):
            named_member("header:x-who", CHAT, body, [(b"x-who", each) for each in values])


async def test_a_restore_or_too_many_changes_empty_the_cache(keys, cache, callers, monkeypatch):
    with undone(keys):
        lost = keys.rotate("ben").removeprefix(PREFIX)
        await cache.poll()
        assert await callers(lost) == ["ben"]
    await cache.poll()
    assert await callers(lost, "ann", "laptop") == [INVALID, "ann", "laptop"]
    monkeypatch.setattr(limits, "MAX_CACHE_ENTRIES", 1)
    keys.revoke("ann")
    await cache.poll()
    assert await callers("ann", "laptop") == [INVALID, INVALID]


async def test_no_key_works_during_an_outage_or_outlives_it(keys, cache, callers, monkeypatch):
    with undone(keys), monkeypatch.context() as patch:
        lost = keys.rotate("ben").removeprefix(PREFIX)
        assert await callers(lost) == ["ben"]
        patch.setattr(key_cache, "changes_since", Mock(side_effect=DatabaseUnavailable("down")))
        await cache.poll()
        with pytest.raises(DatabaseUnavailable):
            await callers(lost)
    await cache.poll()
    assert await callers(lost, "ben") == [INVALID, "ben"]


async def test_a_lookup_that_a_poll_overtakes_is_not_cached(keys, database, cache, callers):
    async def overtaken(work, _):
        found = work()
        keys.revoke("ben")
        await cache.poll()
        return found

    database.run = overtaken
    assert await callers("ben", "ben") == ["ben", INVALID]


@pytest.fixture
def two_cached_keys(monkeypatch):
    monkeypatch.setattr(limits, "MAX_CACHED_KEYS", 2)


@pytest.mark.usefixtures("two_cached_keys")
async def test_lookups_are_limited_but_cached_keys_need_none(database, callers, monkeypatch):
    async def slow(work, _):
        del database.run
        assert await callers("ann") == ["ann"]
        with pytest.raises(DatabaseUnavailable):
            await callers("ben")
        return work()

    monkeypatch.setattr(limits, "MAX_KEY_LOOKUPS", 1)
    await callers("ann", "ben", "ann", "solo", "unknown")
    database.run = slow
    assert await callers("eve") == ["eve"]


async def test_the_search_for_a_closed_customer_is_limited_too(cache, database, monkeypatch):
    monkeypatch.setattr(limits, "MAX_KEY_LOOKUPS", 0)
    monkeypatch.setattr(database, "run", run := AsyncMock())
    assert not await cache.is_of_closed_customer("00" * 32)
    run.assert_not_called()


async def test_a_key_shares_its_rate_limit_only_with_its_children(keys, database):
    keys.restrict("acme", Restrictions(rate_limit=2))
    counter = KeyRateLimits(database)
    for time_s, name, wait_s in (
        (0, "ann", 0),
        (1, "laptop", 0),
        (15, "ann", 45),
        (15, "ben", 0),
        (59, "laptop", 1),
        (60, "ann", 0),
    ):
        set_time(keys, time_s)
        assert await counter.count_call(keys.get(name)) == wait_s


async def test_a_surplus_call_is_refused_even_if_its_minute_has_just_ended(keys, database):
    database.run = AsyncMock(return_value=(2, NOW_S))
    assert await KeyRateLimits(database).count_call(replace(keys.get("ann"), rate_limit=1)) == 1


async def test_a_locked_counter_does_not_take_the_other_keys_threads(keys, database, monkeypatch):
    def count(*_):
        is_apart.append("retry" in threading.current_thread().name)
        if len(is_apart) == 1:
            raise DatabaseUnavailable("The row is locked.")
        return 0, 0

    counter, is_apart = KeyRateLimits(database), []
    monkeypatch.setattr(admission, "count_call", count)
    for name in ("ann", "ben", "ann", "ann"):
        with suppress(DatabaseUnavailable):
            await counter.count_call(keys.get(name))
    assert is_apart == [False, False, True, False]
