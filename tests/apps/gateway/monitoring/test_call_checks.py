"""What stops calls inside a gateway is a problem, and findings about counts last."""

import json
import os
import shutil
from contextlib import AsyncExitStack

import pytest
from tests.apps.gateway.hub.token_samples import TEMPLATE
from tests.apps.gateway.monitoring.cures import cured, words_of
from tests.apps.gateway.monitoring.server_failures import quick_tests
from tests.apps.gateway.routing.routed_calls import hub, served_by, settings
from tests.apps.gateway.upstreams.small_tokenizer import folder
from tests.apps.gateway.waiting import until
from tests.client.fake_node import Manner

from tallystick import AsyncClient, NameKind
from tallystick.texts.address_book import UnitEntry, load_book
from tallystick_gateway import ApiKeys, Gateway, limits
from tallystick_gateway.monitoring import watchdog
from tallystick_gateway.monitoring.problem_list import list_problems
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store import maintenance, status

__all__ = ["folder", "hub", "quick_tests"]
pytestmark = [pytest.mark.usefixtures("quick_tests"), pytest.mark.extended]


async def test_causes_inside_the_gateway(place, monkeypatch):
    monkeypatch.setattr(limits, "REFUSAL_CACHE_S", 0)
    market, write = place.market, os.write

    def fail_journal(file, data):
        if os.fstat(file).st_ino == (place.directory / "journal").stat().st_ino:
            raise OSError(5, "Input/output error")
        return write(file, data)

    async with Gateway(place.settings()) as gateway:
        await market.client.accounts.freeze(market.payee_account, signer=market.payee)
        assert (await place.chat(gateway)).status == 402
        async with cured(place.directory, ProblemKind.ACCOUNT_FROZEN) as problem:
            assert words_of(problem)[:3] == ["account", "unfreeze", market.payee_account.hex()]
            await market.client.accounts.unfreeze(market.payee_account, signer=market.payee)

        monkeypatch.setattr(os, "write", fail_journal)
        assert (await place.chat(gateway)).error == (503, "journal_full")
        async with cured(place.directory, ProblemKind.JOURNAL_FULL):
            monkeypatch.setattr(os, "write", write)

        market.cluster.nodes[0].manners.extend([Manner.STORAGE_FULL] * 1_000)
        assert (await place.chat(gateway)).status == 503
        async with cured(place.directory, ProblemKind.LEDGER_FULL):
            market.cluster.nodes[0].manners.clear()
            assert (await place.chat(gateway)).status == 200
        place.pass_time(60)  # until the refused hold can no longer appear


async def test_an_account_outside_netting_or_closed_is_a_problem(place):
    market = place.market
    client, owner = market.client, market.payee
    async with AsyncClient.from_profile(place.directory.parent) as operator:
        unit = await operator.units.create("IOU", 3, owner.principal, settlement_unit=market.unit)
    book = load_book(place.directory.parent)
    book.units["IOU"] = UnitEntry(unit.id, 3)
    book.save()
    account = await client.accounts.open(unit.id, signer=owner)
    async with Gateway(place.settings(unit="IOU", account=account.hex)):
        async with cured(place.directory, ProblemKind.NOT_A_NETTING_MEMBER) as problem:
            assert words_of(problem)[:3] == ["netting", "join", account.hex]
            await client.netting.admit(unit.id, account.id, 5, signer=owner)
            await client.netting.join(account.id, market.payee_account, 5, signer=owner)
        await client.accounts.close(account.id, signer=owner)
        await cured(place.directory, ProblemKind.ACCOUNT_CLOSED).__aenter__()


def test_a_full_disk_is_listed_although_no_report_can_be_stored(tmp_path, monkeypatch):
    database, usage = ApiKeys(tmp_path).database, shutil.disk_usage(tmp_path)
    status.write_problems(database, [])
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=0))
    assert [each.kind for each in list_problems(database)] == [ProblemKind.JOURNAL_FULL]


async def test_a_model_without_a_rate_card(place):
    async with AsyncExitStack() as stack:
        unpriced = place.settings({"prices": None, "sold_as": "unknown"})
        gateway = await stack.enter_async_context(Gateway(unpriced))
        assert (await place.chat(gateway)).error == (503, "no_price")
        async with cured(place.directory, ProblemKind.NO_PRICE, "m-small"):
            await stack.aclose()
            await stack.enter_async_context(Gateway(place.settings()))


@pytest.mark.parametrize("is_padded", [True, False])
async def test_a_finding_about_counts_survives_a_restore(place, hub, folder, tmp_path, is_padded):
    (folder / "chat_template.jinja").write_text(TEMPLATE)
    chosen, database = settings(place, tokenizer=str(folder)), ApiKeys(place.directory).database

    async def make_calls(text, tokens, count, **fields):
        choice = {"message": {"content": text}, "finish_reason": "stop"}
        usage = {"prompt_tokens": 7, "completion_tokens": tokens}
        hub.labs["lab-a"].model.raw = json.dumps({"choices": [choice], "usage": usage}).encode()
        for _ in range(count):
            assert served_by(await place.chat(gateway, provider="lab-a", **fields)) == "lab-a"

    async with Gateway(chosen) as gateway:
        await make_calls("hello" * 20 + " " * 60 * is_padded, 80, limits.FINDING_CALLS)
        await until(lambda: status.read_findings(database))
    maintenance.back_up(database, tmp_path / "copy")
    database.close()
    for file in place.directory.glob("gateway.db*"):
        file.unlink()
    database = ApiKeys(place.directory).database
    maintenance.restore(database, tmp_path / "copy")
    unchecked = cured(place.directory, ProblemKind.UNCHECKED_OUTPUT, "lab-a")
    inflated = cured(place.directory, ProblemKind.INFLATED_COUNTS, "lab-a")
    async with Gateway(chosen) as gateway, unchecked if is_padded else inflated:
        assert len(status.read_findings(database)) == 1
        # What a customer's own request leaves unchecked does not count against the provider.
        await make_calls("hello" * 20, 20, limits.FINDING_CALLS, temperature=2 * is_padded)


async def test_the_list_says_how_many_problems_it_leaves_out(place, monkeypatch):
    monkeypatch.setattr(watchdog, "MAX_LISTED", 1)
    routes = {
        x: {**place.settings().routes["m-small"].model_dump(exclude_unset=True)} for x in "abc"
    }
    routes = {name: each | {"prices_confirmed": False} for name, each in routes.items()}
    names = [(NameKind.MODEL, each) for each in routes]
    await place.market.client.names.ensure(names, signer=place.market.payee)
    async with (
        Gateway(place.settings(routes=routes)),
        cured(place.directory, ProblemKind.PROBLEMS_LEFT_OUT) as problem,
    ):
        assert problem.values["count"] == "2"
        monkeypatch.setattr(watchdog, "MAX_LISTED", 3)
