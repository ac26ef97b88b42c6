"""Payouts, backups and repairs work on thin links between distant nodes."""

import asyncio
from contextlib import chdir

import pytest
from tests.apps.gateway.processes import ACME, add_parties, whose
from tests.distance.ledgers import RTT_MS, behind_proxy, run
from tests.distance.payouts import pay_out

from tallystick import Client, Signer
from tallystick_admin.backup.copying import fetch_page
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_admin.node_status import all_statuses
from tallystick_cluster.commands.cluster import make_cluster
from tallystick_ledger.limits import MAX_RECORDS, RECORD_BYTES
from tallystick_node.admin import repair
from tallystick_node.peers.identity import NodeIdentity

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.fixture
def layout(tmp_path):
    return make_cluster(tmp_path, 3, GenesisParameters())


@pytest.fixture
def network(layout):
    with behind_proxy(layout) as made, chdir(layout.directory):
        yield made


@pytest.mark.parametrize(
    ("rows", "mbit_per_s", "atomic"),
    [
        pytest.param(6_000, 1, False, id="adaptive"),
        pytest.param(MAX_RECORDS, 0.5, True, id="full-atomic"),  # two followers share 1 Mbit/s
    ],
)
async def test_a_payout_causes_no_election(layout, network, rows, mbit_per_s, atomic):
    def slow_down():
        network.set_rtt(RTT_MS)
        network.set_bandwidth(mbit_per_s)

    seen = await pay_out(layout, slow_down, rows, adaptive=True, atomic=atomic)
    assert seen.elections == 0
    assert atomic or set(seen.statuses) == {200}
    assert max(map(network.peer_bytes, (1, 2, 3))) < 1.3 * rows * RECORD_BYTES


@pytest.mark.parametrize(
    ("mbit_per_s", "timeout_s"),
    [pytest.param(1.4, 5, id="short"), pytest.param(0.5, 10, id="full")],
)
def test_old_blocks_may_arrive_after_the_timeout(
    layout, network, monkeypatch, mbit_per_s, timeout_s
):
    """A backup reads a page, and a repair reads an entry."""
    home = layout.directory
    add_parties(home)
    run("key", "add", "auditor", "--scope", "audit")
    with Client.from_profile(home, key=Signer(ACME, whose(home, "acme"))) as client:
        row = ["acme.usd"], [client.accounts.open("USD").id], [1]
        client.payments.transfer_many(*(each * MAX_RECORDS for each in row))
    leader = max(all_statuses(layout.ca_pem, layout.endpoints), key=lambda x: x.applied_index)
    source = layout.nodes[leader.raft_id - 1]
    damaged = leader.raft_id % 3 + 1
    identity = NodeIdentity.load(layout.node_directory(damaged), damaged)
    monkeypatch.setattr(repair, "ANSWER_TIMEOUT_S", timeout_s)

    async def fetch_both(auditor):
        async with repair.PeerChannels({source.raft_id: [source.peer]}, identity) as peers:
            await peers.fetch_entry(source.raft_id, 1)
            network.set_bandwidth(mbit_per_s)
            network.set_client_bandwidth(mbit_per_s)
            return await asyncio.gather(
                peers.fetch_entry(source.raft_id, leader.applied_index),
                asyncio.to_thread(fetch_page, auditor, source.client, 1),
            )

    with Client.from_profile(home, key="auditor", read_deadline_s=timeout_s) as auditor:
        entry, page = asyncio.run(fetch_both(auditor))
    assert len(entry) > MAX_RECORDS * RECORD_BYTES
    assert page[-1][0] == entry
