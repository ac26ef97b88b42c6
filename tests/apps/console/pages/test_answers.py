"""A page checks before it acts, and tells everybody who is affected what has happened."""

import html
import re

import pytest
from tests.apps.console.browsing import table, text, tile
from tests.apps.console.busy_hub import busy
from tests.apps.console.in_process import ledger_web
from tests.apps.gateway.conftest import PRICES, place
from tests.apps.gateway.customers.conftest import seller
from tests.apps.gateway.routing.routed_calls import hub

from tallystick import CorrectionReason
from tallystick.statements.commission import Totals
from tallystick_gateway import Gateway, Settings
from tallystick_gateway.hub.providers import Providers
from tallystick_gateway.selling.models import version_of
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.store.providers import ProviderStore

__all__ = ["busy", "hub", "ledger_web", "place", "seller"]  # fixtures


async def page(browser, path, **query) -> str:
    assert await browser.get(path, **query) == 200
    return browser.response.text


def fields(markup: str, action: str) -> dict[str, str]:
    """Returns what a form would send as it is."""
    form = re.search(rf'action="/console{action}[?"].*?</form>', markup, re.DOTALL)[0]
    found = re.findall(r'<input[^>]* name="([^"]*)"[^>]* value="([^"]*)"', form)
    return {name: html.unescape(value) for name, value in found}


def marked(browser) -> list[str]:
    return re.findall(r'name="([^"]*)"[^>]* aria-invalid', browser.response.text)


async def dispute(busy, call):
    terms = {"answer_within_s": 600, "signer": await busy.seller.service.owner(busy.team)}
    await busy.seller.service.client.disputes.open(call, 20, CorrectionReason.OTHER, **terms)


async def test_an_id_moves_money_once_however_it_is_spelled(busy):
    staff, path = await busy.visit("seller"), f"/customers/{busy.team.account}"
    for action, reference, done, balance in (
        ("credit", "INV 7", "saved", 11_000),
        ("credit", "inv 7", "repeated", 11_000),
        ("debit", "R 1", "taken", 10_000),
        ("debit", "r 1", "already_taken", 10_000),
    ):
        assert await staff.post(f"{path}/{action}", amount="1", reference=reference) == 303
        found = staff.response.headers["location"].partition("=")[2], busy.seller.balance(busy.team)
        assert found == (done, balance)
    assert await staff.post(f"{path}/debit", amount="2", reference="R 1") == 400
    assert marked(staff) == ["reference"]
    top_up = await page(await busy.visit("lead"), "/top-up")
    assert table(top_up, "Taken back")[0][-1] == "R 1"
    assert table(top_up, "Your top-ups")[0][1] == "Entered by the seller INV 7"


async def test_a_form_that_was_opened_earlier_undoes_nothing(busy):
    lead, staff, service = await busy.visit("lead"), await busy.visit("seller"), busy.seller.service
    tag = (await service.key_of(busy.team, "amy")).tag
    form = fields(await page(lead, "/team/member", key=tag), "/team/member")
    await service.set_budget(busy.team, "amy", {"monthly": 500})
    assert await lead.post(f"/team/member?key={tag}", **form | {"models": "m-small"}) == 303
    amy = (await busy.seller.members(busy.team))["amy"]
    assert (amy.budget["monthly"].amount, amy.key.models) == (500, ("m-small",))

    form = {"model": "m-small", "before": version_of(PRICES)} | PRICES
    assert await staff.post("/own-prices", **form | {"output": "9000"}) == 303
    assert await staff.post("/own-prices", **form | {"input": "2000,5"}) == 409
    again = fields(staff.response.text, "/own-prices")
    assert (again["input"], again["output"]) == ("2000.5", "9000")


async def test_a_refused_form_keeps_its_values_and_marks_the_field(busy):
    staff, lead, directory = (
        await busy.visit("seller"),
        await busy.visit("lead"),
        busy.hub.directory,
    )
    form = {
        "model": "m-small",
        "max_output": "1,000",
        "max_input": "128K",
        "default_output": "5000",
    }
    assert (await staff.post("/own-prices/limits", **form), marked(staff)) == (
        400,
        ["default_output"],
    )
    assert fields(staff.response.text, "/own-prices/limits").items() >= form.items()
    assert await staff.post("/own-prices/limits", **form | {"default_output": "500"}) == 303
    route = Settings.load(directory).routes["m-small"]
    assert (route.max_output, route.max_input) == (1_000, 128_000)

    form = {"server": busy.seller.place.model.url, "input-0": ".5", "output-0": "3,5"}
    for index, name in enumerate("ab"):
        form |= {f"model-{index}": name, f"name-{index}": name, f"max_output-{index}": 9}
    assert (await staff.post("/servers/sell", **form), marked(staff)) == (400, ["input-1"])
    for name, value in (("expires", "2020-01-01"), ("models", "m-smal")):
        assert await lead.post("/team/members", member="ben", **{name: value}) == 400
        assert marked(lead) == [name]


