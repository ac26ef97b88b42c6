"""Sign-up with invitations and redemption codes, and logins from a seller's own site."""

import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import httpx
import pytest
from tests.apps.console.browsing import text
from tests.apps.console.conftest import eventually

from tallystick_gateway import limits, revocations
from tallystick_gateway.customers import sign_up as service
from tallystick_gateway.customers.managed import CustomerDetails
from tallystick_gateway.problems.errors import (
    AlreadyTaken,
    CodeExpired,
    CodeUsed,
    DatabaseUnavailable,
    Rejected,
)
from tallystick_gateway.settings import Console
from tallystick_gateway.store import audit_log, custody_seed, customers, sign_ups
from tallystick_gateway.store.admin_tokens import AdminTokens
from tallystick_gateway.store.codes import RedemptionCodes, new_batch_id
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.top_up import TopUps

pytestmark = pytest.mark.extended
VALUE = 70_000


@pytest.fixture
def seller(shop):
    visitor = shop.staff("seller")
    assert visitor.post("/invitations/allow", invitations="on", codes="on").status_code == 303
    yield visitor
    visitor.post("/invitations/allow")


def new_code(shop) -> str:
    return RedemptionCodes(shop.keys.database).create(VALUE, 1, 0, "", new_batch_id())[0]


def invitation(seller) -> str:
    return re.search(r"http\S+/sign-up#invite-\w+", seller.post("/invitations").text)[0]


def key_in(response) -> str:
    assert response.status_code == 200, text(response.text)
    return re.search(r"sk-tally-[\w-]+", response.text)[0]


def balance(shop, name: str) -> int:
    return shop.run(shop.service.account(shop.run(shop.service.customer(name)))).available


def registered(shop) -> int:
    stored = custody_seed.read(shop.keys.database)
    return stored.next_index if stored else 0


def sign_up(shop, code: str, name: str, nonce: str = ""):
    return shop.run(service.sign_up(shop.service, code, CustomerDetails(name), nonce))


def test_it_is_off_until_the_seller_allows_each_kind(shop):
    seller, stranger = shop.staff("seller"), shop.visit()
    code, link = new_code(shop), invitation(seller)
    assert "Sign up" not in stranger.page("/login")
    for each in (code, link):
        assert "Sign-up is closed" in stranger.post("/sign-up", code=each, name="early").text
    for kind, other in (("codes", link), ("invitations", code)):
        seller.post("/invitations/allow", **{kind: "on"})
        assert "Sign up" in stranger.page("/login")
        assert stranger.post("/sign-up", code=other, name="early").status_code == 401
    without_key = shop.settings.model_copy(update={"register_key": None})
    assert not service.open_kinds(shop.keys.database, without_key)
    assert not shop.keys.select(name="early")


@pytest.mark.usefixtures("seller")
def test_a_code_makes_a_funded_customer_and_a_bad_form_does_not_use_it(shop):
    code, stranger = new_code(shop), shop.visit()
    shop.run(shop.service.edit(shop.team("taken").customer, display_name="known"))
    before = registered(shop)
    for name, contact in (("", "a"), ("taken", "a"), ("known", "a"), ("fine", "a" * 300)):
        response = stranger.post("/sign-up", code=code, name=name, contact=contact, nonce="one")
        assert 'name="nonce" value="one"' in response.text
        assert response.status_code in {400, 409}
        assert re.search(r'role="alert">(Name|Contact):', response.text)
        assert f'value="{code}"' in response.text
    assert registered(shop) == before
    form = {"code": code.lower(), "name": "市场部 <b>", "nonce": "one"}
    key = key_in(stranger.post("/sign-up", **form))
    assert balance(shop, "市场部 <b>") == VALUE
    assert stranger.post("/sign-up", **form).status_code == 303  # a reload
    assert key not in stranger.page("/keys")
    eventually(lambda: shop.chat(key).status_code == 200)
    assert shop.visit().post("/sign-up", code=code, name="second").status_code == 401


@pytest.mark.parametrize("kind", ["code", "invitation"])
def test_concurrent_requests_register_one_principal(shop, seller, kind):
    code, before = new_code(shop) if kind == "code" else invitation(seller), registered(shop)
    posts = [partial(shop.visit().post, "/sign-up", code=code, name=f"{kind}{x}") for x in range(8)]
    with ThreadPoolExecutor(8) as threads:
        statuses = [*threads.map(lambda post: post().status_code, posts)]
    assert statuses.count(200) == registered(shop) - before == 1
    assert max(statuses) < 500
    assert balance(shop, f"{kind}{statuses.index(200)}") == (VALUE if kind == "code" else 0)


