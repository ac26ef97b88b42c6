"""Who may change which key, and the other rules for customers that need no ledger."""

from contextlib import nullcontext
from dataclasses import replace

import pytest
from tests.apps.gateway.store.sample_teams import (
    NOW_S,
    id_of,
    keys,
    set_time,
    settings_of,
)
from tests.apps.gateway.store.samples import PAYER, ROUTE

from tallystick import InvalidArgument
from tallystick_gateway import Restrictions
from tallystick_gateway.customers import acting, removal, rules, sign_up
from tallystick_gateway.customers.discounts import read_discount
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.rules import Actor, NewMember
from tallystick_gateway.customers.teams import Teams
from tallystick_gateway.problems.errors import NameTaken, Rejected
from tallystick_gateway.store import customer_leases, customers, key_rows, members, sign_ups

__all__ = ["keys"]  # a fixture


@pytest.mark.parametrize(
    ("name", "is_lead", "expected"),
    [  # the keys that it manages; revokes; rotates
        ("acme", True, "ann ben laptop copy; acme ann ben laptop copy; acme ann ben"),
        ("ben", True, "ann ben laptop copy; ann ben laptop copy; ann ben"),
        ("ann", False, "; ann laptop; ann laptop"),
        ("laptop", False, "; laptop; laptop"),
        ("solo", True, "; solo; solo"),
    ],
)
def test_a_login_reaches_its_own_keys_and_the_members_that_it_leads(keys, name, is_lead, expected):
    by, every = Actor(keys.get(name), is_lead), keys.all()
    checks = rules.may_manage, rules.may_revoke, rules.may_rotate
    assert "; ".join(" ".join(x.name for x in every if may(by, x)) for may in checks) == expected


def test_a_spend_key_ends_with_its_last_api_key_unless_only_the_owner_could_replace_it(keys):
    for name, by in (("ann", "acme"), ("ben", "acme"), ("eve", "rival"), ("solo", None)):
        removal.revoke(keys, name, by and Actor(keys.get(by), is_lead=True))
        assert members.find(keys.database, id_of(name)).is_retiring == (name in {"ben", "solo"})


def test_leads_cannot_hide_that_a_leaked_key_made_their_keys(keys):
    teams = Teams(None, keys, settings_of(keys))
    for by, name in (("acme", "ann"), ("ann", "ben")):
        teams.rotate_key(keys.get(name), Actor(keys.get(by), is_lead=True))
    with pytest.raises(Rejected, match="made with this key"):
        teams.rotate_key(keys.get("ann"), Actor(keys.get("ben"), is_lead=True))
    for name, made in (("ben", ["ann", "ben"]), ("ann", [])):
        teams.rotate_key(keys.get(name), Actor(keys.get("ann"), True, is_single_sign_on=True))
        assert [each.name for each in keys.made_with(keys.get("acme"))] == made


def test_a_front_end_is_an_active_member_without_a_budget(keys):
    ben, others = keys.get("ben"), map(keys.get, ("acme", "laptop", "copy"))
    acting.require_eligible(ben, {"daily": None})
    for key in (ben, replace(ben, revoked_at=1), *others):
        with pytest.raises(Rejected):
            acting.require_eligible(key, {"daily": None, "total": 0} if key is ben else {})


def test_a_front_end_names_members_in_no_secret_header():
    sources = " None", "USER", "header: X-Who"
    assert [*map(acting.read_source, sources)] == ["", "user", "header:x-who"]
    for header in ("", "a b", "Authorization", "cookie", "proxy-authorization", "x-api-key"):
        with pytest.raises(Rejected):
            acting.read_source(f"header:{header}")


def test_a_key_that_is_created_again_keeps_its_terms_and_gains_no_role(keys):
    (old,) = key_rows.select(keys.database, name="solo")
    previous = replace(old.stored, revoked_at=1, acts_for="user", terms={"rate_limit": 3})
    _, key = rules.admit(old.customer, old.member, previous, NewMember(""), None)
    assert (key.acts_for, key.terms, key.is_lead) == ("user", {"rate_limit": 3}, False)
    with pytest.raises(Rejected):
        rules.admit(old.customer, old.member, previous, NewMember("", {"daily": 1}), None)
    again = [x.name for x in keys.all() if rules.is_created_again(x, NewMember(""))]
    assert again == ["ann", "ben", "eve", "solo"]


