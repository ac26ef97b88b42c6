"""Idempotency keys, batches and `resolve`, with the SDK and real nodes in virtual time."""

from dataclasses import replace
from functools import partial
from unittest.mock import patch
from uuid import UUID

import pytest
from tests.simulator.founding import found
from tests.simulator.network import CLIENT
from tests.simulator.payers import FUNDS, VALID_S, Payers
from tests.simulator.scenes import stored_epochs
from tests.simulator.simulation import Simulation

import tallystick as ts
from tallystick.building import transfer_batches
from tallystick.reading.key_lookup import KeyFinder
from tallystick.transport.nodes import Node
from tallystick_ledger.records import ReferenceWindow
from tallystick_ledger.rules import NEWEST
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.clients import idempotency_service
from tallystick_proto.v1.idempotency_pb2 import FindRecordsResponse, KeyedRecord

PAID, NOT_PAID = ts.RowStatus.PAID, ts.RowStatus.NOT_PAID


def simulated(test):
    async def scene(simulation):
        await test(await Payers.open(simulation))

    def run():
        founded = found(3, 0, NEWEST)
        Simulation(1, founded.ledger, founded).run(scene)

    return run


async def raised(kind, call, match=None):
    with pytest.raises(kind, match=match) as caught:
        await call
    return caught.value


def lose_responses(simulation):
    for raft_id in simulation.nodes:
        simulation.network.cut(raft_id, CLIENT)


async def auditor_of(payers):
    key = ts.SigningKey(b"a" * 32)
    await payers.operator.keys.add(key, ts.Scope.AUDIT)
    return ts.Signer(key, payers.operator.principal)


@simulated
async def test_each_method_tells_a_repeat_from_another_request(payers):
    for name, pay in payers.keyed.items():
        first = await pay(5, idempotency_key=name, replay=True)
        same = await raised(ts.ReferenceUsed, pay(5, idempotency_key=name), "the same request")
        assert (type(same), same.same_request, same.retryable) == (ts.ReferenceUsed, True, False)
        other = await raised(ts.ReferenceConflict, pay(9, idempotency_key=name, replay=True))
        again = await pay(5, idempotency_key=name, replay=True)
        assert same.original_sequence == other.original_sequence == first.sequence == again.sequence
        assert (first.replayed, again.replayed) == (False, True)
        assert (again.envelope_id, again.results) == (first.envelope_id, first.results)
        await raised(ts.InvalidArgument, pay(5, replay=True), "needs an idempotency_key")
    await raised(ts.ReferenceConflict, payers.keyed["burn"](5, idempotency_key="issue"))
    await raised(ts.ReferenceConflict, payers.keyed["transfer"](5, idempotency_key="exchange"))
    await raised(ts.ReferenceConflict, payers.reserve(5, price=2, idempotency_key="reserve"))


@pytest.mark.extended
@simulated
async def test_spellings_that_collide_are_invalid_arguments(payers):
    pay = payers.keyed["transfer"]
    await pay(5, idempotency_key="0123")
    assert (await pay(5, idempotency_key="0123", replay=True)).replayed
    error = await raised(ts.InvalidArgument, pay(7, idempotency_key="00123"), "'00123'")
    assert isinstance(error, ts.ReferenceUsed)
    (row,) = (await payers.transfer_many([7], idempotency_keys=["00123"])).rows
    assert (row.status, type(row.error)) == (NOT_PAID, ts.AmbiguousKey)
    both = payers.transfer_many([1, 1], idempotency_keys=["0456", "456"])
    await raised(ts.InvalidArgument, both, "Rows 0 and 1")


@pytest.mark.extended
@simulated
async def test_a_hold_is_replayed_as_it_is_now_until_it_ends(payers):
    simulation = payers.simulation
    reserve = partial(
        payers.client.holds.reserve, *payers.accounts, payee=payers.payee, replay=True
    )
    first, noted = await reserve(100, idempotency_key="a"), []
    await first.extend(20)
    await first.capture(30)
    async with reserve(100, idempotency_key="a", note_id=noted.append) as again:
        assert (again.id, again.maximum, again.captured) == (first.id, 120, 30)
        assert (first.replayed, again.replayed, noted[-1]) == (False, True, first.id)
        await again.observe(10)
        await again.observe(40)
    assert again.captured == 40
    await raised(ts.ReferenceUsed, reserve(100, idempotency_key="a"), "hold has ended")
    await reserve(100, idempotency_key="b", expires_in_s=2)
    sized = partial(reserve, idempotency_key="b", sizing=ts.RollingP95(ts.PastCaptures()))
    assert (await sized(100)).replayed
    assert (await raised(ts.ReferenceUsed, sized(500), "smaller")).same_request is None
    await raised(ts.ReferenceConflict, sized(99))
    await simulation.sleep(2.0)
    await raised(ts.ReferenceUsed, reserve(100, idempotency_key="b"), "hold has ended")


