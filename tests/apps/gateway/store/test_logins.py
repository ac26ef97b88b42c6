"""The console's links and sessions, and the logins that a seller can hand out."""

from dataclasses import replace

import pytest
from tests.apps.gateway.store.sample_teams import (
    NOW_S,
    id_of,
    keys,
    last_entry,
    set_time,
    settings_of,
)

from tallystick import ConfigurationError
from tallystick_gateway.customers.logins import customer_login, origin_of, staff_login
from tallystick_gateway.store import logins
from tallystick_gateway.store.logins import Login, Logins, Role

__all__ = ["keys"]  # a fixture
SELLER = Login(Role.SELLER)


@pytest.fixture
def store(keys):
    return Logins(keys.database)


def link(store, login):
    return store.create_link("", login).partition("#")[2]


def test_a_link_works_once_for_15_minutes_and_is_no_session(keys, store, monkeypatch):
    login = Login(Role.CUSTOMER, "hash", "Ann", is_lead=True, person_id="7")
    used, late, raced = (link(store, login) for _ in range(3))
    assert last_entry(keys).details["expires_at"] == NOW_S + 900
    assert store.resume(used) is store.redeem_link(store.start(login)) is None
    set_time(keys, 899)
    assert [store.redeem_link(used) for _ in range(2)] == [login, None]
    row = store._find(raced, is_link=True)
    set_time(keys, 900)
    assert store.redeem_link(late) is None
    monkeypatch.setattr(store, "_find", lambda *_, **__: row)  # two requests have read it at once
    assert [store.redeem_link(raced) for _ in range(2)] == [login, None]


@pytest.mark.parametrize(
    "times_s", [[7_200], [7_199, 14_399], [*range(1_199, 43_200, 7_000), 43_200]]
)
def test_a_session_ends_after_two_idle_hours_or_twelve_in_all(keys, store, times_s):
    session = store.start(SELLER)
    for time_s in times_s:
        set_time(keys, time_s)
        assert store.resume(session) == (None if time_s == times_s[-1] else SELLER)


def test_a_surplus_session_ends_the_oldest_of_its_own_login(keys, store, monkeypatch):
    monkeypatch.setattr(logins, "MAX_SESSIONS_EACH", 2)
    sessions = [store.start(x) for x in (Login(Role.OPERATOR), replace(SELLER, subject="other"))]
    for time_s in range(1, 4):
        set_time(keys, time_s)
        sessions.append(store.start(SELLER))
    assert [bool(store.resume(x)) for x in sessions] == [True, True, False, True, True]


def test_logins_end_by_role_subject_person_and_time(keys, store):
    people = [replace(SELLER, person=each) for each in ("li", "Li (Li Wu)", "Liv")]
    others = [Login(Role.OPERATOR, "", "li"), Login(Role.SELLER, "other", "li")]
    sessions, unused = [*map(store.start, people + others)], link(store, SELLER)
    set_time(keys, 1)
    later = store.start(SELLER)
    assert store.end_all(replace(SELLER, person="Li")) == 2
    assert [*map(store.resume, sessions)] == [None, None, people[2], *others]
    assert store.end_all(SELLER, until=NOW_S) == 2
    assert (store.redeem_link(unused), store.resume(later)) == (None, SELLER)


def test_the_audit_log_has_the_logins_of_staff_and_of_people(keys, store):
    store.start(SELLER)
    assert last_entry(keys).subject == "seller"
    for name, is_lead in (("acme", False), ("ann", True)):
        store.start(Login(Role.CUSTOMER, keys.get(name).hash, "Li", is_lead))
        assert last_entry(keys).details.items() >= {("of", name), ("is_lead", True)}


def test_staff_get_logins_only_for_roles_and_providers_that_exist(keys):
    shop, hub = settings_of(keys), settings_of(keys, commission="2")
    for settings, role, name, subject in (
        (hub, Role.OPERATOR, "", ""),
        (hub, Role.PROVIDER, "lab", id_of("lab")),
        (shop, Role.PROVIDER, "hub", ""),
    ):
        assert staff_login(keys.database, settings, role, name, "Li") == Login(role, subject, "Li")
    for refused in (
        *((Role.PROVIDER, name) for name in ("", "hub", "gone")),
        *((Role.SELLER, "", person) for person in ("a\nb", "x" * 255)),
        (Role.SELLER, "lab"),
        (Role.CUSTOMER,),
        (Role.AUDITOR,),
    ):
        with pytest.raises(ConfigurationError):
            staff_login(keys.database, hub, *refused)


def test_a_customers_login_has_the_valid_key_of_the_named_member(keys):
    for *asked, name in (
        ("rival", None, "rival"),
        ("acme", "Ann@x.org", "ann"),
        ("solo", None, "solo"),
    ):
        assert customer_login(keys, *asked) == Login(Role.CUSTOMER, keys.get(name).hash)
    keys.set_terms("ben", {"expires_at": NOW_S})
    for refused in (["eve@x.org"], ["ben"], [None, "a\nb"]):
        with pytest.raises(ConfigurationError):
            customer_login(keys, "acme", *refused)


def test_links_lead_to_the_public_address_if_there_is_one(keys):
    for url, origin in ((None, "http://127.0.0.1:81"), ("https://a.test", "https://a.test")):
        assert origin_of(settings_of(keys, listen="[::]:81", console={"url": url})) == origin
