"""A leader is paused for longer than an election, and resumes without knowing it.

SIGSTOP and SIGCONT simulate a suspended virtual machine, a long garbage collection or a stuck disk.
Requests queue in the paused node's sockets, so it reads them on resuming, while it still believes
that it is the leader.
"""

import asyncio
import random
import signal

import pytest
from grpc import aio
from tests.campaign.acknowledgements import AcknowledgementLog
from tests.cluster.nodes import Nodes, until_async
from tests.cluster.random_transfers import Party, RandomTransfers, setup_traffic

from tallystick import AsyncClient, Signer
from tallystick.errors import ConnectionFailed
from tallystick_cluster.funded_principals import fresh_id, sign_envelope
from tallystick_demo.log_replay import Acknowledgement
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import Amount
from tallystick_ledger.records import Transfer
from tallystick_proto.transport import wire

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

ROUNDS = 3
LOADED_ROUNDS = 2
DEADLINE_S = 30.0
READS_AFTER = 200


def _payment(traffic: RandomTransfers, payer: Party, payee: Party, nonce: bytes) -> bytes:
    """An envelope that moves one unit."""
    record = Transfer(payer.account, payee.account, Amount(1)).encode(nonce)
    return sign_envelope(traffic.ledger_id, payer.key, fresh_id(), record)


async def _credited(client: AsyncClient, party: Party) -> int | None:
    """Returns the account's credits by a linearizable read, or None if the node gives no result."""
    try:
        row = await client.accounts.get(party.account, deadline_s=DEADLINE_S)
    except ConnectionFailed:
        return None
    assert row is not None
    return row.credits_posted


async def _submit(channel: aio.Channel, envelope: bytes) -> wire.SubmitResponse | None:
    submit = channel.unary_unary(
        wire.SUBMIT_METHOD,
        request_serializer=wire.encode_submit_request,
        response_deserializer=wire.decode_submit_response,
    )
    try:
        return await submit(envelope, timeout=DEADLINE_S)
    except aio.AioRpcError:
        return None


async def _pay(nodes: Nodes, witness: AcknowledgementLog, node: int, envelope: bytes) -> None:
    """Sends one payment to a known leader and waits for the acknowledgement."""
    sent_after = witness.newest
    answer = await asyncio.to_thread(nodes.order, node, envelope)
    assert int.from_bytes(answer.outcomes[:2], "little") == Code.OK
    _take(witness, envelope, answer, sent_after)


def _take(
    witness: AcknowledgementLog,
    envelope: bytes,
    answer: wire.SubmitResponse | None,
    sent_after: int,
) -> None:
    if answer is None:
        return
    outcome = answer.outcomes
    if int.from_bytes(outcome[:2], "little") in (Code.OK, Code.DUPLICATE):
        sequence, timestamp_ns = (int.from_bytes(outcome[at : at + 8], "little") for at in (8, 16))
        results = answer.results if any(answer.results) else b""
        witness.record(envelope, Acknowledgement(sequence, timestamp_ns, results), sent_after)


async def test_paused_leader_serves_no_stale_reads_after_resuming(nodes: Nodes) -> None:
    traffic = await asyncio.to_thread(setup_traffic, nodes.layout)
    witness, generator = AcknowledgementLog(), random.Random(3)
    payer, payee = traffic.parties[:2]
    answered = 0
    for _ in range(ROUNDS):
        frozen = await asyncio.to_thread(nodes.leader)
        others = [raft_id for raft_id in nodes.raft_ids if raft_id != frozen]
        client = nodes.client(frozen, Signer(payee.key, payee.principal))
        channel = nodes.async_channel(frozen)
        await channel.channel_ready()
        paid = await _credited(client, payee)
        assert paid is not None
        nodes.signal(frozen, signal.SIGSTOP)
        successor = await asyncio.to_thread(nodes.leader, *others)
        assert successor != frozen

        # Reads and a payment reach the frozen node's sockets while others are acknowledged.
        waiting: list[tuple[int, asyncio.Task[int | None]]] = []
        late = _payment(traffic, payer, payee, generator.randbytes(16))
        late_after = witness.newest
        late_answer = asyncio.create_task(_submit(channel, late))
        for _ in range(10):
            envelope = _payment(traffic, payer, payee, generator.randbytes(16))
            await _pay(nodes, witness, successor, envelope)
            paid += 1
            waiting.append((paid, asyncio.create_task(_credited(client, payee))))
            await asyncio.sleep(0)  # sends the read before the next payment

        nodes.signal(frozen, signal.SIGCONT)
        for _ in range(READS_AFTER):
            waiting.append((paid, asyncio.create_task(_credited(client, payee))))
            await asyncio.sleep(0.002)  # spreads the reads across the moment when it steps down
        for acknowledged, read in waiting:
            found = await read
            assert found is None or found >= acknowledged
            answered += found is not None
        _take(witness, late, await late_answer, late_after)
        await channel.close()
        await client.close()
        await asyncio.to_thread(nodes.leader)
    # As a follower it serves reads by the leader's read index, so it must have responded.
    assert answered > ROUNDS * READS_AFTER // 2
    assert await asyncio.to_thread(nodes.faults, witness) == []


async def test_a_leader_frozen_under_load_loses_nothing(nodes: Nodes) -> None:
    traffic = await asyncio.to_thread(setup_traffic, nodes.layout)
    witness = AcknowledgementLog()
    for seed in range(LOADED_ROUNDS):
        frozen = await asyncio.to_thread(nodes.leader)
        others = [raft_id for raft_id in nodes.raft_ids if raft_id != frozen]
        freeze = asyncio.create_task(_freeze_for_an_election(nodes, frozen, others, witness))
        await nodes.acknowledge(traffic, witness, 2_000, seed=seed, also=freeze)
    assert witness.count >= LOADED_ROUNDS * 2_000
    assert await asyncio.to_thread(nodes.faults, witness) == []


async def _freeze_for_an_election(
    nodes: Nodes, frozen: int, others: list[int], witness: AcknowledgementLog
) -> None:
    await witness.more(200)
    nodes.signal(frozen, signal.SIGSTOP)
    try:
        await asyncio.to_thread(nodes.leader, *others)
        await witness.more(500)
    finally:
        nodes.signal(frozen, signal.SIGCONT)
    await until_async(lambda: nodes.status(frozen), "the frozen node answers again")