@pytest.mark.extended
@simulated
async def test_a_channel_is_replayed_only_with_its_voucher_key(payers):
    options = {"add_key": True, "idempotency_key": "a", "replay": True}
    start = partial(payers.client.channels.open, *payers.accounts, 100, **options)
    first = await start(ts.SigningKey(b"1" * 32))
    assert (await start(first.key)).id == first.id
    error = await raised(ts.ReferenceUsed, start(ts.SigningKey(b"2" * 32)), "own voucher key")
    assert error.same_request
    await payers.client.channels.close(first.id, signer=payers.payee)
    await raised(ts.ReferenceUsed, start(first.key), "channel has ended")


@simulated
async def test_only_the_principal_and_auditors_find_a_record(payers):
    find, key = payers.client.payments.find, UUID(int=5)
    await raised(ts.InsufficientFunds, payers.keyed["transfer"](FUNDS, idempotency_key=key))
    assert not await find(key)
    receipt = await payers.keyed["transfer"](5, idempotency_key=key)
    for reader in (payers.payer, await auditor_of(payers)):
        used = await find(str(key), principal=payers.payer, signer=reader)
        assert (used.sequence, used.record.amount) == (receipt.sequence, 5)
    assert not await find(key, ts.Kind.REFUND)
    assert not await find(key, signer=payers.payee)
    for reader in (payers.payee, payers.operator.signer, payers.channel.key):
        for each in (key, "unused"):
            await raised(ts.AccessDenied, find(each, principal=payers.payer, signer=reader))
    await raised(ts.InvalidArgument, find(key, ts.Kind.CAPTURE), "Invalid kind")


@pytest.mark.thorough
@simulated
async def test_one_node_cannot_decide_a_lookup(payers):
    pay, ask = partial(payers.keyed["transfer"], 5, idempotency_key="a"), KeyFinder._ask
    receipt, nodes = await pay(), payers.client.endpoints
    since_ns = (await payers.client.payments.find("a")).complete_since_ns
    lie = FindRecordsResponse(records=[KeyedRecord()], complete_since_ns=since_ns)
    old = ts.ProtocolError("UNIMPLEMENTED")

    def responding(*responses):
        async def fixed(self, address, *more):
            given = dict(zip(nodes, responses, strict=False))
            return given.get(address) or await ask(self, address, *more)

        return patch.object(KeyFinder, "_ask", fixed)

    for response in (lie, old):
        with responding(response):
            assert (await payers.client.payments.find("a")).sequence == receipt.sequence
    with responding(lie, ts.ConnectionFailed("It is down.")):
        await raised(ts.ConnectionFailed, payers.client.payments.find("a", deadline_s=1))
        error = await raised(ts.ReferenceUsed, pay(replay=True, deadline_s=1))
        assert (error.same_request, error.retryable) == (None, True)
        assert not (await raised(ts.ReferenceUsed, pay(deadline_s=1))).retryable
    with responding(FindRecordsResponse(records=[KeyedRecord()], complete_since_ns=2**64 - 1)):
        assert (await payers.client.payments.find("b")).complete_since_ns < receipt.timestamp_ns
    with responding(old, ts.ConnectionFailed("It is being upgraded.")):
        waiting = payers.simulation.start(pay(replay=True))
        await raised(ts.ProtocolError, payers.client.payments.find("a", deadline_s=1))
    assert (await waiting).replayed
    archived = KeyedRecord(sequence=receipt.sequence, timestamp_ns=receipt.timestamp_ns)
    with responding(*[FindRecordsResponse(records=[archived], complete_since_ns=since_ns)] * 3):
        (row,) = (await payers.transfer_many([5], idempotency_keys=["a"])).rows
        assert row.status is ts.RowStatus.KEY_USED  # it was paid, so NOT_PAID would be false
    with responding(old, old):
        error = await raised(ts.ReferenceUsed, pay(replay=True))
        assert (error.same_request, error.original_sequence, error.retryable) == (None, None, False)
        (row,) = (await payers.transfer_many([5], idempotency_keys=["a"])).rows
        assert row.status is ts.RowStatus.KEY_USED
        lose_responses(payers.simulation)
        batch = payers.transfer_many([5, 6], idempotency_keys=[*"ab"], atomic=True, deadline_s=3)
        error = await raised(ts.BatchInterrupted, batch)
        payers.simulation.repair()
        assert {x.status for x in (await payers.client.resolve(error)).rows} == {row.status}


