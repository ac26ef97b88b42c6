"""OpenID Connect on two replicas under a sub-path, with a provider that can fail and lie."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import httpx
import pytest
from joserfc import jwt
from joserfc.jwk import OctKey
from tests.apps.console.browsing import text
from tests.apps.console.conftest import eventually
from tests.apps.console.fake_provider import new_key, running_provider
from tests.apps.console.replicas import browser, replicas

from tallystick import ConfigurationError
from tallystick_console.errors import IdentityProviderError
from tallystick_console.web.oidc import IdentityProvider
from tallystick_gateway.settings.oidc import Oidc
from tallystick_gateway.store import audit_log, people
from tallystick_gateway.store.logins import Login, Logins, Role

pytestmark = pytest.mark.thorough
TEAMS = {
    "research": {"members": ["research"], "leads": ["leads"]},
    "listed": {"members": ["listed"], "creates_keys": False},
    "Shown Name": {"members": ["shown"]},
}


@pytest.fixture(scope="module")
def provider():
    with running_provider() as server:
        yield server


@pytest.fixture(scope="module")
def origins(shop, provider, tmp_path_factory):
    team = shop.team("research")
    shop.run(shop.service.set_default_budget(team.customer, {"monthly": 50_000}))
    shop.run(shop.service.edit(shop.team("listed").customer, display_name="Shown Name"))
    oidc = {"issuer": provider.issuer, "client_id": "shop", "secret_variable": "", "teams": TEAMS}
    oidc |= {
        "sellers": ["admins"],
        "operators": ["sre"],
        "label": "Example",
        "pause_after_days": 30,
    }
    with replicas(shop, tmp_path_factory.mktemp("replicas"), 2, oidc) as found:
        yield found


@pytest.fixture
def begin(provider, origins):
    """Returns a browser that has been at the provider, and its callback's query."""

    def begin(sub, *groups, choice="", key=None, algorithm="RS256", **changes):
        visitor, now = browser(origins), int(time.time())
        asked = httpx.URL(visitor.get("/oidc", **{"as": choice}).headers["location"]).params
        assert asked["redirect_uri"] == "https://shop.test/ai/console/oidc/callback"
        assert asked["code_challenge_method"] == "S256"
        claims = {"iss": provider.issuer, "aud": "shop", "iat": now, "exp": now + 60, "sub": sub}
        claims |= {"nonce": asked["nonce"], "groups": groups}
        claims |= {"email": f"{sub}@example.com", "email_verified": True} | changes
        header = {"alg": algorithm, "kid": provider.key.kid}
        claims = {name: value for name, value in claims.items() if value is not None}
        code = jwt.encode(header, claims, key or provider.key)
        return visitor, {"state": asked["state"], "code": code}

    return begin


@pytest.fixture
def log_in(begin):
    def log_in(*arguments, status=303, **changes):
        visitor, query = begin(*arguments, **changes)
        visitor.last = visitor.get("/oidc/callback", **query)
        assert visitor.last.status_code == status, text(visitor.last.text)
        assert is_logged_in(visitor) == (status == 303)
        return visitor

    return log_in


def is_logged_in(visitor) -> bool:
    return "Log out" in visitor.get("/link").text


def members(shop, team="research"):
    state = shop.run(shop.service.state(shop.team(team).customer))
    return {each.member.identity: each for each in state.members}


@pytest.mark.extended
def test_groups_give_staff_their_roles_and_the_audit_log_their_names(shop, origins, log_in):
    page = browser(origins).page("/login")
    assert 'href="/ai/console/oidc">Log in with Example' in page
    assert "tallystick console" not in page
    seller, operator = log_in("sue", "admins"), log_in("otto", "sre")
    assert [x.get("/invitations").status_code for x in (seller, operator)] == [200, 404]
    seller.post("/invitations")
    found = audit_log.page(shop.keys.database, 9, search="sue@")
    assert [(x.actor, x.action) for x in found] == [
        ("seller:sue@example.com", "sign_up.invited"),
        ("oidc:sue@example.com", "login.started"),
    ]
    for groups in ((), ("other", "admin")):
        log_in("nobody", *groups, status=403)
    log_in("otto", "sre", choice="seller", status=403)


@pytest.mark.extended
def test_a_person_with_several_roles_chooses_one(shop, log_in):
    account = shop.team("research").customer.account
    page = log_in("max", "admins", "research", status=200).last.text
    assert all(f"/ai/console/oidc?as={each}" in page for each in ("seller", account))
    assert "max@example.com" not in members(shop)
    assert log_in("max", "admins", "research", choice=account).get("/keys").status_code == 200
    assert log_in("max", "admins", "research", choice="seller").get("/codes").status_code == 200