@pytest.mark.usefixtures("seller")
def test_a_crash_neither_loses_nor_repeats_a_code(shop, monkeypatch):
    code = new_code(shop)

    def fail(*_):
        raise DatabaseUnavailable("It is gone.")

    with monkeypatch.context() as patch:
        patch.setattr(Payments, "record", fail)  # the transaction's last step
        with pytest.raises(DatabaseUnavailable):
            sign_up(shop, code, "crashed")
    assert customers.account_of(shop.keys.database, "crashed") is None
    customer, lost, lost_child = sign_up(
        shop, code, "crashed", "form"
    )  # and nothing after the commit
    shop.run(TopUps(shop.service.client, shop.keys.database, shop.settings).retry_pending())
    assert balance(shop, "crashed") == VALUE
    with pytest.raises(CodeUsed):
        sign_up(shop, code, "crashed", "another form")
    key = key_in(shop.visit().post("/sign-up", code=code, name="crashed", nonce="form"))
    assert (shop.keys.payer(key)[1].account, shop.keys.payer(lost)) == (customer.id, None)
    assert shop.keys.payer(lost_child) is None
    assert balance(shop, "crashed") == VALUE


@pytest.mark.usefixtures("seller")
def test_a_code_that_was_redeemed_makes_no_customer(shop):
    shop.visit(shop.customer("old")).post("/top-up", code=(code := new_code(shop)))
    with pytest.raises(CodeUsed):
        sign_up(shop, code, "late")


def test_an_invitation_ends_by_revocation_expiry_or_a_restores_repetition(shop, seller):
    database = shop.keys.database
    (first, revoked), (second, expired), (third, used) = (
        sign_ups.invite(database, "<i>", 1) for _ in range(3)
    )
    assert seller.post("/invitations/revoke", invitation=first.id).status_code == 303
    sign_ups.save(database, second, expires_at=1)
    given = {"action": "sign_up.completed", "subject": third.id, "id": "0" * 32}
    revocations.repeat(shop.keys, [audit_log.page(database, 1)[0].model_copy(update=given)])
    for code in (revoked, expired, used):
        with pytest.raises(CodeExpired):
            sign_up(shop, code, "never")
    assert "&lt;i&gt;" in seller.page("/invitations")
    assert seller.post("/invitations", days="0").status_code == 400


@pytest.mark.usefixtures("seller")
def test_a_stranger_gets_no_name_of_a_revoked_key_or_of_a_team_in_the_settings(shop, monkeypatch):
    shop.customer("firm")
    shop.keys.make("old-bot", shop.keys.payer_of("firm"))
    shop.keys.revoke("old-bot")
    oidc = {"issuer": "https://login.test", "client_id": "shop", "teams": {"planned": {}}}
    settings = shop.settings.model_copy(update={"console": Console(oidc=oidc)})
    monkeypatch.setattr(shop.service, "settings", settings)
    for name in ("old-bot", "Old Bot", "planned", "Planned!"):
        with pytest.raises(AlreadyTaken):
            sign_up(shop, new_code(shop), name)


def test_attempts_are_limited(shop, seller, monkeypatch):
    stranger, code = shop.visit(), new_code(shop)
    statuses = [stranger.post("/sign-up", code=x, name="x").status_code for x in range(11)]
    assert statuses == [401] * 10 + [429]
    with monkeypatch.context() as patch:
        patch.setattr(limits, "MAX_SIGN_UPS_PER_HOUR", 0)
        with pytest.raises(Rejected, match="Too many"):
            sign_up(shop, code, "patient")
    key_in(stranger.post("/sign-up", code=code, name="patient"))
    assert seller.page("/audit-log").count("sign_up.completed")


def test_a_sellers_site_logs_in_customers_and_members_but_no_staff(shop):
    token, team = AdminTokens(shop.keys.database).create("site", ["logins:write"]), shop.team("web")
    team.add("bo@example.com")
    shop.customer("unmanaged")

    def post(path="logins", **body):
        url, headers = f"{shop.origin}/admin/v1/{path}", {"authorization": f"Bearer {token}"}
        return httpx.post(url, json=body, headers=headers, trust_env=False)

    lead = shop.visit(link := post(customer="web", person="Lee").json()["url"])
    member = shop.visit(post(customer="web", member="BO@example.com").json()["url"])
    assert [x.get("/team").status_code for x in (lead, member)] == [200, 404]
    assert shop.visit().post("/login", secret=link).status_code == 401
    assert shop.visit(post(customer="unmanaged").json()["url"]).get("/keys").is_success
    found = audit_log.page(shop.keys.database, 9, search='"Lee"')
    assert [(x.action, x.details["of"]) for x in found] == [
        ("login.started", "web"),
        ("link.created", "web"),
    ]
    shop.run(shop.service.remove(team.customer, "bo@example.com"))
    assert member.get("/keys").status_code == 303
    assert post(customer="web", member="bo@example.com").status_code == 404
    assert [post(customer="web", member=x).status_code for x in ("", "*")] == [400, 400]
    assert (post(customer="nobody").status_code, post("links", role="seller").status_code) == (
        404,
        403,
    )
