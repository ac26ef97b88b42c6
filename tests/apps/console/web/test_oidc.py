"""Which answers of an identity provider log somebody in, and as whom. No request is sent."""

import json
import re
import time

import httpx
import pytest
import requests
from joserfc import jwt
from joserfc.jwk import ECKey
from requests.adapters import HTTPAdapter
from requests.utils import select_proxy
from tests.apps.console.browsing import text
from tests.apps.console.in_process import web
from tests.apps.gateway.store.sample_teams import (
    id_of,
    keys,
    set_time,
    settings_of,
)
from tests.proto.private_network import clear_network_settings

from tallystick_console import limits
from tallystick_console.errors import IdentityProviderError
from tallystick_console.web.oidc import IdentityProvider
from tallystick_console.web.oidc_session import ProviderSession
from tallystick_gateway.api_keys import PREFIX
from tallystick_gateway.customers import people
from tallystick_gateway.customers.matching import Person
from tallystick_gateway.settings.oidc import Oidc
from tallystick_gateway.store import customers, key_changes
from tallystick_gateway.store.logins import Role
from tallystick_proto.transport.http_settings import http_settings

__all__ = ["keys", "web"]  # fixtures
ISSUER = "https://localhost"
KEY, OTHER_KEY = (ECKey.generate_key(parameters={"kid": "1"}) for _ in range(2))
OIDC = Oidc(
    issuer=ISSUER,
    client_id="shop",
    secret_variable="",
    pause_after_days=1,
    sellers=["admins"],
    operators=["sre"],
    teams={
        "acme": {"members": ["staff"], "leads": ["leads"], "creates_keys": False},
        "rival": {"members": ["rivals"]},
    },
)


@pytest.fixture(autouse=True)
def answers(monkeypatch):
    """The provider's answers by path; None if it is down. A code is its own ID token."""
    endpoints = "authorization_endpoint", "token_endpoint", "jwks_uri"
    metadata = {"issuer": ISSUER, "id_token_signing_alg_values_supported": ["ES256"]}
    answers = {
        "openid-configuration": metadata | {x: f"{ISSUER}/{x}" for x in endpoints},
        "jwks_uri": {"keys": [KEY.as_dict(private=False)]},
    }

    def send(_, request, **__):
        if form := httpx.QueryParams(request.body):
            answers["form"] = form
        token = {"access_token": "a", "token_type": "Bearer", "id_token": form.get("code")}
        if (body := answers.get(request.url.rpartition("/")[2], token)) is None:
            raise requests.ConnectionError
        response = requests.Response()
        response.status_code, response._content = 200, json.dumps(body).encode()
        return response

    monkeypatch.setattr(requests.Session, "send", send)
    return answers


def callback(authorization_url, key=KEY, **changes):
    asked, now = httpx.URL(authorization_url).params, int(time.time())
    assert asked["code_challenge_method"] == "S256"
    claims = {"iss": ISSUER, "aud": "shop", "iat": now, "exp": now + 600, "nonce": asked["nonce"]}
    claims |= {"sub": "1", "email": "ann@x.org", "email_verified": True, "name": "Ann"}
    claims = {x: y for x, y in (claims | {"groups": ["admins"]} | changes).items() if y is not None}
    return {"state": asked["state"], "code": jwt.encode({"alg": "ES256", "kid": "1"}, claims, key)}


def claims_of(provider, **changes):
    try:
        code = callback(provider.authorization_url("back", "flow"), **changes)["code"]
        return provider.claims("back", "flow", code)
    except IdentityProviderError:
        return None


@pytest.fixture
def log_in(web, keys):
    web.console.settings = settings_of(keys, console={"oidc": OIDC})

    async def log_in(groups, choice="", **claims):
        browser = await web.visit()
        await browser.get("/oidc", **{"as": choice})
        query = callback(
            browser.response.headers["location"], groups=groups and groups.split(), **claims
        )
        await browser.get("/oidc/callback", **query)
        return browser

    return log_in


def test_a_token_is_for_this_client_and_flow_and_has_a_current_signature(answers):
    provider = IdentityProvider(OIDC)
    for changes in (
        {"iss": "https://other.test"},
        {"aud": "other"},
        {"aud": ["shop", "other"]},
        {"exp": 1},
        {"nonce": "other"},
        {"nonce": None},
        {"key": OTHER_KEY},
        {"sub": ""},
        {"sub": 7},
    ):
        assert claims_of(provider, **changes) is None, changes
    assert claims_of(provider)["sub"] == "1"
    for published in ([OTHER_KEY.as_dict(private=False)], []):
        answers["jwks_uri"] = {"keys": published}
        assert claims_of(provider) is None


def test_user_info_adds_what_a_token_lacks(answers):
    answers["openid-configuration"]["userinfo_endpoint"] = f"{ISSUER}/info"
    more = {"groups": ["sre"], "name": "Ann Li", "email_verified": True}
    answers["info"], provider = more | {"sub": "1", "email": "ann@x.org"}, IdentityProvider(OIDC)
    for name, value in more.items():
        assert claims_of(provider, **{name: None})[name] == value
    assert claims_of(provider, sub="2", groups=None) is None
    assert claims_of(provider, sub="2")  # a complete token does not depend on UserInfo
    answers["info"] = None
    assert [bool(claims_of(provider, **{name: None})) for name in more] == [False, True, True]


