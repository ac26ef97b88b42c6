"""A relayer connects two ledgers, with 300 ms between all nodes, the relayer and the payer."""

import asyncio

import pytest
from tests.apps.bridge.conftest import metric
from tests.apps.bridge.world import Company, Side, make_ledger, until
from tests.distance.ledgers import FARTHEST_MS, RTT_MS, behind_proxy, move_apart, run

from tallystick import AsyncClient
from tallystick_bridge import Relayer
from tallystick_cluster.layout import free_addresses
from tallystick_cluster.manage import kill_node, wait_ready
from tallystick_ledger.proofs.cross_ledger import verify_crossing
from tallystick_loadtests.distance.proxy import DelayingProxy

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def introduce(side, party, to, name, *options):
    file, signer = to.directory / "introduction", ("-k", party.signer.name, "-p", side.directory)
    run("account", "introduce", party.account.hex(), "-o", file, *signer, *options)
    run("introduce", file, "--as", name, "-p", to.directory)


async def test_a_payment_arrives_with_its_proof_also_while_nodes_are_down(tmp_path):
    layouts = make_ledger(tmp_path, "south", 3), make_ledger(tmp_path, "north", 3)
    with (
        behind_proxy(layouts[0]) as southern,
        behind_proxy(layouts[1]) as northern,
        DelayingProxy() as proxy,
    ):
        south = await Side.open(layouts[0].directory, "USD")
        north = await Side.open(layouts[1].directory, "CNY")
        async with south.client, north.client:
            payer, payee = await south.party("payer"), await north.party("payee", 0)
            company = await Company.open(south, north)
            (listen,) = free_addresses(1)
            url = "--url", f"http://{proxy.forward(listen, RTT_MS)}"
            await asyncio.to_thread(introduce, south, company.parties[0], south, "swift", *url)
            await asyncio.to_thread(introduce, north, payee, south, "payee@north")

            async def pay():
                async with AsyncClient.from_profile(south.directory, key="payer") as client:
                    paid = await client.bridges.send(
                        "payee@north", 700, from_account=payer.account, at_most=105
                    )
                ledgers = south.client.genesis, north.client.genesis
                assert verify_crossing(paid.capture, paid.transfer, ledgers, quorum=2).amount == 700
                return paid.hold

            followers = [2 if wait_ready(layout) == 1 else 1 for layout in layouts]
            move_apart(southern)
            move_apart(northern)
            async with Relayer(company.settings().model_copy(update={"listen": listen})) as relayer:
                await until(lambda: metric(relayer, "open"))
                await pay()
                for layout, follower in zip(layouts, followers, strict=True):
                    kill_node(layout, follower)
                southern.set_client_rtt(FARTHEST_MS)
                northern.set_client_rtt(FARTHEST_MS)
                hold = await pay()
                async with AsyncClient.from_profile(south.directory, key="payer") as client:
                    found = await client.bridges.outcome(hold, payer.account, deadline_s=0)
                assert found.amount == 700
            assert await north.balance(payee) == 2 * 700