@pytest.mark.thorough
@simulated
async def test_not_found_never_covers_a_forgotten_key(payers):
    simulation = payers.simulation
    receipt = await payers.keyed["transfer"](5, idempotency_key="a")
    assert (await payers.client.payments.find("b")).complete_since_ns < receipt.timestamp_ns
    await simulation.archive.pass_days(101)
    for _ in range(2):
        gone = await payers.client.payments.find("a")
        assert not gone
        assert gone.complete_since_ns > receipt.timestamp_ns
        await payers.operator.send(ReferenceWindow(400 * DAY_NS, 1_000))


@pytest.mark.extended
@simulated
async def test_a_key_is_used_even_if_the_archive_is_unreachable(payers):
    simulation = payers.simulation
    await payers.operator.send(ReferenceWindow(400 * DAY_NS, 1_000))
    pay = partial(payers.keyed["transfer"], 5, replay=True)
    receipt = await pay(idempotency_key="old")
    archive = await stored_epochs._begin(simulation)
    await stored_epochs._age(simulation)
    await stored_epochs._has_deleted(simulation)
    await pay(idempotency_key="new")
    archive.go_down()
    for archive.down_for in ((1, 2, 3), (1, 2)):
        old, new = await payers.client.payments.find_many(["old", "new"])
        assert (old.sequence, old.record, new.record.amount) == (receipt.sequence, None, 5)
    error = await raised(ts.ReferenceUsed, pay(idempotency_key="old"), "archive")
    assert (error.original_sequence, error.same_request) == (receipt.sequence, None)
    archive.down_for = (1,)
    assert (await pay(idempotency_key="old")).sequence == receipt.sequence


@pytest.mark.thorough
@simulated
async def test_a_batch_with_keys_can_run_again(payers):
    run = partial(payers.transfer_many, idempotency_keys=[*"abcde"])
    with (
        patch.object(transfer_batches, "MAX_RECORDS", 2),
        patch.object(idempotency_service, "MAX_PAGE_BYTES", 1),
    ):
        await raised(ts.InvalidArgument, run([1, 2, 3, 4, -5]), "Row 4")
        first, again = await run([1, 2, FUNDS, 4, 5]), await run([1, 2, 3, 4, 6])
    assert [row.status for row in first.rows] == [PAID, PAID, NOT_PAID, PAID, PAID]
    assert not any(row.replayed for row in first.rows)
    assert [row.replayed for row in again.rows] == [True, True, False, True, False]
    assert (again.rows[2].status, type(again.rows[4].error)) == (PAID, ts.ReferenceConflict)
    single = await payers.keyed["transfer"](2, idempotency_key="b", replay=True)
    assert single.sequence == first.rows[1].sequence == again.rows[1].sequence
    atomic = partial(payers.transfer_many, [1, 2], atomic=True)
    assert (await atomic(idempotency_keys=["a", "b"])).rows == again.rows[:2]
    for keys in (["a", "new"], ["new", "b"], ["a", "c"]):
        assert (await raised(ts.ReferenceConflict, atomic(idempotency_keys=keys))).original_sequence
    for keys in ("ab", {"a", "b"}, ["a"], ["a", None]):
        await raised(ts.InvalidArgument, atomic(idempotency_keys=keys))