@pytest.mark.parametrize("obstacle", ["debt", "top-up", "dispute"])
async def test_closing_changes_nothing_while_anything_is_unsettled(busy, obstacle):
    service, team, market = busy.seller.service, busy.team, busy.seller.place.market
    if obstacle == "debt":
        await market.client.units.set_credit_limit(market.unit, team.id, 500, signer=market.payer)
        owner = await service.owner(team)
        await service.client.payments.transfer(team.id, market.payer_account, 10_400, signer=owner)
    elif obstacle == "top-up":
        Payments(service.database).record("bank", "a", team.id, 400, "")
    else:
        await dispute(busy, (await busy.make_calls())[0])
    staff, balance = await busy.visit("seller"), busy.seller.balance(team)
    assert await staff.post(f"/customers/{team.account}/close", name="acme") == 400
    assert ("first: 1" if obstacle == "dispute" else "0.40 TOKEN") in staff.response.text
    assert '/close"' not in staff.response.text
    assert ((await service.customer("acme")).state, busy.seller.balance(team)) == ("", balance)
    assert service.keys.payer(busy.secrets["lead"])


async def test_only_keys_that_were_valid_learn_of_the_closing(busy):
    service, staff, lead = busy.seller.service, await busy.visit("seller"), await busy.visit("lead")
    call, main = (await busy.make_calls())[0], service.keys.get("acme")
    child, leaked = (service.keys.make_child(main, label) for label in ("child", "leaked"))
    service.keys.revoke(service.keys.payer(leaked)[0])
    assert await staff.post(f"/customers/{busy.team.account}/close", name="acme") == 303
    assert "9.851 TOKEN" in text(await page(staff, f"/customers/{busy.team.account}"))
    assert '/refund"' not in await page(staff, f"/calls/{call}")
    assert await lead.get("/account") == 303
    assert "9.851 TOKEN" in await page(lead, "/login")
    async with Gateway(busy.seller.settings.model_copy(update={"top_up": None})) as gateway:
        for secret, status in ((child, 403), (busy.secrets["amy"], 403), (leaked, 401)):
            stranger, reply = await busy.web.visit(), await busy.seller.chat(gateway, secret)
            assert await stranger.post("/login", secret=secret) == status
            assert reply.error == (401, "invalid_api_key")
            assert ("closed" in reply.text, "9.851" in stranger.response.text) == (
                status == 403,
            ) * 2


async def test_a_lead_sees_which_members_need_a_new_key(busy):
    lead, service = await busy.visit("lead"), busy.seller.service
    assert await lead.post("/team/members", member="ben") == 200
    assert await lead.post("/keys/rotate", key=service.keys.get("acme").tag) == 200
    assert busy.web.shown.stopped == ["ben"]
    rows = table(await page(lead, "/team"), "Members")
    assert [row[0] for row in rows] == ["Main key", "amy", "ben Needs a new key"]
    tag = (await service.key_of(busy.team, "ben")).tag
    assert await lead.post(f"/team/member/rotate?key={tag}") == 200
    assert "Needs a new key" not in await page(lead, "/keys")


async def test_a_dispute_stops_a_refund_and_is_named_before_its_provider_goes(busy):
    staff, lead, lab = await busy.visit("seller"), await busy.visit("lead"), busy.hub.labs["lab-a"]
    call = (await busy.make_calls())[2]
    await dispute(busy, call)
    assert await staff.post(f"/calls/{call}/refund", amount="0.041", rest=41) == 409
    assert await staff.post("/providers/change", provider="lab-a", action="remove") == 200
    assert len(busy.web.shown.unsettled) == 1
    assert not ProviderStore(busy.web.console.database).all()[0].is_removed

    await busy.hub.client.keys.revoke(
        lab.file.signer(lab.file.meter_key).public_key, signer=lab.owner
    )
    await page(staff, "/disputes")
    assert busy.web.shown.departed == ["lab-a"]
    for browser in (staff, lead):
        assert f'action="/console/calls/{call}/' not in await page(browser, f"/calls/{call}")
        assert busy.web.shown.is_open
    assert await lead.post(f"/calls/{call}/dispute", amount="0.01") == 409


