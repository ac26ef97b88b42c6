"""All readers of a charge agree, and none of them lets one account delay another."""

import asyncio
import json
import subprocess
import time
from array import array
from types import SimpleNamespace

import httpx
import pytest
from tests.apps.console.actions import give_grant
from tests.apps.console.browsing import rows_of, steps, text
from tests.apps.gateway.processes import TALLYSTICK

from tallystick import Client, CorrectionReason
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.statements import reports
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.reports import EntryKind, Selection
from tallystick.texts.address_book import AccountEntry, load_book
from tallystick_console.reports import call_details
from tallystick_console.reports.projection_sync import FILE_NAME, BalanceCheck, ProjectionSync
from tallystick_gateway import limits
from tallystick_gateway.customers.call_history import CallHistory, history_views
from tallystick_gateway.problems.errors import ApiError

pytestmark = pytest.mark.extended


def as_lab(shop, lab, *arguments):
    """Runs a command with a provider's key, and returns its JSON."""
    home, book = shop.hub.home, load_book(shop.hub.home)
    if "lab.usd" not in book.accounts:
        book.accounts["lab.usd"] = AccountEntry(lab.file.account_id, "USD")
        book.save()
        write_key_file(
            home / "keys" / "lab.key", new_key_file(lab.owner.key.seed, "lab", lab.owner.principal)
        )
    command = [TALLYSTICK, *arguments, "--json", "-k", "lab"]
    return json.loads(subprocess.run(command, cwd=home, stdout=subprocess.PIPE, check=False).stdout)


def test_all_readers_agree_after_an_overrun_a_grant_and_a_refund(shop, tmp_path, monkeypatch):
    lab, costs, log = shop.hub.labs["lab-b"], {}, tmp_path / "log"
    cases = {  # the customer's money, its grant's ratio, and the output tokens
        "plain": (10**6, "", 5),
        "extended": (10**6, "", 200),
        "overrun": (40_000, "", 900),
        "half": (10**6, "0.5", 5),
        "half-overrun": (40_000, "0.5", 900),
        "sponsored": (10**6, "1", 5),
        "sponsored-extended": (10**6, "1", 200),
    }
    for name, (money, ratio, tokens) in cases.items():
        key = shop.customer(name, money)
        if ratio:
            give_grant(shop, name, 10**6, ratio)
        monkeypatch.setattr(lab.model, "tokens", tokens)
        monkeypatch.setattr(lab.model, "ignores_cap", True)
        headers = shop.chat(key, provider="lab-b").headers
        cost, number = steps(headers["x-tallystick-cost"]), int(headers["x-tallystick-receipt"])
        assert (cost < 100 * (7 + tokens)) == ("overrun" in name), name
        paid, costs[number] = money - shop.balance(name), cost
        shop.run(shop.hub.client.payments.refund(number, 10, signer=lab.owner))
        listed = httpx.get(f"{shop.origin}/v1/calls", headers={"x-api-key": key}, trust_env=False)
        amounts = [(steps(x["cost"]), steps(x["paid"])) for x in listed.json()["data"]]
        assert amounts == [(cost, paid)], name
        visitor = shop.visit(key)
        assert [int(x["amount_steps"]) for x in rows_of(visitor.get("/calls.csv"))] == [-10, cost]
        share = f"Grants paid 0.{cost - paid:09}".rstrip("0")
        assert (share in text(visitor.page(f"/calls/{number}"))) == bool(ratio), name
        with log.open("a") as file:
            line = {"id": headers["x-tallystick-hold"], "prompt_tokens": 7, "output_tokens": tokens}
            print(json.dumps(line), file=file)
    bills = as_lab(shop, lab, "bill")["bills"]
    assert [int(each["total"]) + 10 for each in bills] == [*costs.values()]
    calls = as_lab(shop, lab, "reconcile", "lab.usd", "--log", log)["calls"]
    assert {x["sequence"]: int(x["paid"]) for x in calls if x["refunded"] == "10"} == costs


