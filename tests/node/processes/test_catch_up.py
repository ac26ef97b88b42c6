"""A follower that missed 100 MiB of log catches up from the leader's disk.

That is more than a leader caches in memory, so it must read its store.
"""

import asyncio
import os
import random
import signal
import time
from array import array
from collections.abc import Callable

import pytest
from tests.campaign.acknowledgements import AcknowledgementLog
from tests.campaign.clients import RawClient
from tests.campaign.run import settle
from tests.cluster.nodes import Nodes
from tests.cluster.random_transfers import MAX_TRANSFER, RandomTransfers, setup_traffic

from tallystick_cluster.funded_principals import fresh_id, sign_envelope
from tallystick_ledger.encoding.bulk import transfers
from tallystick_ledger.limits import MAX_RECORDS, NONCE_BYTES

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(1800), pytest.mark.extended]

ENVELOPES = 100  # of 1 MiB: 8,190 transfers each
SENDERS = 3
# The most that a leader can send before it notices a stalled peer: its window and two queues.
IN_FLIGHT = 64
CATCH_UP_S = 300.0


def _bulk_envelope(traffic: RandomTransfers, generator: random.Random) -> bytes:
    """One signed envelope of 1 MiB: as many transfers from one party to another as fit."""
    payer, payee = generator.sample(traffic.parties, 2)
    amounts = array("Q", generator.choices(range(1, MAX_TRANSFER), k=MAX_RECORDS))
    records = transfers(
        payer.account * MAX_RECORDS,
        payee.account * MAX_RECORDS,
        amounts,
        os.urandom(NONCE_BYTES * MAX_RECORDS),
    )
    return sign_envelope(traffic.ledger_id, payer.key, fresh_id(), records)


async def _send(nodes: Nodes, traffic: RandomTransfers, witness: AcknowledgementLog) -> None:
    """Sends the envelopes a few at a time, until all are acknowledged."""
    client = RawClient(nodes.layout, witness)
    generator = random.Random(4)
    left = iter(range(ENVELOPES))

    async def work() -> None:
        for _ in left:
            envelope = await asyncio.to_thread(_bulk_envelope, traffic, generator)
            assert await client.decide(envelope, witness.newest)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(SENDERS):
                group.create_task(work())
    finally:
        await client.close()


@pytest.mark.parametrize("way", ["killed", "frozen"])
def test_follower_catches_up_after_missing_100_mib(
    nodes: Nodes, way: str, record_property: Callable[[str, object], None]
) -> None:
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    leader = nodes.leader()
    absent, present = (raft_id for raft_id in nodes.raft_ids if raft_id != leader)
    nodes.settled()
    had = nodes.must_say(leader).last_index
    if way == "killed":
        nodes.kill(absent)
    else:
        nodes.signal(absent, signal.SIGSTOP)

    asyncio.run(_send(nodes, traffic, witness))
    assert witness.count == ENVELOPES
    leader = nodes.leader(leader, present)
    reached = nodes.must_say(leader).commit_index
    assert reached >= had + ENVELOPES
    assert nodes.match_index(leader, absent) <= had + IN_FLIGHT

    back_s = time.monotonic()
    if way == "killed":
        nodes.start(absent)
    else:
        nodes.signal(absent, signal.SIGCONT)
    settle(nodes.layout, CATCH_UP_S)
    took_s = round(time.monotonic() - back_s, 1)
    print(f"a follower that was {way} during {ENVELOPES} MiB was equal {took_s} s after its return")
    record_property(f"catch_up_{way}_s", took_s)
    assert nodes.must_say(absent).applied_index >= reached
    assert nodes.faults(witness) == []
