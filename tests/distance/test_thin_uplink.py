"""A client with little bandwidth sends and reads large messages once, however long they take."""

import asyncio
import secrets
from contextlib import asynccontextmanager
from functools import partial

import pytest
from tests.apps.gateway.processes import ACME, add_parties, whose
from tests.distance.ledgers import behind_proxy, move_apart
from tests.stalls import LoopClock

from tallystick import (
    AsyncClient,
    BatchInterrupted,
    Client,
    ConnectionFailed,
    OutcomeUnknown,
    RowStatus,
    Signer,
    Transfer,
)
from tallystick.base import batches
from tallystick.texts.address_book import load_book
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_admin.node_status import all_statuses
from tallystick_cluster.commands.cluster import make_cluster
from tallystick_cluster.manage import kill_node
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.limits import MAX_RECORDS, RECORD_BYTES

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

# At 2 Mbit/s, these rows take more than twice the short attempt timeout.
ROWS, SHORT_TIMEOUT_S = 6_500, 1.5
MAX_OVERHEAD = 1.3


class Payout:
    """A client whose first endpoint is a follower, and a new account that it pays."""

    def __init__(self, client, payer, payee):
        self.client, self.payer, self.payee = client, payer, payee

    async def pay(self, rows, **options):
        columns = self.payer * rows, self.payee * rows, [1] * rows
        return await self.client.payments.transfer_many(*columns, **options)

    async def paid(self):
        return await self.client.accounts.balance(self.payee)

    async def pay_disturbed(self, rows, disturb, **options):
        """Calls `disturb` at the first receipt. Polling the balance could miss the whole payout."""
        commit, sent_rows, is_disturbed = batches._commit, 0, False

        async def commit_and_disturb(connection, records, *arguments):
            nonlocal sent_rows, is_disturbed
            sent_rows += len(records) // RECORD_BYTES
            committed = await commit(connection, records, *arguments)
            if not is_disturbed:
                is_disturbed = True
                assert sent_rows < rows, "the payout must still be unfinished"
                disturb()
            return committed

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(batches, "_commit", commit_and_disturb)
            return await self.pay(rows, **options)


@pytest.fixture(scope="module")
def layout(tmp_path_factory):
    return make_cluster(tmp_path_factory.mktemp("uplink") / "ledger", 3, GenesisParameters())


@pytest.fixture(scope="module")
def network(layout):
    with behind_proxy(layout) as made:
        add_parties(layout.directory)
        yield made


@pytest.fixture
def connect(layout, network):
    acme = Signer(ACME, whose(layout.directory, "acme"))
    book = load_book(layout.directory)
    network.set_rtt(0)
    network.set_client_rtt(30)
    network.set_client_bandwidth(None)
    with Client.from_profile(layout.directory, key=acme) as client:
        payee = client.accounts.open(book.unit("USD")).id

    @asynccontextmanager
    async def connected(mbit_per_s, **options):
        statuses = await asyncio.to_thread(all_statuses, layout.ca_pem, layout.endpoints)
        ordered = sorted(statuses, key=lambda each: each.role == "leader")
        endpoints = [layout.endpoints[each.raft_id - 1] for each in ordered]
        network.set_client_bandwidth(mbit_per_s)
        genesis = Genesis.decode(layout.genesis)
        made = AsyncClient(endpoints, genesis, tls=layout.ca_pem, signer=acme, **options)
        (clock := LoopClock()).start()  # or the client takes a stall for a silent node, and resends
        try:
            async with made:
                yield Payout(made, book.account("acme.usd"), payee)
        finally:
            clock.stop()

    return connected


def new_keys(rows):
    prefix = secrets.token_hex(4)
    return [f"payout-{prefix}-{row}" for row in range(rows)]


@pytest.mark.parametrize(
    ("rows", "mbit_per_s", "timeout_s", "options"),
    [
        pytest.param(ROWS, 2, SHORT_TIMEOUT_S, {"atomic": True, "adaptive": True}, id="atomic"),
        pytest.param(MAX_RECORDS, 1, 5, {"atomic": True}, id="full-atomic"),
        pytest.param(24_000, 2, 5, {}, id="full-default"),
        pytest.param(24_000, 2, 5, {"adaptive": True}, id="full-adaptive"),
    ],
)
async def test_a_payout_is_sent_once(connect, network, rows, mbit_per_s, timeout_s, options):
    async with connect(mbit_per_s, attempt_timeout_s=timeout_s) as payout:
        before, _ = network.client_bytes()
        result = await payout.pay(rows, **options)
        assert network.client_bytes()[0] - before < MAX_OVERHEAD * rows * RECORD_BYTES
        assert await payout.paid() == rows
    sizes = [each.record_count for each in result]
    if options == {"adaptive": True}:
        assert max(sizes) * RECORD_BYTES < mbit_per_s * 125_000, "each takes less than a second"
    else:
        assert sizes == [min(MAX_RECORDS, rows - at) for at in range(0, rows, MAX_RECORDS)]


