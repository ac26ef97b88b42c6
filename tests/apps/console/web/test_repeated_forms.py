"""Each form takes effect once: after a reload, at another replica, and across an outage."""

import re

import pytest
from tests.apps.console.busy_hub import busy
from tests.apps.console.in_process import ledger_web
from tests.apps.gateway.conftest import PRICES, place
from tests.apps.gateway.customers.conftest import seller
from tests.apps.gateway.routing.routed_calls import hub

from tallystick import CorrectionReason, DisputeRow, SigningKey
from tallystick_console import limits
from tallystick_console.pages import ALL_PAGES
from tallystick_gateway import limits as gateway_limits
from tallystick_gateway.customers.managed import takeover_code
from tallystick_gateway.hub.providers import Providers
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.selling.models import version_of
from tallystick_gateway.store import audit_log, server_keys, sign_ups, status

__all__ = ["busy", "hub", "ledger_web", "place", "seller"]  # fixtures
CUSTOMER, CALL, SERVER = "/customers/{account}", "/calls/{sequence}", "http://127.0.0.1:9/v1"
NOTICE = ProblemKind.LEDGER_RESTORED.of(time="then")
MODEL = {"model": "m-small"}
NEW_MODEL = {"model-0": "m", "name-0": "m", "max_output-0": 9, "input-0": 1, "output-0": 2}
# The sender and the fields of each form. `prepare` has the values in braces.
FORMS = {
    "/overview/dismiss": ("seller", {"problem": NOTICE.id}),
    f"{CALL}/dispute": ("lead", {"amount": "0.01"}),
    f"{CALL}/refund": ("seller", {"amount": "0.01", "rest": 54}),
    f"{CALL}/answer": ("seller", {"amount": "0.01", "opened": "{opened}"}),
    "/customers": ("seller", {"name": "new"}),
    f"{CUSTOMER}/details": ("seller", {"contact": "desk@example.com"}),
    f"{CUSTOMER}/limit": ("seller", {"daily": "3"}),
    f"{CUSTOMER}/credit": ("seller", {"amount": "1", "id": "a"}),
    f"{CUSTOMER}/debit": ("seller", {"amount": "1", "id": "a"}),
    f"{CUSTOMER}/key": ("seller", {}),
    f"{CUSTOMER}/pause": ("seller", {}),
    f"{CUSTOMER}/close": ("seller", {"name": "acme"}),
    f"{CUSTOMER}/takeover": ("seller", {"code": "{takeover}"}),
    f"{CUSTOMER}/keys/revoke": ("seller", {"key": "{amy}"}),
    f"{CUSTOMER}/keys/rotate": ("seller", {"key": "{amy}"}),
    "/keys": ("lead", {"label": "laptop"}),
    "/keys/revoke": ("lead", {"key": "{amy}"}),
    "/keys/rotate": ("lead", {"key": "{main}"}),
    "/team/members": ("lead", {"member": "ben"}),
    "/team/import": ("lead", {"table": "member\nben"}),
    "/team/default": ("lead", {"daily": "1"}),
    "/team/takeover": ("lead", {"code": "{takeover}"}),
    "/team/remove": ("lead", {"{amy}": 1}),
    "/team/member": ("lead", {"daily": "1"}),
    "/team/member/rotate": ("lead", {}),
    "/team/member/remove": ("lead", {}),
    "/team/member/unlink": ("lead", {}),
    "/team/member/acts-for": ("lead", {"source": "user"}),
    "/top-up": ("lead", {"code": "{code}"}),
    "/codes": ("seller", {"amount": "1"}),
    "/codes/revoke": ("seller", {"batch": "batch"}),
    "/invitations": ("seller", {}),
    "/invitations/revoke": ("seller", {"invitation": "{invitation}"}),
    "/invitations/allow": ("seller", {"invitations": "on"}),
    "/own-prices": ("seller", MODEL | PRICES | {"input": "2001", "before": version_of(PRICES)}),
    "/own-prices/limits": ("seller", MODEL | {"max_output": 50}),
    "/own-prices/change": ("seller", MODEL | {"action": "pause"}),
    "/servers": ("seller", {"address": f"{SERVER}/other"}),
    "/servers/change": ("seller", {"server": SERVER, "address": SERVER, "api_key": "new"}),
    "/servers/remove": ("seller", {"server": SERVER}),
    "/servers/sell": ("seller", NEW_MODEL | {"server": "{upstream}"}),
    "/providers/invite": ("seller", {"name": "lab-c", "nodes": "127.0.0.1:9"}),
    "/providers/accept": ("seller", {"provider": "lab-a", "seen": "{offer}"}),
    "/providers/change": ("seller", {"provider": "lab-a", "action": "pause"}),
}
# One form for each way to respond and each kind of effect. The others are extended.
IN_CI = {f"{CALL}/refund", f"{CUSTOMER}/credit", "/keys/rotate", "/top-up", "/own-prices"}
# These change nothing, so a reload shows them again.
PREVIEWS = {"/servers/choose", "/own-prices/test"}
# It has no login. pages/test_money_forms.py repeats it at another replica.
PUBLIC = {"/sign-up"}