def test_creating_an_expired_key_again_revives_no_other_key(keys):
    for name, left_s, is_lifted in (("ben", 0, True), ("eve", 1, False), ("ann", 0, False)):
        keys.set_terms(name, {"expires_at": NOW_S + left_s})
        (old,) = key_rows.select(keys.database, id=keys.revoke(name).id)
        new = rules.without_past_expiry(NewMember(""), old, key_rows.select(keys.database), NOW_S)
        assert ("expires_at" in new.restrictions.model_fields_set) == is_lifted


def test_a_discount_is_below_100_percent_and_applies_to_no_rate_card(keys):
    priced = ROUTE | {"prices": {"input": "1", "output": "2"}}
    banded = ROUTE | {"prices": priced["prices"] | {"input_above_1000": "3"}}
    routes = {"m": priced, "banded": banded, "card": ROUTE, "resold": ROUTE | {"provider": "lab"}}
    settings, ann = settings_of(keys, routes=routes), keys.get("ann")
    for models, providers, percent, expected in (
        ("m of-gone", "", "99.99%", 9_999),
        ("m resold of-lab", "hub", "2.5", 250),
        ("", "", "0", 0),
        ("m", "", "100", None),
        ("banded", "", "1", None),
        ("card", "hub", "1", None),
        ("of-lab", "", "1", None),
    ):
        key = replace(ann, models=models.split(), providers=providers.split())
        with pytest.raises(InvalidArgument) if expected is None else nullcontext():
            assert read_discount(keys.database, settings, key, percent) == expected


@pytest.mark.parametrize("ceiling", ["input=2,outptu=8", "input=2,input=9", "2"])
def test_a_mistyped_price_ceiling_is_not_dropped(ceiling):
    with pytest.raises(ValueError, match="max_price"):
        Restrictions(max_price=ceiling)


def test_a_customers_lease_lasts_20_seconds_from_its_holders_last_extension(keys):
    database = keys.database
    assert all(customer_leases.acquire(database, each, f"holder of {each}") for each in "abc")
    set_time(keys, 5)
    customer_leases.extend(database, "holder of b")
    customer_leases.release(database, "holder of c")
    for time_s, free in ((20, "c"), (25, "a"), (26, "b")):
        set_time(keys, time_s)
        assert [x for x in "abc" if customer_leases.acquire(database, x, "next")] == [free]


async def test_an_invited_customer_gets_its_terms_and_not_anothers_name(keys):
    invite, used = Customers(None, keys, settings_of(keys)).create_invited, []
    details = CustomerDetails("new", restrictions=Restrictions(rate_limit=3))
    keys.revoke("rival")
    with pytest.raises(NameTaken):
        await invite(replace(details, name="rival"), PAYER, "ab", lambda: used.append("rival"))
    assert keys.payer(await invite(details, PAYER, "ab", lambda: used.append("new")))[0] == "new"
    team = customers.get(keys.database, "new")
    assert (team.team_key, keys.get("new").rate_limit, used) == ("ab", 3, ["new"])


def test_a_sign_up_holds_its_code_and_gets_no_name_that_grants_something(keys):
    oidc = {"issuer": "https://login.test", "client_id": "shop", "teams": {"planned": {}}}
    service = Customers(None, keys, settings_of(keys, register_key="k", console={"oidc": oidc}))
    sign_ups.allow(keys.database, ["invitations"])
    _, code = sign_ups.invite(keys.database, "", 1)
    keys.revoke("ben")
    for time_s, name, is_held in (
        (0, "Planned!", False),
        (0, "ben", False),
        (0, "new", True),
        (59, "new", False),
        (60, "new", True),
    ):
        set_time(keys, time_s)
        with nullcontext() if is_held else pytest.raises(Rejected):
            sign_up._hold(service, code, CustomerDetails(name))
