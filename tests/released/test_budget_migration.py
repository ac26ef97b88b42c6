"""The budgets of release 0.6.0 survive the upgrade, whenever the ledger is restored around it."""

import asyncio
import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from tests.apps.gateway.conftest import place  # noqa: F401 - a fixture
from tests.apps.gateway.model_based import fake_restores
from tests.client.fake_node import FakeCluster, make_genesis
from tests.released.programs import RELEASES, python_sources

from tallystick import AsyncClient, LimitExceeded
from tallystick_gateway import ApiKeys
from tallystick_gateway.customers.managed import Customers
from tallystick_gateway.customers.repair import Repairs
from tallystick_gateway.settings import FILE_NAME, as_toml
from tallystick_gateway.store import audit_log, members

pytestmark = [
    pytest.mark.install,
    pytest.mark.asyncio,
    pytest.mark.timeout(600),
    pytest.mark.extended,
]


@pytest.fixture(autouse=True)
def rules_of_0_6_0(monkeypatch):
    cluster = partial(FakeCluster, genesis=make_genesis(1, rules_version=3))
    monkeypatch.setattr("tests.apps.gateway.conftest.FakeCluster", cluster)


async def run_old(*arguments: object) -> None:
    environment = os.environ | {"PYTHONPATH": python_sources(RELEASES["0.6.0"])}
    await asyncio.to_thread(subprocess.check_call, [sys.executable, *arguments], env=environment)


@pytest.mark.parametrize("restored", ["before the upgrade", "after the upgrade", "never"])
async def test_budgets_and_spending_are_kept(place, restored, repository_root):  # noqa: F811
    market, directory = place.market, place.directory
    settings = place.settings(register_key="../operator.key")
    (directory / FILE_NAME).write_text(as_toml(settings))
    for file in directory.glob("gateway.[db]*"):
        file.unlink()
    script = Path(__file__).with_name("budget_histories.py")
    await run_old(script, directory, "before")
    backup = fake_restores.back_up_ledger(market.cluster)
    await run_old(script, directory, "after")
    if restored == "before the upgrade":
        fake_restores.restore_ledger(market.cluster, backup)
        killer = [sys.executable, "-m", "tests.apps.gateway.store.killed_upgrade", directory, "60"]
        assert int(await asyncio.to_thread(subprocess.check_output, killer, cwd=repository_root))

    async with AsyncClient.from_profile(settings.profile, key=directory / "meter.key") as client:
        service = Customers(client, keys := ApiKeys(directory), settings)
        repairs = Repairs(service, lambda: asyncio.sleep(0))
        await repairs.catch_up()
        await repairs.finish_pending()
        if restored == "after the upgrade":
            fake_restores.restore_ledger(market.cluster, backup)
            await repairs.catch_up()
        assert (await service.limit(await service.customer("acme")))["total"].amount == 800

    assert not members.unfinished_accounts(keys.database)
    assert audit_log.latest(keys.database, audit_log.LOST_CHANGE, 9) == []
    removed, replaced = (
        members.find(keys.database, keys.get(x).member_id) for x in ("removed", "replaced")
    )
    assert (removed.is_active, removed.added_by) == (False, keys.get("acme").tag)
    assert replaced.first_key != replaced.spend_key  # its spending is still counted on that key
    allowed = {"lowered": 2, "raised": 70, "replaced": 50, "unchanged": 50, "late": 5, "new": 8}
    for name, amount in allowed.items():
        payer = keys.payer_of(name)
        await market.client.units.issue(market.unit, payer.account, 100, signer=market.payer)
        accounts = payer.account, market.payee_account
        await market.client.payments.transfer(*accounts, amount, signer=payer.signer)
        with pytest.raises(LimitExceeded):
            await market.client.payments.transfer(*accounts, 1, signer=payer.signer)
