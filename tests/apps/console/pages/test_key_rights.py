"""Which keys, members and failed requests each login sees and changes. No ledger is needed."""

from unittest.mock import AsyncMock

import pytest
from tests.apps.console.in_process import SELLER, web
from tests.apps.gateway.store.sample_teams import (
    ended,
    id_of,
    keys,
    last_entry,
)

from tallystick_console.pages import team
from tallystick_gateway.store import failed_requests, members, people
from tallystick_gateway.store.logins import Login, Role

__all__ = ["keys", "web"]  # fixtures
OF_ACME = f"/customers/{id_of('acme')}/keys"


@pytest.fixture
def without_budgets(web):
    web.console.customers.state = AsyncMock(return_value=None)


@pytest.fixture
def ben_as_lead(keys):
    return Login(Role.CUSTOMER, keys.get("ben").hash, is_lead=True)


async def test_a_login_sees_its_own_keys_and_a_lead_the_teams(web):
    for who, path, names in (
        ("laptop", "/keys", "laptop"),
        ("ann", "/keys", "ann laptop"),
        ("rival", "/keys", "rival eve"),
        (SELLER, f"{OF_ACME}?search=ANN", "ann laptop copy"),
    ):
        assert await (await web.visit(who)).get(path) == 200
        assert [key.name for key in web.shown.keys] == names.split()


@pytest.mark.usefixtures("without_budgets")
async def test_a_login_ends_only_the_keys_that_it_may(web, keys, ben_as_lead):
    for who, name in (("laptop", "ann"), ("ann", "copy"), ("acme", "eve"), (ben_as_lead, "acme")):
        browser = await web.visit(who)
        for path in ("/keys/revoke", "/keys/rotate"):
            assert await browser.post(path, key=id_of(name)) == 404
    assert await browser.post("/team/remove", **{id_of("acme"): 1}) == 404
    assert await (await web.visit("solo")).post("/keys/revoke", key=id_of("solo")) == 400
    assert await browser.post("/keys/revoke", key=id_of("copy")) == 303
    assert (ended(keys), last_entry(keys).actor) == ({"copy"}, "customer:ben")
    namesake, seller = keys.make_copy("copy", "eve"), await web.visit(SELLER)
    for action, status in (("revoke", 303), ("rotate", 404)):
        assert await seller.post(f"{OF_ACME}/{action}", key=id_of("copy")) == status
    assert keys.payer(namesake)


@pytest.mark.parametrize(("choice", "expected"), [("", {"ann", "laptop"}), ("keep", {"ann"})])
async def test_a_rotation_keeps_only_the_session_that_asked_for_it(web, keys, choice, expected):
    own, other = await web.visit("ann"), await web.visit("ann")
    assert await own.post("/keys/rotate", key=id_of("ann"), made_keys=choice) == 200
    assert (keys.payer(web.shown.secret)[0], ended(keys)) == ("ann", expected)
    assert [await each.get("/keys") for each in (own, other)] == [200, 303]


async def test_only_a_parent_key_creates_keys(web, keys):
    ben, laptop = await web.visit("ben"), await web.visit("laptop")
    for browser, label, status in (
        (laptop, "a", 403),
        (ben, "", 400),
        (ben, "a", 200),
        (ben, "a", 409),
    ):
        assert await browser.post("/keys", label=label) == status
    assert [key.parent for key in keys.select(label="a")] == [id_of("ben")]


async def test_team_pages_are_for_leads_and_their_own_named_members(web, keys):
    member, lead = await web.visit("ann"), await web.visit("acme")
    for page in team.PAGES:
        send = getattr(member, page.method.lower())
        assert await send(f"{page.path}?customer={id_of('acme')}&key={id_of('ann')}") == 404
    keys.revoke("ben")
    for name in ("eve", "acme", "laptop", "ben"):
        assert await lead.get("/team/member", key=id_of(name), customer=id_of("rival")) == 404
    assert await lead.get("/statement", customer=id_of("rival")) == 404


@pytest.mark.usefixtures("without_budgets")
async def test_a_lead_removes_and_unlinks_members_with_its_own_rights(web, keys):
    acme, rival = await web.visit("acme"), await web.visit("rival")
    with keys.database.change() as change:
        for name in ("ann", "ben"):
            people.save(change, people.Binding(id_of("acme"), name, id_of(name), "", 1))
    assert await acme.post(f"/team/member/unlink?key={id_of('ann')}") == 303
    assert (ended(keys), keys.get("ann").made_by) == ({"ann", "laptop", "copy"}, id_of("acme"))
    assert [each.person_id for each in people.bindings(keys.database)] == ["ben"]
    for status in (303, 400):
        assert await acme.post("/team/remove", **{id_of("ben"): 1, id_of("eve"): 1}) == status
    assert await rival.post(f"/team/member/remove?key={id_of('eve')}") == 303
    assert {key.name for key, _ in keys.find()} == {"acme", "ann", "rival", "solo"}
    assert not members.find(keys.database, id_of("eve")).is_retiring


async def test_failed_requests_are_listed_only_for_their_parties(web, keys):
    failures = [
        failed_requests.FailedRequest(
            x, 1, keys.get(x).account, id_of(x), "", id_of(at), 500, "", ""
        )
        for x, at in (("laptop", "hub"), ("ben", "lab"), ("eve", "lab"))
    ]
    failed_requests.add(keys.database, failures)
    for who, expected in (
        ("ann", {"laptop"}),
        ("acme", {"laptop", "ben"}),
        (Login(Role.PROVIDER, id_of("lab")), {"ben", "eve"}),
    ):
        assert await (await web.visit(who)).get("/requests") == 200
        assert {each.id for each in web.shown.failures} == expected


async def test_the_seller_pauses_resumes_and_removes_a_provider(web):
    seller, found = await web.visit(SELLER), []
    for action in ("pause", "resume", "remove"):
        assert (
            await seller.post("/providers/change", provider="lab", action=action, confirmed=1)
            == 303
        )
        lab = web.console.providers()[bytes.fromhex(id_of("lab"))].member
        found.append((lab.terms.get("is_paused", False), lab.is_removed))
    assert found == [(True, False), (False, False), (False, True)]


@pytest.mark.parametrize(("who", "name"), [("ann", "laptop"), ("acme", "ben")])
async def test_rotating_another_key_leaves_the_login_with_its_own(web, keys, who, name):
    browser = await web.visit(who)
    assert await browser.post("/keys/rotate", key=id_of(name)) == 200
    assert ended(keys) == {name}
    assert (await web.login_of(browser)).subject == keys.get(who).hash
