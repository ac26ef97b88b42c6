"""A relayer withstands misuse by payers, payees, weak keys, one node and outsiders."""

import asyncio
import os
from contextlib import AsyncExitStack
from dataclasses import replace
from urllib.parse import urlsplit

import pytest
from tests.apps.bridge.conftest import Scene, get, metric
from tests.apps.bridge.world import MONEY, Company, Party, until
from tests.client.memory_ledger import also_in_memory

from tallystick import (
    ConfigurationError,
    Destination,
    DestinationRow,
    HistoryFilter,
    Kind,
    LimitOf,
    Outcome,
    ReturnReason,
    Scope,
    Transfer,
    read_key_file,
)
from tallystick.resources.accounts import Accounts
from tallystick.resources.confirmed_reads import Confirmed
from tallystick.resources.history import History
from tallystick.resources.holds import Holds
from tallystick_bridge import incoming_holds, limits
from tallystick_bridge.ledger_connections import Ledger
from tallystick_bridge.metrics import Metrics, RouteMetrics
from tallystick_bridge.payment_worker import PaymentWorker, _PaymentState
from tallystick_bridge.status import read_status

pytestmark = pytest.mark.usefixtures("quick_retries")


async def ended(scene: Scene, hold):
    return await asyncio.wait_for(scene.ended(hold), 10)


async def refusals(side, party: Party, kind: Kind) -> int:
    wanted = HistoryFilter((kind,), Outcome.REFUSED)
    history = side.client.history(party.account, wanted=wanted, signer=party.signer)
    return len([each async for each in history])


def lie_about_account(monkeypatch, account, /, **fields):
    """Makes the node that serves single reads falsify an account's row."""
    honest = Accounts.get

    async def lying(self, asked, **more):
        row = await honest(self, asked, **more)
        return replace(row, **fields) if asked == account else row

    monkeypatch.setattr(Accounts, "get", lying)


def announce(monkeypatch, *entries):
    """Makes the node that the relayer watches report extra entries."""
    honest = Ledger.follow

    async def lying(self, account, wanted, sequence):
        for entry in entries if Kind.RESERVE in wanted.kinds else ():
            yield entry
        async for entry in honest(self, account, wanted, sequence):
            yield entry

    monkeypatch.setattr(Ledger, "follow", lying)


async def newest(side, party: Party):
    return (await side.client.history.page(party.account, signer=party.signer)).records[0]


@also_in_memory(pytest.mark.thorough)
async def test_a_read_key_cannot_poison_the_history_with_a_malformed_transfer(scene):
    north, hold = scene.north, await scene.send()
    sequence = await scene.pay_by_hand(hold)
    name = await north.key(scene.pool.signer, Scope.READ)
    key = read_key_file(north.directory / f"keys/{name}.key")
    record = bytearray(Transfer(scene.pool.account, scene.payee.account, 1).encode(os.urandom(16)))
    record[40:56] = bytes(16)  # the amount
    draft = north.client.draft(key.signer(scene.pool.signer.principal))
    draft.add_encoded(bytes(record))
    await north.client.submit(draft.seal())
    assert await refusals(north, scene.pool, Kind.TRANSFER) == 1
    await read_status(scene.company.settings())
    async with scene.agent():
        assert (await ended(scene, hold)).delivered == sequence


@pytest.mark.cluster
@pytest.mark.thorough
async def test_one_node_cannot_forge_a_hold_for_another_account(scene, monkeypatch):
    south, other = scene.south, scene.company.spares[0]
    named = Destination.of(scene.north.client.ledger_id, scene.payee.account, 700)
    await south.reserve(scene.payer, other, 105, named)
    entry = await newest(south, scene.payer)
    data = replace(entry.record, payee_account=scene.inbox.account).encode(os.urandom(16))
    started, honest = asyncio.Event(), incoming_holds.open_holds

    async def later(route):
        await started.wait()
        return await honest(route)

    monkeypatch.setattr(incoming_holds, "open_holds", later)
    announce(monkeypatch, replace(entry, data=data))
    async with scene.agent() as agent:
        await agent.ready()
        lie_about_account(monkeypatch, scene.inbox.account, account=other)
        monkeypatch.setattr(Holds, "list_open", lambda *_: asyncio.sleep(0, []))
        started.set()
        await asyncio.sleep(0.3)
        await ended(scene, await scene.send(7))
    assert await scene.north.balance(scene.payee) == 7


