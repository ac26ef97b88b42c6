"""The audit log's page, and who the console's changes are attributed to."""

import json

import pytest
from tests.apps.console.browsing import table

from tallystick_console import limits
from tallystick_gateway.customers import budgets
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.logins import Login, Logins, Role

pytestmark = pytest.mark.extended
PERSON = "<b>李安</b>"


def test_changes_name_their_person_and_the_seller_can_page_search_and_export(shop):
    database, key = shop.keys.database, shop.customer("ann")
    number, ann = shop.call(key, provider="lab-a"), shop.visit(key)
    seller = shop.visit(Logins(database).create_link(shop.origin, Login(Role.SELLER, "", PERSON)))
    before, amount = audit_log.last_number(database), "0.000000003"
    ann.post("/keys", label="laptop")
    ann.post(f"/calls/{number}/dispute", amount=amount)
    seller.post("/codes", amount="1", nonce="batch")
    seller.post("/codes/revoke", batch="batch")
    lab = shop.hub.labs["lab-a"]
    (dispute,) = shop.run(shop.hub.client.disputes(signer=lab.owner))
    seller.post(f"/calls/{number}/answer", opened=dispute.opened_at_ns, reject="1")
    seller.post(f"/calls/{number}/refund", amount=amount, rest=lab.cost())
    staff = "codes.created", "codes.revoked", "dispute.answer_requested", "dispute.answered"
    staff += "call.refund_requested", "call.refunded"
    assert [(x.actor, x.action) for x in audit_log.page(database, 99, after=before)] == [
        *(("customer:ann", x) for x in ("key.created", "call.dispute_requested", "call.disputed")),
        *((f"seller:{PERSON}", x) for x in staff),
    ]
    found = seller.get("/audit-log", search=f"seller:{PERSON}").text
    assert ([row[3] for row in table(found, "Audit log")], PERSON in found) == (
        [*staff[::-1]],
        False,
    )

    for _ in range(limits.AUDIT_ROWS):
        audit_log.notify(database, "filler", "", "")
    exported = [json.loads(x)["number"] for x in seller.get("/audit-log.jsonl").text.splitlines()]
    assert exported == [*range(1, audit_log.last_number(database) + 1)]

    def pages() -> list[str]:
        starts = "", exported[-limits.AUDIT_ROWS]
        return [seller.get("/audit-log", before=x).text for x in starts]

    assert [int(row[0]) for page in pages() for row in table(page, "Audit log")] == exported[::-1]
    for statement, warnings in (
        ("SELECT 1", [False, False]),
        ("UPDATE audit_log SET actor = 'x' WHERE number = 1", [False, True]),
        (f"DELETE FROM audit_log WHERE number = {exported[-1]}", [True, True]),
    ):
        with database.connect() as connection:
            connection.exec_driver_sql(statement)
        assert ["altered or removed: 1." in page for page in pages()] == warnings


def test_a_budget_has_an_entry_despite_a_crash_after_the_ledgers_record(shop, monkeypatch):
    team, send = shop.team("crashing"), budgets.send
    team.add("bo")

    async def crash(*arguments):
        await send(*arguments)
        raise OSError

    monkeypatch.setattr(budgets, "send", crash)
    for action, change in (
        ("key.budget_requested", shop.service.set_budget(team.customer, "bo", {"daily": 10**9})),
        ("customer.limit_requested", shop.service.set_limit(team.customer, {"daily": 10**9})),
    ):
        with pytest.raises(OSError):  # noqa: PT011 - from `crash`
            shop.run(change)
        (last,) = audit_log.page(shop.keys.database, 1)
        assert (last.action, float(last.details["daily"])) == (action, 1)
