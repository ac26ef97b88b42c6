"""A hub lists each problem until its cure is applied. test_renewals.py has those that expire."""

import asyncio
import re
from contextlib import chdir
from pathlib import Path

import pytest
from aiohttp import web
from tests.apps.gateway.hub.real_hub import COMMISSION, home, place
from tests.apps.gateway.monitoring.cures import cured
from tests.apps.gateway.monitoring.renewing import apply, quick_checks
from tests.apps.gateway.monitoring.server_failures import FAILURES, quick_tests
from tests.apps.gateway.monitoring.webhook_receiver import receiver

from tallystick import Client, CorrectionReason
from tallystick_cluster.layout import ClusterLayout, free_addresses
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_gateway import ApiKeys, Route, limits
from tallystick_gateway.hub.joining import join_hub
from tallystick_gateway.monitoring import watchdog
from tallystick_gateway.monitoring.problem_list import list_problems
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.routing.count_ratio import CountRatio
from tallystick_gateway.settings import Console
from tallystick_gateway.settings.webhook import Webhook
from tallystick_gateway.store import audit_log, custody_seed, status
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.schema import PROBLEMS

__all__ = ["home", "place", "quick_checks", "quick_tests", "receiver"]

# tests/cluster/shop follows the cures of these, partly on a shop that cannot start to list them.
CURED_IN_A_SHOP = """
    AUTHORITY_DUE CERTIFICATE_DUE CERTIFICATE_EXPIRED CERTIFICATE_NOT_YET_VALID CLOCK_JUMP
    CLOCK_LEAP CALLS_UNCHARGED CLAIM_AWAITS_FUNDS REFUND_REFUSED WAIVER_REFUSED
    CLAIMS_LEFT_OUT
"""
# billing/test_claims.py follows the cures of these, without a running gateway.
CURED_BY_A_WORKER = ["CLAIM_OPEN", "PROVIDER_CLAIM_OPEN", "PROVIDER_CLAIMS_LEFT_OUT"]
# top_up/test_chargebacks.py does so for these.
CURED_BY_A_WORKER += ["REFUND_NOT_COVERED", "REFUND_NEEDS_REVIEW", "STRIPE_EVENT_UNREADABLE"]
# tests/browser/test_cures.py follows the cures of these on the page Health.
CURED_IN_A_BROWSER = """
    LAST_NODE_DOWN LAST_NODE_DOWN_WITHOUT_BACKUP LOCAL_NODE_ABSENT NO_RECENT_BACKUP
"""
# The ledger's operator cures these on other machines. test_node_check.py finds them.
LEFT_TO_AN_OPERATOR = ["NODE_ABSENT", "OPERATORS_FINDING"]


def test_every_kind_of_problem_is_cured_by_a_test():
    sources = "".join(x.read_text("utf-8") for x in Path(__file__).parents[3].rglob("*.py"))
    named = re.findall(r"cured\([^,]*,\s+ProblemKind\.(\w+)", sources)
    named += CURED_IN_A_SHOP.split() + CURED_BY_A_WORKER
    named += CURED_IN_A_BROWSER.split() + LEFT_TO_AN_OPERATOR
    assert {*(ProblemKind[name] for name in named), *FAILURES} == {*ProblemKind}


def test_reports_are_merged_by_urgency_and_those_of_another_release_are_skipped(tmp_path):
    database, outage = Database(tmp_path), ProblemKind.LEDGER_UNREACHABLE.of()
    status.write_problems(database, [], "old")
    with database.connect() as connection:
        connection.execute(PROBLEMS.update().values(problems=["A sentence.", {"kind": "NEW"}]))
    status.write_problems(database, [ProblemKind.WEBHOOK_BEHIND.of(count=6), outage], "a")
    status.write_problems(database, [ProblemKind.WEBHOOK_BEHIND.of(count=7)], "b")
    assert [x.kind for x in list_problems(database)] == [outage.kind, ProblemKind.WEBHOOK_BEHIND]


@pytest.mark.extended
async def test_problems_of_providers(place, monkeypatch):
    hub, lab = place.hub, place.hub.labs["lab-a"]
    store = ProviderStore(ApiKeys(hub.directory).database)

    async def revoke(seed):
        await hub.client.keys.revoke(lab.file.signer(seed).public_key, signer=lab.owner)

    def join_again():
        terms = {"unit": "USD", "commission": COMMISSION, "shares_price_key": True}
        own = {"owner": lab.owner, "account": lab.file.account_id, "previous": lab.file}
        with Client.from_profile(hub.home) as client:
            lab.file = join_hub(client, "lab-a", hub.principal, lab.file.routes, **terms, **own)
        store.add(lab.file)

    await place.start()
    await revoke(lab.file.price_key)
    async with cured(hub.directory, ProblemKind.PROVIDER_KEY_DUE):
        await asyncio.to_thread(join_again)
    await revoke(lab.file.meter_key)
    async with cured(hub.directory, ProblemKind.PROVIDER_REMOVED):
        await asyncio.to_thread(join_again)
    monkeypatch.setattr(CountRatio, "shown", 1.5)
    async with cured(hub.directory, ProblemKind.INFLATED_COUNTS, "lab-b") as problem:
        await apply(place, problem)


@pytest.mark.extended
@pytest.mark.usefixtures("quick_tests")
async def test_further_problems_of_a_gateway(place, receiver, monkeypatch):
    monkeypatch.setattr(watchdog, "_PENDING_S", 0)
    monkeypatch.setattr(limits, "CATALOG_REFRESH_S", 0)
    hub, database = place.hub, ApiKeys(place.hub.directory).database
    (address,) = free_addresses(1)
    routes = {"own": Route(upstream=f"http://{address}/v1", max_output=9)}
    await place.start(
        console=Console(), routes=routes, webhook=Webhook(url=f"http://{receiver.address}")
    )

    audit_log.notify(database, "alert.test", "", "")
    async with cured(hub.directory, ProblemKind.WEBHOOK_BEHIND):
        receiver.is_answering.set()
        await receiver.listen(hub.stack)

    async with cured(hub.directory, ProblemKind.SERVER_DOWN, address):
        runner = web.ServerRunner(web.Server(hub.labs["lab-a"].model.handle))
        await runner.setup()
        hub.stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, *address.split(":")).start()

    custody_seed.update(database, lambda seed: seed)  # as for the first managed customer
    async with cured(hub.directory, ProblemKind.CUSTODY_SEED_NOT_COPIED) as problem:
        with chdir(hub.directory):
            await apply(place, problem)

    layout = ClusterLayout.open(hub.home)
    await asyncio.to_thread(stop_nodes, layout)
    async with cured(hub.directory, ProblemKind.LEDGER_UNREACHABLE):
        await asyncio.to_thread(start_all, layout, 120)


@pytest.mark.thorough
async def test_a_dispute_is_listed_until_it_is_answered(place):
    key, payer = await place.hub.customer("ann")
    await place.start()
    number, disputes = await place.receipt(key, provider="lab-a"), place.hub.client.disputes
    await disputes.open(number, 1, CorrectionReason.OTHER, answer_within_s=600, signer=payer.signer)
    async with cured(place.hub.directory, ProblemKind.DISPUTES_OPEN, "answer: 1."):
        await disputes.answer(number, 0, signer=place.hub.labs["lab-a"].owner)