@pytest.mark.cluster
@pytest.mark.thorough
async def test_invalid_responses_from_one_node_do_not_stop_a_route(scene, monkeypatch):
    first = await scene.send()
    entry = await newest(scene.south, scene.payer)
    announce(monkeypatch, replace(entry, made=b""), replace(entry, data=entry.data[:2] * 64))
    honest, lies = Holds.list_open, [LookupError("there is no account")]

    async def lying(*arguments):
        if lies:
            raise lies.pop()
        return await honest(*arguments)

    monkeypatch.setattr(Holds, "list_open", lying)
    async with scene.agent():
        await ended(scene, first)
        await ended(scene, await scene.send())


@also_in_memory(pytest.mark.thorough)
async def test_the_worker_reads_the_destination_again_once_a_hold_is_confirmed(scene, monkeypatch):
    hold, honest, early = await scene.send(), Confirmed.rows, [True]

    async def rows(self, kind, keys, **options):
        if kind is DestinationRow and keys and early and early.pop():
            return [None] * len(keys)
        return await honest(self, kind, keys, **options)

    monkeypatch.setattr(Confirmed, "rows", rows)
    async with scene.agent():
        # another replica could have paid it
        assert await ended(scene, hold) is not ReturnReason.NO_ROUTE


@pytest.mark.cluster
@pytest.mark.thorough
async def test_payment_and_return_marker_count_after_references_are_pruned(scene, monkeypatch):
    monkeypatch.setattr(limits, "REMEMBERED_S", 0)
    paid, marked = await scene.send(), await scene.send()
    sequence = await scene.pay_by_hand(paid)
    await scene.pay_by_hand(marked, 1, scene.company.spares[1])
    async with scene.agent():
        assert (await ended(scene, paid)).delivered == sequence
        assert await ended(scene, marked) is ReturnReason.NONE
    assert await refusals(scene.north, scene.pool, Kind.TRANSFER) == 0  # it did not even try


@pytest.mark.cluster
@pytest.mark.thorough
async def test_old_waiting_hold_does_not_reread_history(scene, monkeypatch):
    monkeypatch.setattr(limits, "REMEMBERED_S", 0)
    of, spans, honest = LimitOf.account(scene.pool.account), [], History.__call__

    def history(self, account, *, wanted=None, **more):
        if wanted and wanted.kinds == (Kind.TRANSFER,) and wanted.until_ns:
            spans.append((wanted.since_ns, wanted.until_ns))
        return honest(self, account, wanted=wanted, **more)

    monkeypatch.setattr(History, "__call__", history)
    await scene.north.client.limits.set(of, scene.north.unit, 699, signer=scene.pool.signer)
    await scene.send()
    async with scene.agent():
        await until(lambda: asyncio.sleep(0, len(spans) > 2))
    assert [since for since, _ in spans[1:3]] == [end for _, end in spans[:2]]


@also_in_memory(pytest.mark.thorough)
async def test_in_doubt_payment_is_not_blocked_by_one_over_max_in_flight(scene):
    (status,) = await read_status(scene.company.settings(max_amount="7 CNY", max_in_flight="7 CNY"))
    carrier = PaymentWorker(status.route, RouteMetrics(Metrics(), "route"))
    named = Destination.of(scene.north.client.ledger_id, scene.payee.account, 700)
    older, in_doubt = (_PaymentState(os.urandom(16), True, 0, destination=named) for _ in range(2))
    assert carrier._within_in_flight_limit([in_doubt]) == [in_doubt]
    status.route.max_in_flight -= 1  # earlier payments can exceed it
    assert carrier._within_in_flight_limit([older, in_doubt]) == [in_doubt]