def test_each_form_is_listed():
    assert {x.path for x in ALL_PAGES if x.method == "POST"} == {*FORMS, *PREVIEWS, *PUBLIC}


async def prepare(busy, path) -> dict[str, object]:
    service, team, console = busy.seller.service, busy.team, busy.web.console
    database, principal = service.database, bytes.fromhex(team.principal)
    status.write_problems(database, [NOTICE])
    with database.change() as change:
        server_keys.save(change, SERVER, "")
    call = (await busy.make_calls())[0] if path.startswith(CALL) else 0
    values = {
        "account": team.account,
        "sequence": call,
        "amy": (await service.key_of(team, "amy")).tag,
        "main": (await service.key_of(team, "*")).tag,
        "takeover": takeover_code(SigningKey(b"o" * 32), service.client.ledger_id, principal),
        "code": (await console.top_ups.create_codes(5, 1, batch_id="batch"))[0],
        "invitation": sign_ups.invite(database, "", 1)[0].id,
        "upstream": busy.seller.place.model.url,
    }
    if path.endswith("/answer"):
        owner, client = await service.owner(team), service.client
        terms = {"answer_within_s": 600, "signer": owner}
        await client.disputes.open(call, 20, CorrectionReason.OTHER, **terms)
        (row,) = await client.rows.get(DisputeRow, [call], signer=owner)
        values["opened"] = row.opened_at_ns
    if path.endswith("/acts-for"):
        await service.set_budget(team, "amy", {"monthly": None})
    if path.startswith("/providers"):
        offer = await Providers(service.client, database, service.settings).accept_provider("lab-a")
        values["offer"] = offer.fingerprint
    return values


def effects(busy):
    """Each change is in the audit log, on the ledger, or in both."""
    ledger = busy.seller.place.market.cluster.ledger
    return audit_log.last_number(busy.web.console.database), len(ledger.log)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "path", [x if x in IN_CI else pytest.param(x, marks=pytest.mark.extended) for x in FORMS]
)
async def test_a_form_takes_effect_once(busy, path, monkeypatch):
    who, fields = FORMS[path]
    browser = await busy.visit(who)
    values = await prepare(busy, path)
    form = {name.format(**values): str(x).format(**values) for name, x in fields.items()}
    url = path.format(**values) + "?key={amy}".format(**values) * ("/team/member" in path)
    (page,) = (x for x in ALL_PAGES if (x.method, x.path) == ("POST", path))
    before = effects(busy)

    async def send():
        busy.restart(browser)
        return await browser.post(url, nonce="n", **form)

    with monkeypatch.context() as patch:
        patch.setattr(limits, "LEDGER_DEADLINE_S", 0.02)
        patch.setattr(limits, "WRITE_DEADLINE_S", 0.02)
        patch.setattr(gateway_limits, "PROBE_DEADLINE_S", 0.02)
        async with busy.outage():
            answer = await send()
    if answer >= 400:
        assert (answer, effects(busy)) == (503, before)
        answer = await send()
    assert answer == (200 if page.shows_secret else 303)
    secret = r'sk-tally-[0-9a-f]{64}|sign-up#|"key":|Your new codes'
    assert bool(re.search(secret, browser.response.text)) == page.shows_secret
    after = effects(busy)
    assert after != before

    assert (await send(), effects(busy)) == (303, after)
    location = browser.response.headers["location"]
    assert location.endswith("again=shown" if page.shows_secret else "again=sent")
    assert await browser.get(location.removeprefix("/console")) == 200
    assert "This form was already sent" in browser.response.text


async def test_an_old_form_and_one_with_an_unknown_result_change_nothing(busy, monkeypatch):
    staff, path = await busy.visit("seller"), f"/customers/{busy.team.account}/key"
    before, now_s = effects(busy), busy.web.site.now_ns() // 10**9
    assert await staff.post(path, nonce=f"n-{now_s - 86_402}") == 409
    with monkeypatch.context() as patch:
        patch.setattr(busy.web.console.customers, "replace_key", None)
        assert await staff.post(path, nonce=f"n-{now_s}") == 500
    assert await staff.post(path, nonce=f"n-{now_s}") == 303
    assert staff.response.headers["location"].endswith("again=unknown")
    assert effects(busy) == before
    assert await staff.get(path) == 303
    assert staff.response.headers["location"] == f"/console/customers/{busy.team.account}"
