"""What the login page explains, and where a login or a form's address leads."""

from tests.apps.console.in_process import SELLER, web
from tests.apps.gateway.store.sample_teams import keys

__all__ = ["keys", "web"]  # fixtures


async def test_only_an_ended_login_is_explained_and_a_refusal_comes_first(web, keys):
    web.restart(explain_end=lambda *_: "Ended.")
    ben = await web.visit("ben")
    assert (await ben.get("/login"), ben.response.text) == (200, "")
    keys.revoke("ben")
    assert (await ben.get("/login"), ben.response.text) == (200, "Ended.")
    assert await ben.post("/login", secret="unknown") == 401
    assert ben.response.text not in {"", "Ended."}


async def test_a_link_is_followed_only_after_the_next_login(web):
    browser, is_followed = await web.visit(), []
    assert await browser.get("/calls/7") == 303
    for _ in range(2):
        assert await browser.post("/login", secret=web.logins.create_link("", SELLER)) == 303
        is_followed.append(browser.response.headers["location"] == "/console/calls/7")
    assert is_followed == [True, False]


async def test_only_a_forms_address_leads_back_to_its_page_with_the_same_query(web):
    lead = await web.visit("acme")
    for query in ("", "?key=ab"):
        assert await lead.get(f"/team/member/rotate{query}") == 303
        assert lead.response.headers["location"] == f"/console/team/member{query}"
    assert await lead.get("/team/member/unknown") == 404
