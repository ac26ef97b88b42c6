"""A relayer keeps working after a restore, and while another of its ledgers is unreachable."""

import asyncio
import shutil
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import web
from tests.apps.bridge.world import MONEY, until
from tests.distance.ledgers import run

from tallystick_bridge import limits, payee_transfers
from tallystick_bridge.http_server import _RequestHandlers
from tallystick_bridge.payee_transfers import FoundTransfers
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_node.admin.key_backup import back_up_keys


async def test_an_unreachable_ledger_takes_only_its_own_receipt_slots():
    def route(ledger, records):
        made = Mock()
        made.terms.to_ledger, made.target.ledger.client.confirmed.records = ledger, records
        return made

    def receipt(ledger):
        return handlers.receipt(Mock(match_info={"ledger": ledger, "sequence": "1", "hold": "00"}))

    dead, live = route(b"\1", lambda _: asyncio.Future()), route(b"\2", AsyncMock(return_value=[0]))
    handlers = _RequestHandlers({"dead": dead, "live": live})
    waiting = [asyncio.create_task(receipt("01")) for _ in range(limits.RECEIPTS_AT_ONCE)]
    await asyncio.sleep(0)
    with pytest.raises(web.HTTPNotFound):
        await asyncio.wait_for(receipt("02"), 30)
    for task in waiting:
        task.cancel()


@pytest.mark.extended
@pytest.mark.cluster
@pytest.mark.parametrize("finds_keys", [True, False])
async def test_a_payment_before_a_crash_is_found_by_key_or_history(scene, monkeypatch, finds_keys):
    if finds_keys:
        monkeypatch.setattr(payee_transfers, "look_up", AsyncMock(return_value=FoundTransfers()))
    else:
        monkeypatch.setattr(payee_transfers, "find_payments", AsyncMock(return_value={}))
    hold = await scene.send()
    sequence = await scene.pay_by_hand(hold)
    async with scene.agent():
        assert (await scene.ended(hold)).delivered == sequence


def back_up(side, backup):
    run("key", "add", "auditor", "--scope", "audit", "-p", side.directory)
    run("backup", backup, "-k", "auditor", "-p", side.directory)


def restore(side, backup):
    layout, node = ClusterLayout.open(side.directory), side.directory / "node-1"
    stop_nodes(layout)
    back_up_keys(node)
    shutil.rmtree(node)
    run("restore", backup, node, "--decide", "--yes", "-k", "operator", "-p", side.directory)
    start_all(layout, 60)


@pytest.mark.extended
@pytest.mark.cluster
async def test_a_running_relayer_continues_after_restores(scene, tmp_path):
    south, north = scene.south, scene.north
    reopened = [await scene.send(), await scene.send()]

    async def refund(capture):
        paid = await north.client.payments.refund(capture.delivered, 700, signer=scene.payee.signer)
        return paid.sequence

    async def is_charged(count):
        return await south.balance(scene.payer) == MONEY - count * first.amount

    await asyncio.to_thread(back_up, south, tmp_path / "south")
    async with scene.agent():
        first, second = [await scene.ended(hold) for hold in reopened]
        await refund(first)
        await until(lambda: is_charged(1))
        await asyncio.to_thread(restore, south, tmp_path / "south")
        *_, third = [await scene.ended(hold) for hold in (*reopened, await scene.send())]
        await until(lambda: is_charged(2))
        assert await north.balance(scene.payee) == 2 * 700

        await asyncio.to_thread(back_up, north, tmp_path / "north")
        for _ in range(5):
            await north.issue(scene.pool.account, 1)
        lost = await refund(second)
        await until(lambda: is_charged(1))
        await asyncio.to_thread(restore, north, tmp_path / "north")
        await north.issue(scene.pool.account, 1)
        while (await north.client.status()).next_sequence < lost:
            await north.issue(scene.pool.account, 1)
        await refund(third)  # with the sequence number of the lost refund
        await until(lambda: is_charged(0))
