"""The list of a customer's API keys, and what pages say about keys and budgets."""

import re

import pytest
from tests.apps.console.actions import add_customer, secrets
from tests.apps.console.browsing import table, text

from tallystick_gateway import Payer, Restrictions

pytestmark = pytest.mark.extended


def tag_of(shop, secret: str) -> str:
    return shop.keys.payer(secret)[1].tag.hex()


def test_lead_and_seller_see_all_keys_and_a_member_sees_its_own(shop):
    seller, path, main = add_customer(shop, "listed")
    lead = shop.visit(main)
    (member,) = secrets(lead.post("/team/members", member="ann"))
    ann = shop.visit(member)
    (child,) = secrets(ann.post("/keys", label="laptop"))
    for page in (lead.page("/keys"), seller.page(f"{path}/keys")):
        rows = [row[:2] for row in table(page, "API keys")]
        assert rows[1:] == [["ann", "listed"], ["laptop ann", "ann"]]
    assert len(table(ann.page("/keys"), "API keys")) == 2
    assert len(table(lead.page("/keys", search="LAP"), "API keys")) == 1

    assert lead.post("/keys/revoke", key=tag_of(shop, child)).is_redirect
    (rotated,) = secrets(seller.post(f"{path}/keys/rotate", key=tag_of(shop, member)))
    assert seller.post(f"{path}/keys/revoke", key=tag_of(shop, rotated)).is_redirect
    assert not any(map(shop.keys.payer, (child, member, rotated)))


def test_rotating_an_expired_key_warns(shop):
    seller, path, main = add_customer(shop, "lapsed")
    tag = tag_of(shop, main)
    assert "has expired" not in seller.post(f"{path}/keys/rotate", key=tag).text
    shop.keys.restrict("lapsed", Restrictions(expires_at=1))
    assert "has expired" in seller.post(f"{path}/keys/rotate", key=tag).text


@pytest.mark.parametrize("is_ticked", [True, False])
def test_replacing_a_key_ends_the_keys_that_it_made_or_rotated_unless_unticked(shop, is_ticked):
    name = f"leak-{is_ticked}".lower()
    seller, path, main = add_customer(shop, name)
    thief, team = shop.visit(main), shop.team(name)
    untouched = team.add("ann")
    made = secrets(thief.post("/team/members", member="backup"))
    made += secrets(thief.post("/team/import", table="member\nspare"))
    made += secrets(thief.post("/keys", label="child"))
    made += secrets(thief.post(f"/team/member/rotate?key={tag_of(shop, team.add('bob'))}"))
    inputs = re.findall(r'name="made_keys" value="(\w+)"( checked)?', seller.page(path))
    sent = [value for value, is_checkbox in inputs if is_ticked or not is_checkbox]
    page = seller.post(f"{path}/key", made_keys=sent)
    assert secrets(page)
    assert [shop.keys.payer(each) is None for each in made] == [is_ticked] * 4
    assert shop.keys.payer(untouched)

    offered = re.findall(r'type="checkbox" name="(\w{32})" value="1"><bdi>(\w+)', page.text)
    assert sorted(name for _, name in offered) == ["backup", "spare"] * is_ticked
    form = {member: "1" for member, name in offered if name == "backup"}
    response = seller.post(f"/team/remove?customer={team.customer.account}", **form)
    assert response.status_code == (303 if is_ticked else 400)
    left = {each.member.identity for each in shop.run(shop.service.state(team.customer)).members}
    assert {"backup", "spare"} & left == ({"spare"} if is_ticked else {"backup", "spare"})


def test_reusing_a_name_does_not_change_earlier_reports(shop):
    seller, path, main = add_customer(shop, "first")
    lead, payer = shop.visit(main), shop.keys.payer_of("first")
    secret = shop.keys.make("support-bot", payer)
    old_tag = tag_of(shop, secret)
    shop.call(secret)
    shop.keys.revoke("support-bot")
    lead.page("/team")
    before = [lead.page(each) for each in ("/team.csv", "/calls.csv")]
    assert all("support-bot" in each for each in before)

    add_customer(shop, "second")
    other = shop.keys.make("support-bot", shop.keys.payer_of("second"))
    assert [lead.page(each) for each in ("/team.csv", "/calls.csv")] == before
    seller.post(f"{path}/keys/revoke", key=old_tag)  # from a page that is out of date
    assert shop.keys.payer(other)

    shop.keys.revoke("support-bot")
    shop.call(shop.keys.make("support-bot", payer))
    rows = table(lead.page("/statement"), "API key")
    assert [row[:2] for row in rows] == [["support-bot", "1"]] * 2


def test_pages_say_since_when_a_budget_counts(shop):
    seller, path, main = add_customer(shop, "counted", total="5")
    lead, tag = shop.visit(main), tag_of(shop, shop.team("counted").add("ann", total=1))
    pages = [lead.page(each) for each in ("/account", "/team", f"/team/member?key={tag}")]
    for page in (*pages, seller.page(path)):
        assert re.search(r"Counted since 2\d{3}-\d\d-\d\d \d\d:\d\d", text(page))


def test_pages_name_the_keys_that_a_limit_does_not_cover(shop):
    seller, path, main = add_customer(shop, "partly", total="5")
    assert "does not cover" not in seller.page(path)
    payer = shop.keys.payer_of("partly")
    shop.keys.make("by-mandate", Payer(payer.account, payer.principal, mandate=b"m" * 16))
    for page in (seller.page(path), shop.visit(main).page("/team")):
        assert "This limit does not cover these keys: by-mandate." in page


def test_saving_a_budget_does_not_copy_the_teams_terms_to_the_member(shop):
    team = shop.team("inherits")
    tag = tag_of(shop, team.add("ann"))
    shop.keys.restrict("inherits", Restrictions(models=["m-small"], expires_at=4_070_908_800))
    form = {"total": "1", "models": "m-small", "expires": "2099-01-01"}
    assert shop.visit(team.secret).post(f"/team/member?key={tag}", **form).is_redirect
    shop.keys.restrict("inherits", Restrictions(models=[], expires_at=0))
    (key,) = shop.keys.select(tag=tag)
    assert (key.models, key.expires_at) == ((), 0)