@pytest.mark.extended
def test_a_member_keeps_its_spending_and_stays_removed_with_another_address(shop, log_in):
    team, identity = shop.team("research").customer, "ann@example.com"
    with ThreadPoolExecutor() as threads:
        [*threads.map(lambda _: log_in("ann", "research"), range(3))]
    secret = shop.service.rotate_key(shop.run(shop.service.key_of(team, identity)))
    eventually(lambda: shop.chat(secret).status_code == 200)
    eventually(lambda: members(shop)[identity].budget["monthly"].used_at(time.time_ns()))
    before = members(shop)
    assert before[identity].budget["monthly"].amount == 50_000
    ann = log_in("ann", "research", email="new@example.com")
    assert members(shop)[identity].key == before[identity].key
    assert members(shop)[identity].budget["monthly"].used_at(time.time_ns())
    assert ann.get("/team").status_code == 404
    shop.run(shop.service.remove(team, identity))
    assert not is_logged_in(ann)
    for changes in ({}, {"email": "third@example.com"}, {"email_verified": False}):
        log_in("ann", "research", "leads", status=400, **changes)
    assert members(shop).keys() == before.keys() - {identity}


@pytest.mark.extended
def test_a_member_stays_removed_when_another_key_takes_its_keys_name(shop, log_in):
    team, payer = shop.team("research"), shop.keys.payer_of("listed")
    log_in("bea", "research")
    team.add("cy@example.com")  # it never logs in before its removal
    for name in ("bea", "cy"):
        key = members(shop)[f"{name}@example.com"].key
        shop.run(shop.service.remove(team.customer, key.member))
        shop.keys.make(key.name, payer)
        shop.keys.revoke(key.name)
        log_in(name, "research", status=400)
        team.add(key.member)
        log_in(name, "research")


@pytest.mark.extended
def test_a_display_name_is_no_team_because_a_stranger_can_choose_it(log_in):
    log_in("sue", "admins", "shown")  # with a second role, the login would offer a choice


@pytest.mark.extended
def test_a_lead_has_its_power_only_from_its_group_and_until_it_is_removed(shop, log_in):
    team, lead = shop.team("research").customer, log_in("lee", "leads")
    assert lead.get("/team").status_code == 200
    assert lead.post("/keys/rotate", key=members(shop)["lee@example.com"].key.tag).is_success
    assert lead.get("/team").status_code == 200
    assert not members(shop)["lee@example.com"].key.is_lead
    shop.run(shop.service.remove(team, "lee@example.com"))
    assert not is_logged_in(lead)


def test_only_a_verified_address_claims_an_imported_member(shop, log_in):
    for team in ("listed", "research"):
        shop.team(team).add("Kim@example.com")
        for verified in (False, None, "false"):
            log_in("eve", team, email="kim@example.com", email_verified=verified, status=400)
    log_in("kim@example.com", "listed", email=None, status=400)
    log_in("eve", "listed", email="\N{KELVIN SIGN}im@example.com", status=400)
    log_in("stranger", "listed", status=400)
    assert "kim@example.com" in log_in("kim", "listed", email="KIM@example.com").page("/keys")
    log_in("una", "research", email_verified=False, status=400)
    shop.team("research").add("oidc:una")
    assert "Una Li" in log_in("una", "research", email_verified=False, name="Una Li").page("/keys")


@pytest.mark.extended
def test_staff_without_an_address_have_a_name_and_can_be_logged_out(shop, log_in):
    seller = log_in("x_1", "admins", email=None, name="Xi Wu")
    assert audit_log.page(shop.keys.database, 1, search="Xi Wu")[0].actor == "oidc:x_1 (Xi Wu)"
    assert Logins(shop.keys.database).end_all(Login(Role.SELLER, person="oidc:x_1")) == 1
    assert not is_logged_in(seller)


@pytest.mark.extended
def test_a_reused_address_claims_a_member_only_after_it_is_unlinked(shop, log_in):
    first, address = log_in("pat", "research"), "pat@example.com"
    assert "unlink" in log_in("successor", "research", email=address, status=400).last.text
    key, lead = shop.keys.select(member=address)[0], log_in("liv", "leads")
    assert "Unlink" in lead.page("/team/member", key=key.tag)
    lead.post(f"/team/member/unlink?key={key.tag}")
    assert not is_logged_in(first)
    log_in("successor", "research", email=address)
    log_in("pat", "research", status=400)