@pytest.mark.extended
@simulated
async def test_a_list_is_checked_first_and_an_iterator_stays_lazy(payers):
    client, stored = payers.client, payers.seal(1, FUNDS)
    await raised(ts.InvalidArgument, client.submit_many([stored, b"invalid"]))
    assert (await client.resolve(stored)).presence is ts.Presence.NOT_YET

    def envelopes(first):
        yield first
        raise OSError("the file is gone")

    for first, statuses in ((stored, [PAID, NOT_PAID]), (payers.seal(2), [PAID])):
        error = await raised(ts.BatchInterrupted, client.submit_many(envelopes(first)), "is gone")
        info = await client.resolve(error)
        assert (info.presence, [x.status for x in info.rows]) == (ts.Presence.PARTIAL, statuses)
        await raised(ts.InvalidArgument, client.resolve(error.envelope_id))
    await client.close()
    error = await raised(ts.BatchInterrupted, client.submit_many(envelopes(stored)), "index 1 on")
    assert (await payers.simulation.client(payers.payer).resolve(error)).rows[0].status is PAID


@pytest.mark.extended
@simulated
async def test_resolve_decides_on_an_idle_ledger_and_never_pays(payers):
    simulation = payers.simulation
    stored, client = payers.seal(1), payers.client
    ahead = simulation.client(payers.payer)
    ahead._connection.environment = replace(
        ahead._connection.environment, now_ns=lambda: client.now_ns() + 10 * 10**9
    )
    before = (await client.status()).next_sequence
    for _ in range(2):
        assert (await ahead.resolve(stored)).presence is ts.Presence.NOT_YET
        await simulation.sleep(VALID_S / 2)
    assert (await client.status()).next_sequence == before
    assert (await client.resolve(stored)).presence is ts.Presence.NEVER


@pytest.mark.extended
@simulated
async def test_an_auditor_resolves_an_envelope_without_knowing_its_principal(payers):
    simulation = payers.simulation
    stored, lost = payers.seal(1), payers.seal(2)
    await payers.client.submit(stored)
    auditor = simulation.client(await auditor_of(payers))
    await simulation.archive.pass_days(1)
    for sent in (ts.Stored.from_bytes(stored.envelope), stored.envelope, stored.envelope_id):
        assert (await auditor.resolve(sent)).presence is ts.Presence.FOUND
        await raised(ts.AccessDenied, simulation.client(payers.payee).resolve(sent))
    assert (await auditor.resolve(lost.envelope_id)).presence is ts.Presence.NEVER
    message = await auditor.resolve(lost.envelope + stored.envelope)
    assert [row.status for row in message.rows] == [NOT_PAID, PAID]


@pytest.mark.thorough
@simulated
async def test_an_unknown_outcome_is_retryable_only_if_a_repeat_pays_nothing(payers):
    simulation = payers.simulation
    block = payers.client.holds.reserve(*payers.accounts, 9, payee=payers.payee)
    await (await block.__aenter__()).observe(5)
    lose_responses(simulation)
    assert not (await raised(ts.OutcomeUnknown, block.__aexit__(None, None, None))).retryable
    unkeyed, keyed = payers.unkeyed, payers.keyed
    # A correction reads before it sends.
    for correct in (unkeyed.pop("refund"), unkeyed.pop("reprice"), keyed.pop("refund")):
        await raised(ts.ConnectionFailed, correct(5, deadline_s=2.5))
    for name, pay in unkeyed.items():
        error = await raised(ts.OutcomeUnknown, pay(5, deadline_s=2.5))
        assert error.retryable == (name in ("capture", "redeem", "redeem_many"))
    for name, pay in keyed.items():
        error = await raised(ts.OutcomeUnknown, pay(5, idempotency_key=name, deadline_s=2.5))
        assert error.retryable


@pytest.mark.extended
@simulated
async def test_an_error_that_leaves_a_holds_block_is_not_retryable(payers):
    async def serve():
        async with payers.client.holds.reserve(*payers.accounts, 9, payee=payers.payee) as hold:
            await hold.observe(5)
            raise ts.ConnectionFailed("A read failed.")

    assert not (await raised(ts.ConnectionFailed, serve())).retryable


@pytest.mark.extended
@simulated
async def test_one_node_cannot_report_another_envelope_under_the_id(payers):
    ask, liar = Node.call, ""

    async def lying(node, *arguments, **options):
        response = await ask(node, *arguments, **options)
        if node.address == liar and getattr(response, "envelope", b""):
            response.envelope = payers.seal(3).envelope
        return response

    for stored in (payers.seal(1), payers.seal(FUNDS)):
        receipt = await payers.client.submit(stored)
        with patch.object(Node, "call", lying):
            for liar in payers.client.endpoints:
                assert (await payers.client.resolve(stored)).receipt == receipt, liar