async def test_a_stream_and_a_read_carry_a_large_envelope_once(connect, network):
    async with connect(2, attempt_timeout_s=SHORT_TIMEOUT_S) as payout:
        draft = payout.client.draft()
        for _ in range(ROWS):
            draft.add(Transfer(payout.payer, payout.payee, 1))
        stored, before = draft.seal(), network.client_bytes()
        async with payout.client.stream() as stream:
            assert (await (await stream.send(stored.envelope))).ok
        assert (await payout.client.resolve(stored)).envelope == stored.envelope
        for now, earlier in zip(network.client_bytes(), before, strict=True):
            assert now - earlier < MAX_OVERHEAD * stored.size_bytes


async def test_a_rejected_row_of_a_large_envelope_is_confirmed(connect):
    async with connect(4, attempt_timeout_s=SHORT_TIMEOUT_S) as payout:
        payees = payout.payee * (ROWS - 1) + secrets.token_bytes(16)
        result = await payout.client.payments.transfer_many(payout.payer * ROWS, payees, [1] * ROWS)
    assert [row.status for row in result.rows[-2:]] == [RowStatus.PAID, RowStatus.NOT_PAID]


async def test_a_deadline_names_the_slow_link(connect):
    async with connect(None) as payout:
        (receipt,) = await payout.pay(ROWS)
    async with connect(1) as payout:
        with pytest.raises(ConnectionFailed, match=r"link .* may be too slow"):
            await payout.client.resolve(receipt.envelope_id, deadline_s=2.5)
    async with connect(1) as payout:
        with pytest.raises(OutcomeUnknown, match=r"link .* may be too slow"):
            await payout.pay(ROWS, deadline_s=2)


@pytest.mark.parametrize("rows", [pytest.param(2 * MAX_RECORDS, id="full")])
async def test_a_link_that_becomes_thin_still_carries_a_payout(connect, network, rows):
    async with connect(None) as payout:
        await payout.pay(4 * MAX_RECORDS)
        network.set_client_bandwidth(1)
        await payout.pay(rows)
        assert await payout.paid() == 4 * MAX_RECORDS + rows


@pytest.mark.parametrize(
    ("rows", "mbit_per_s", "adaptive"),
    [
        pytest.param(4_000, 8, True, id="small"),
        pytest.param(4_000, 1, True, id="full-adaptive"),
        pytest.param(MAX_RECORDS, 4, False, id="full-default"),
    ],
)
async def test_a_repeated_payout_finds_each_row(connect, rows, mbit_per_s, adaptive):
    keys = new_keys(rows)
    async with connect(None) as payout:
        first = await payout.pay(rows, idempotency_keys=keys, adaptive=not adaptive)
    async with connect(mbit_per_s, read_deadline_s=10) as payout:
        again = await payout.pay(rows, idempotency_keys=keys, adaptive=adaptive)
        assert await payout.paid() == rows
    assert all(row.replayed for row in again.rows)
    assert [row.sequence for row in again.rows] == [row.sequence for row in first.rows]


async def test_an_interrupted_adaptive_payout_resumes(connect, network):
    rows, keys = 5_000, new_keys(5_000)
    async with connect(2, valid_for_s=6) as payout:
        choke = partial(network.set_client_bandwidth, 0.01)
        with pytest.raises(BatchInterrupted) as caught:
            await payout.pay_disturbed(
                rows, choke, idempotency_keys=keys, adaptive=True, deadline_s=3
            )
        network.set_client_bandwidth(None)
        statuses = [row.status for row in caught.value.rows]
        while RowStatus.UNKNOWN in statuses:
            await asyncio.sleep(0.5)
            statuses = [row.status for row in (await payout.client.resolve(caught.value)).rows]
        assert len(statuses) == rows
        assert 0 < statuses.count(RowStatus.PAID) == await payout.paid() < rows
        again = await payout.pay(rows, idempotency_keys=keys, adaptive=True)
        assert [row.replayed for row in again.rows] == [x is RowStatus.PAID for x in statuses]
        assert await payout.paid() == rows


async def test_an_adaptive_payout_survives_its_distant_leader(connect, layout, network):
    """This test is the last, because it leaves a node stopped."""
    rows = MAX_RECORDS
    async with connect(4) as payout:
        move_apart(network)
        leader = (await payout.client.status(payout.client.endpoints[-1])).raft_id
        result = await payout.pay_disturbed(rows, partial(kill_node, layout, leader), adaptive=True)
        assert await payout.paid() == rows
    assert len(result) > 1
    assert [row.sequence for row in result.rows] == [
        receipt.sequence + index for receipt in result for index in range(receipt.record_count)
    ]