@pytest.mark.extended
def test_a_paused_persons_key_neither_calls_nor_logs_in(shop, origins, log_in):
    secret, database = shop.team("research").add("joe@example.com"), shop.keys.database
    log_in("joe", "research")
    (binding,) = people.bindings(database, member_id=shop.keys.payer(secret)[1].tag.hex())
    with database.change() as change:
        people.save(change, replace(binding, logged_in_at=binding.logged_in_at - 30 * 86_400))

    def statuses() -> tuple[int, int]:
        visitor = browser(origins)
        models = visitor.http.get(f"{origins[0]}/v1/models", headers={"x-api-key": secret})
        return models.status_code, visitor.post("/login", secret=secret).status_code

    assert statuses() == (403, 401)
    assert "Paused until the next login" in log_in("liv", "leads").page("/team")
    log_in("joe", "research")
    assert statuses() == (200, 303)


@pytest.mark.extended
def test_an_import_shows_only_the_keys_of_programs_and_what_it_ignored(log_in):
    table = "email,models,<b>Desk\nida@example.com,m-smal,4\nnightly,,5"
    page = log_in("liv", "leads").post("/team/import", table=table).text
    assert re.findall(r"([\w@.]*),?sk-tally-", page) == ["nightly"]
    assert "Ignored columns: <bdi>&lt;b&gt;Desk<" in page
    assert "not on sale: <bdi>m-smal<" in page
    page = log_in("liv", "leads").post("/team/import", table="a@x\n" * 15_000).text
    assert "has 15000 rows" in page
    assert "a@x" not in page


@pytest.mark.extended
def test_a_leads_rotation_ends_only_the_secrets_that_it_saw_and_removes_nobody(shop, log_in):
    def rotate_own_key(visitor) -> str:
        tag = re.search(r'name="key" value="(\w+)"', visitor.page("/keys"))[1]
        return re.search(r"sk-tally-\w+", visitor.post("/keys/rotate", key=tag).text)[0]

    lead = log_in("lou", "leads")
    page = lead.post("/team/import", table="email\npia@example.com\nquin@example.com\ncron").text
    (seen,) = re.findall(r"sk-tally-\w+", page)
    lead.post("/team/members", member="rex@example.com")
    unseen = [rotate_own_key(log_in(name, "research")) for name in ("pia", "rex")]
    before, hidden = members(shop).keys(), members(shop)["quin@example.com"].key.hash
    rotate_own_key(lead)
    assert members(shop).keys() == before
    assert all(map(shop.keys.payer, unseen))
    assert shop.keys.payer_by_hash(hidden)
    assert not shop.keys.payer(seen)
    log_in("quin", "research")


def test_invalid_tokens_are_refused(log_in):
    for changes in (
        {"iss": "https://other.test"},
        {"aud": "other"},
        {"aud": ["shop", "other"]},
        {"exp": int(time.time()) - 600},
        {"nonce": "other"},
        {"nonce": None},
        {"key": new_key()},
        {"key": OctKey.import_key("s" * 32), "algorithm": "HS256"},
    ):
        log_in("sue", "admins", status=401, **changes)
    log_in("", "admins", status=401)


def test_a_callback_works_once_and_only_in_its_browser(origins, begin):
    (visitor, query), (other, _) = begin("sue", "admins"), begin("sue", "admins")
    copy = browser(origins)
    copy.http.cookies.update(visitor.http.cookies)
    for stranger in (other, browser(origins)):
        assert stranger.get("/oidc/callback", **query).status_code == 401
    for wrong in ({"state": "李"}, {"code": "李"}, {"code": "", "error": "access_denied"}):
        assert visitor.get("/oidc/callback", **query | wrong).status_code == 401
    statuses = [x.get("/oidc/callback", **query).status_code for x in (visitor, visitor, copy)]
    assert statuses == [303, 401, 401]


@pytest.mark.extended
def test_logins_survive_an_outage_and_a_new_signing_key(provider, begin, log_in):
    visitor, query = begin("sue", "admins")
    provider.is_down = True
    response = visitor.get("/oidc/callback", **query)
    provider.is_down = False
    assert (response.status_code, "is unreachable" in response.text) == (503, True)
    for _ in range(2):
        old, provider.key = provider.key, new_key()
        log_in("sue", "admins")
        log_in("sue", "admins", key=old, status=401)


@pytest.mark.extended
def test_invalid_settings_name_their_cause(provider):
    with pytest.raises(ValueError, match="must be an address"):
        Oidc(issuer="http://login.test", client_id="shop")
    with pytest.raises(ConfigurationError, match="UNSET_SECRET is empty"):
        Oidc(issuer=provider.issuer, client_id="shop", secret_variable="UNSET_SECRET").read_secret()
    other = Oidc(issuer=f"{provider.issuer}/other", client_id="shop", secret_variable="")
    with pytest.raises(IdentityProviderError, match="does not match"):
        IdentityProvider(other).authorization_url("https://shop.test", "flow")