def test_repeated_and_retried_lists_do_not_search_the_same_records_again(shop, monkeypatch):
    monkeypatch.setattr(limits, "HISTORY_PAGE_RECORDS", 2)
    rare = shop.customer("rare")
    busy = shop.keys.make_child(shop.keys.get("rare"), "busy")
    numbers = [shop.call(key, provider="lab-a") for key in (rare, busy, busy, busy)]
    payer, pages = shop.keys.payer_of("rare"), []

    async def page(*arguments, **options):
        pages.append(options)
        return await shop.hub.client.history.page(*arguments, **options)

    history = CallHistory(SimpleNamespace(history=SimpleNamespace(page=page)))

    async def read(count, size=20):
        pages.clear()
        reads = (history.read(payer, history_views(payer, ()), 0, size) for _ in range(count))
        found = await asyncio.gather(*reads)
        return {tuple(each.sequence for each in calls) for calls, _ in found}, len(pages)

    assert shop.run(read(5)) == ({(numbers[0],)}, 4 + 4)
    newer = shop.call(rare, provider="lab-a")
    assert shop.run(read(1)) == ({(newer, numbers[0])}, 2)
    monkeypatch.setattr("tallystick_gateway.customers.call_history._MAX_PAGES", 3)
    with pytest.raises(ApiError, match="Retry to continue"):
        shop.run(read(1, size=10))
    assert shop.run(read(1, size=10)) == ({(newer, numbers[0])}, 5 - 3)


def test_a_flood_of_transfers_delays_only_the_charges_behind_it(shop, tmp_path, monkeypatch):
    keys = {name: shop.customer(name) for name in ("flooder", "quiet")}
    flooder, quiet = (shop.owners[name] for name in keys)
    signers = {lab.file.account_id: lab.owner for lab in shop.hub.labs.values()}
    (flooded, other), count = signers, 2_500
    with Client.from_profile(shop.hub.home) as client:
        transfers = flooder.account * count, flooded * count, array("Q", [1] * count)
        client.payments.transfer_many(*transfers, signer=flooder.signer)
        give_grant(shop, "flooder", 10**6, "1")  # so its balance does not show its calls
        number = shop.call(keys["flooder"], provider="lab-a")
        follower = ProjectionSync(client, tmp_path, lambda: signers, None)
        monkeypatch.setattr(follower, "refresh", lambda _: follower.sync_all_accounts())
        monkeypatch.setattr("tallystick_console.limits.LEDGER_DEADLINE_S", 0)
        refunds = Selection([flooded], customers=[flooder.account], kinds=[EntryKind.CORRECTION])
        for selection in (
            Selection([other]),
            Selection(signers, customers=[quiet.account]),
            refunds,
        ):
            assert not follower.incomplete_reason(selection, time.monotonic())
        assert "still reading" in follower.incomplete_reason(Selection([flooded]))
        assert follower.incomplete_reason(Selection(signers, customers=[flooder.account]))
        client.payments.refund(number, 1, signer=signers[flooded])
        for _ in range(2):
            follower.read_backlog_page()
            assert "still reading" in follower.incomplete_reason(refunds)
        while follower.agreement([flooded]) is BalanceCheck.BEHIND:
            follower.read_backlog_page()
        assert not follower.incomplete_reason(Selection(signers), time.monotonic())


@pytest.mark.parametrize("accepted", [None, 0, 3])
def test_a_pruned_dispute_is_read_from_the_history(shop, monkeypatch, accepted):
    name, lab = f"disputer-{accepted}", shop.hub.labs["lab-a"]
    number, account = shop.call(shop.customer(name), provider="lab-a"), lab.file.account_id
    with Client.from_profile(shop.hub.home) as client:
        terms = {"answer_within_s": 86_400, "signer": shop.owners[name].signer}
        client.disputes.open(number, 5, CorrectionReason.OTHER, **terms)
        if accepted is not None:
            client.disputes.answer(number, accepted, signer=lab.owner)
        with Projection(shop.settings.directory / FILE_NAME, client.ledger_id) as projection:
            charge = reports.charge(projection, Selection([account]), number)
        reader = call_details.CallReader(client, charge, account, lab.owner)
        row = reader.dispute()
        monkeypatch.setattr(call_details.CallReader, "dispute", lambda _: None)
        monkeypatch.setattr(client, "now_ns", lambda: 2**63)
        assert reader.details().dispute == row is not None