async def test_a_provider_sees_its_pause_and_what_was_collected(busy, monkeypatch):
    staff, lab, console = await busy.visit("seller"), await busy.visit("lab-a"), busy.web.console
    await Providers(console.async_ledger, console.database, console.settings).accept_provider(
        "lab-a"
    )
    assert await staff.post("/providers/change", provider="lab-a", action="pause") == 303
    monkeypatch.setattr(console, "commission_rate", lambda _: 20_000)  # 2%
    totals, account = Totals(routed=8_000, collected=240), busy.hub.labs["lab-a"].file.account
    ProviderStore(console.database).record(account, totals, 0, is_suspended=False)
    earnings = await page(lab, "/earnings")
    assert tile(earnings, "Commission collected") == "0.24 TOKEN"
    assert (busy.web.shown.overpaid, busy.web.shown.state) == (80, "paused")


async def test_an_unanswered_invitation_can_be_replaced(busy):
    staff, form = await busy.visit("seller"), {"nodes": "127.0.0.1:9"}
    for name, more, status in (
        ("new", {}, 200),
        ("NEW", {}, 400),
        ("a b", {}, 400),
        ("lab-a", {"replace": 1}, 400),
        ("new", {"replace": 1}, 200),
    ):
        assert await staff.post("/providers/invite", name=name, **form, **more) == status
    assert [
        x[0] for x in table(await page(staff, "/providers"), "Invited, but not joined yet")
    ] == ["new"]


async def test_calls_are_found_by_name_number_and_member(busy):
    service, staff, lead = busy.seller.service, await busy.visit("seller"), await busy.visit("lead")
    amy = await service.key_of(busy.team, "amy")
    busy.secrets["lead"] = service.keys.make_child(amy, "tool")  # so all three calls are amy's
    calls, (other, _) = await busy.make_calls(), await busy.seller.team("Ärzte & Acme")
    for typed, count, choices in (("ACME", 3, 0), ("acm", 0, 2), ("ärzte &", 0, 0)):
        await page(staff, "/calls", customer=typed)
        assert (len(busy.web.shown.lines), len(busy.web.shown.customer_field["choices"])) == (
            count,
            choices,
        )
    assert busy.web.shown.customers == {other.account: "Ärzte & Acme"}

    link, count = re.findall(
        r'href="/console(/calls\?member=[^"]*)">(\d+)', await page(lead, "/team")
    )[1]
    assert (count, len(table(await page(lead, html.unescape(link)), "Calls"))) == ("3", 3)
    stranger = await busy.web.visit(busy.seller.place.api_key)
    assert not table(await page(stranger, html.unescape(link)), "Calls")
    assert [await x.get("/requests", id=calls[0]) for x in (lead, stranger)] == [303, 200]

    assert (
        await staff.post(f"/calls/{calls[0]}/refund", amount="0.01", rest=54, reason="PRICE") == 303
    )
    assert "Wrong price" in table(await page(staff, f"/calls/{calls[0]}"), "Charge")[-1][0]
    entry = table(await page(staff, "/audit-log", search="Acme"), "Audit log")[0]
    assert (entry[3], 'amount="0.01 TOKEN"' in entry[5]) == ("call.refunded", True)

    visitor = await busy.web.visit()
    assert await visitor.get(f"/calls/{calls[0]}") == 303
    assert await visitor.post("/login", secret=busy.secrets["amy"]) == 303
    assert visitor.response.headers["location"] == f"/console/calls/{calls[0]}"


async def test_free_is_shown_as_zero_and_a_paused_model_by_its_name(busy):
    seller, lead = busy.seller, await busy.visit("lead")
    route = seller.settings.routes["m-small"]
    routes = {
        "free": route.model_copy(update={"prices": {"input": "free", "output": "free"}}),
        "off": route.model_copy(update={"paused": True}),
    }
    async with Gateway(
        seller.settings.model_copy(update={"top_up": None, "routes": routes})
    ) as gateway:
        free, paused = [await seller.chat(gateway, busy.secrets["lead"], model=x) for x in routes]
    assert (paused.error, "paused" in paused.text) == ((404, "model_not_found"), True)
    rows = table(await page(lead, f"/calls/{free.json['tallystick']['receipt']}"), "Charge")
    assert [row[0] for row in rows[:2]] == [
        "7 input \N{MULTIPLICATION SIGN} 0.00",
        "5 output \N{MULTIPLICATION SIGN} 0.00",
    ]
    assert table(await page(lead, "/statement"), "Usage") == [
        ["free · input", "7", "0.00", "0.00"],
        ["free · output", "5", "0.00", "0.00"],
    ]