@pytest.mark.cluster
@pytest.mark.extended
async def test_undeliverable_refunds_cost_one_attempt_per_payment(scene, monkeypatch):
    monkeypatch.setattr(limits, "RETRY_FIRST_S", 60)
    monkeypatch.setattr(limits, "RETRY_MAX_S", 60)
    south, north, honest = scene.south, scene.north, scene.payer
    gone = scene.payer = await south.party("gone", 105)
    async with scene.agent():
        first = await ended(scene, await scene.send())
        scene.payer = honest
        second = await ended(scene, await scene.send())
    await south.client.accounts.close(gone.account, signer=gone.signer)
    for _ in range(10):
        await north.client.payments.refund(first.delivered, 70, signer=scene.payee.signer)
    await north.client.payments.refund(second.delivered, 700, signer=scene.payee.signer)
    sent, send = [], Ledger.send
    monkeypatch.setattr(Ledger, "send", lambda *a, **k: sent.append(a) or send(*a, **k))
    async with scene.agent() as agent:
        await until(lambda: metric(agent, "payments_total", "refunded"))
        assert await metric(agent, "refunds_waiting") == 10
    assert await south.balance(honest) == MONEY
    assert len(sent) == 2


@also_in_memory(pytest.mark.thorough)
async def test_a_dispute_and_a_refund_together_return_no_more_than_the_payees_share(scene):
    south, north = scene.south.client, scene.north.client
    async with scene.agent() as agent:
        capture = await ended(scene, await scene.send())
        cited = (await newest(scene.south, scene.payer)).sequence
        await south.payments.refund(cited, 30, signer=scene.inbox.signer)  # a manual response
        await north.payments.refund(capture.delivered, 350, signer=scene.payee.signer)
        await until(lambda: metric(agent, "payments_total", "refunded"))
    assert await scene.south.balance(scene.payer) == MONEY - 105 + 52


@also_in_memory(pytest.mark.thorough)
async def test_relayer_keeps_unrelated_refunds_without_blocking_others(scene):
    north, pool, payee = scene.north.client, scene.pool, scene.payee
    async with scene.agent() as agent:
        capture = await ended(scene, await scene.send())
        plain = await north.payments.transfer(pool.account, payee.account, 50, signer=pool.signer)
        unrelated = await scene.pay_by_hand(os.urandom(16), 50)
        hold = await scene.north.reserve(pool, payee.account, 50, None)
        await north.holds.capture(hold, 50, final=True, signer=payee.signer)
        foreign = (await newest(scene.north, payee)).sequence
        for cited in (plain.sequence, unrelated, foreign):
            await north.payments.refund(cited, 50, signer=payee.signer)
        await north.payments.refund(capture.delivered, 100, signer=payee.signer)
        await until(lambda: metric(agent, "payments_total", "refunded"))
        assert await metric(agent, "refunds_waiting") == 0
    assert await scene.south.balance(scene.payer) == MONEY - 105 + 15


@pytest.mark.cluster
@pytest.mark.thorough
async def test_a_competitor_cannot_use_up_the_reference_of_a_hold(scene):
    hold, rival = await scene.send(), await Company.open(scene.south, scene.north)
    await replace(scene, company=rival).pay_by_hand(hold, 1, scene.company.spares[1])
    async with scene.agent():
        assert (await ended(scene, hold)).amount == 105


@pytest.mark.cluster
@pytest.mark.thorough
async def test_relayer_returns_404_for_unrelated_records(scene):
    async with scene.agent() as agent:
        hold = await scene.send()
        paid = (await ended(scene, hold)).delivered
        url = f"{agent.url}/receipts/{scene.north.client.ledger_id.hex()}"
        others = (1, paid - 1, paid + 1, 10**18 - 1, 10**30, 0, -1)
        assert {(await get(f"{url}/{each}/{hold.hex()}"))[0] for each in others} == {404}