def test_discovery_decides_how_the_secret_is_sent_but_cannot_turn_off_tls(answers, monkeypatch):
    monkeypatch.setattr(limits, "OIDC_DISCOVERY_S", -1)
    monkeypatch.setenv("CLIENT_SECRET", "s")
    metadata = answers["openid-configuration"]
    provider = IdentityProvider(OIDC.model_copy(update={"secret_variable": "CLIENT_SECRET"}))
    for methods, in_form in (
        (None, None),
        (["client_secret_basic"], None),
        (["client_secret_post"], "s"),
    ):
        metadata["token_endpoint_auth_methods_supported"] = methods
        assert claims_of(provider)
        assert answers["form"].get("client_secret") == in_form
    assert claims_of(IdentityProvider(OIDC))
    assert "client_secret" not in answers["form"]
    metadata["jwks_uri"] = "http://localhost/jwks_uri"
    assert claims_of(provider) is None
    metadata["issuer"] = "http://localhost"
    plain = IdentityProvider(OIDC.model_copy(update={"issuer": "http://localhost"}))
    assert claims_of(plain, iss="http://localhost")
    monkeypatch.setattr(limits, "MAX_OIDC_REQUESTS", 0)
    assert claims_of(IdentityProvider(plain.settings), iss="http://localhost") is None


@pytest.mark.usefixtures("log_in")
async def test_a_callback_works_once_and_only_in_its_browser(web, answers):
    own, other, copy, new = [await web.visit() for _ in range(4)]
    for browser in (own, other):
        await browser.get("/oidc")
    copy.http.cookies, query = own.http.cookies, callback(own.response.headers["location"])
    without_flow = callback(web.console.identity_provider.authorization_url("back", ""))
    signing_keys, answers["jwks_uri"] = answers["jwks_uri"], None
    assert await own.get("/oidc/callback", **query) == 503
    assert await own.get("/oidc/callback", **query | {"code": ""}) == 401
    answers["jwks_uri"] = signing_keys
    for browser, changes, status in (
        (new, without_flow, 401),
        (other, {}, 401),
        (own, {}, 303),
        (copy, {}, 401),
        (copy, {"state": "new"}, 401),
    ):
        assert await browser.get("/oidc/callback", **query | changes) == status
    assert [*own.http.cookies] == ["tallystick"]


async def test_groups_give_roles_and_a_login_ends_the_sessions_in_lost_ones(web, keys, log_in):
    async def roles():
        return [
            x and (x.role, x.subject, x.is_lead) for x in [await web.login_of(y) for y in sessions]
        ]

    member, lead = ((Role.CUSTOMER, keys.get("ann").hash, each) for each in (False, True))
    seller, operator = (Role.SELLER, "", False), (Role.OPERATOR, "", False)
    sessions = [
        await log_in("staff"),
        await log_in("leads admins", id_of("acme")),
        await log_in("leads admins sre", "seller"),
        await log_in("sre", sub="2"),
    ]
    assert await roles() == [member, lead, seller, operator]
    assert (await log_in("staff admins")).response.status_code == 200  # it offers a choice
    assert await roles() == [member, None, seller, operator]
    assert (await log_in("sre rivals", "seller")).response.status_code == 403
    assert await roles() == [None, None, None, operator]
    assert (await log_in(None, sub="2")).response.status_code == 403
    assert await web.login_of(sessions[-1]) is None
    for time_s, status in ((86_399, 303), (86_400, 401)):
        set_time(keys, time_s)
        assert await sessions[0].post("/login", secret=f"{PREFIX}laptop") == status


async def test_a_login_makes_no_member_of_a_stranger_or_of_a_removed_person(keys, log_in):
    assert (await log_in("staff")).response.status_code == 303
    assert (await log_in("leads", sub="2")).response.status_code == 400  # with Ann's address
    keys.revoke("ann")
    for groups, subject in (("leads", "1"), ("staff", "3"), ("rivals", "4")):
        browser = await log_in(groups, sub=subject, email="new@x.org", name="New")
        assert browser.response.status_code == 400
    key_changes.set_customer_state(keys.database, customers.get(keys.database, "rival"), "closed")
    person = Person.of({"sub": "1", "groups": ["leads", "rivals"]}, OIDC)
    found = people.access_of(person, OIDC, keys.database).teams.values()
    assert [(x.team.name, x.may_join) for x in found] == [("acme", True)]


def test_a_login_still_uses_the_all_proxy_of_requests(monkeypatch):
    clear_network_settings(monkeypatch)
    monkeypatch.setattr(HTTPAdapter, "send", lambda *_, proxies: select_proxy(ISSUER, proxies))
    adapter, proxy = ProviderSession().get_adapter(ISSUER), "http://localhost:1"
    assert adapter.send(requests.Request("GET", ISSUER), proxies={"all": proxy}) == proxy


def test_a_bundle_of_requests_replaces_the_systems_cas():
    request = requests.Request("GET", ISSUER)
    pool_for = ProviderSession().get_adapter(ISSUER).build_connection_pool_key_attributes
    found = [pool_for(request, verify)[1].get("ssl_context") for verify in (True, "ca.pem")]
    assert found == [http_settings(ISSUER, library="requests").tls, None]


async def test_a_person_is_offered_only_their_own_roles(web, log_in):
    web.render_pages()
    page = (await log_in("sre rivals")).response.text
    assert [*map(text, re.findall('<a class="button" href="[^"]*as=.*?</a>', page))] == [
        "Operator",
        "rival",
    ]