@pytest.mark.cluster
@pytest.mark.thorough
async def test_idle_connections_do_not_exhaust_file_descriptors(scene, monkeypatch):
    monkeypatch.setattr(limits, "MAX_CONNECTIONS", 4)
    async with scene.agent() as agent, AsyncExitStack() as stack:
        await agent.ready()
        address, readers = urlsplit(agent.url), []
        for _ in range(8):
            reader, writer = await asyncio.open_connection(address.hostname, address.port)
            stack.callback(writer.close)
            readers.append(reader)
        assert (await get(f"{agent.url}/offers/{scene.south.client.ledger_id.hex()}"))[0] == 200
        async with asyncio.timeout(15):  # an idle connection would last 30 s
            assert [await each.read() for each in readers[:4]] == [b""] * 4


@pytest.mark.cluster
@pytest.mark.extended
async def test_a_deferred_unit_needs_a_spare_account_that_is_a_member(scene):
    north, bank, symbol = scene.north, scene.north.bank, f"X{os.urandom(3).hex().upper()}"
    made = await north.client.units.create(symbol, 2, bank.principal, settlement_unit=north.unit)
    owed = replace(north, unit=made.id, symbol=symbol)

    async def join(account, party, settlement):
        await north.client.netting.admit(made.id, account, 10**6, signer=bank)
        await north.client.netting.join(account, settlement, 10**6, signer=party.signer)

    pool, spare, payee = [
        await owed.account(each.signer) for each in (scene.pool, scene.pool, scene.payee)
    ]
    await join(pool, scene.pool, scene.pool.account)
    await join(payee, scene.payee, scene.payee.account)
    terms = {"to": f"{pool.hex()}@north", "spare": spare.hex(), "max_amount": f"9 {symbol}"}
    terms["rate"] = f"1 USD = 7 {symbol}"
    with pytest.raises(ConfigurationError, match=r"spare: .*member"):
        await read_status(scene.company.settings(**terms))
    await join(spare, scene.pool, scene.company.spares[1])
    async with scene.agent(**terms):
        assert (await ended(scene, await scene.send(to=payee))).amount == 105
        outsider = await scene.send(to=await owed.account(scene.payee.signer))
        assert await ended(scene, outsider) is ReturnReason.PAYEE_REFUSES


@pytest.mark.cluster
@pytest.mark.thorough
async def test_return_markers_count_against_the_paying_accounts_limit(scene):
    of = LimitOf.account(scene.pool.account)
    await scene.north.client.limits.set(of, scene.north.unit, 700, signer=scene.pool.signer)
    async with scene.agent():
        await ended(scene, await scene.send(700, 1))
    (status,) = await read_status(scene.company.settings())
    assert status.position.room == 699


@also_in_memory(pytest.mark.thorough)
async def test_payee_cannot_hide_payment_by_reusing_its_reference(scene):
    hold, payee = await scene.send(), scene.payee
    sequence = await scene.pay_by_hand(hold)
    await scene.north.client.payments.transfer(
        payee.account,
        scene.pool.account,
        1,
        idempotency_key=int.from_bytes(hold, "little"),
        signer=payee.signer,
    )
    async with scene.agent():
        assert (await ended(scene, hold)).delivered == sequence


@also_in_memory(pytest.mark.thorough)
async def test_relayer_does_not_pay_if_the_idempotency_window_is_too_short(scene, monkeypatch):
    monkeypatch.setattr(limits, "MIN_REFERENCE_WINDOW_S", 401 * 86_400)
    paid, unpaid = await scene.send(), await scene.send()
    await scene.pay_by_hand(paid)
    async with scene.agent():
        await ended(scene, paid)
    assert (await scene.south.hold(scene.payer, unpaid)).is_open
    assert await refusals(scene.north, scene.pool, Kind.TRANSFER) == 0  # it did not even try
    assert await scene.north.balance(scene.payee) == 700
