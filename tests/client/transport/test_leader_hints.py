"""The SDK finds the leader through its endpoints, whatever addresses the nodes name."""

from itertools import cycle

import pytest
from tests.client.conftest import Market
from tests.client.fake_node import FakeNode
from tests.client.relay import Relay

from tallystick import AsyncClient, TallystickError
from tallystick.results import OUTCOME
from tallystick_ledger.codes import Code
from tallystick_proto.transport import wire

pytestmark = pytest.mark.thorough

DEAD = "127.0.0.1:1"


def hint_at(monkeypatch: pytest.MonkeyPatch, address: str) -> None:
    hint = wire.LeaderHint(3, address)
    response = wire.SubmitResponse(OUTCOME.pack(Code.NOT_LEADER, 0, 0, 0, 0), leader=hint)
    monkeypatch.setattr(FakeNode, "_not_leader", lambda _: response)


async def pay(market: Market, *endpoints: str) -> AsyncClient:
    market.cluster.leader = market.cluster.nodes[2]
    async with market.new_client(endpoints=endpoints) as client:
        await client.payments.transfer(market.payer_account, market.payee_account, 1, deadline_s=5)
    return client


@pytest.mark.parametrize("hinted", [None, 0, 1])
async def test_unusable_leader_hint_does_not_hide_a_configured_endpoint(
    market: Market, monkeypatch: pytest.MonkeyPatch, hinted: int | None
) -> None:
    endpoints = tuple(node.address for node in market.cluster.nodes)
    hint_at(monkeypatch, DEAD if hinted is None else endpoints[hinted])
    assert (await pay(market, *endpoints)).endpoints == endpoints


@pytest.mark.parametrize("is_advertised", [False, True])
async def test_client_reconnects_through_load_balancer_to_find_the_leader(
    market: Market, monkeypatch: pytest.MonkeyPatch, is_advertised: bool
) -> None:
    async with Relay(*(node.address for node in market.cluster.nodes)) as balancer:
        hint_at(monkeypatch, balancer.address if is_advertised else DEAD)
        await pay(market, balancer.address)


async def test_a_read_leaves_a_node_without_quorum_behind_a_load_balancer(market: Market) -> None:
    market.cluster.nodes[0].fail_reads = 1_000
    async with (
        Relay(*(node.address for node in market.cluster.nodes)) as balancer,
        market.new_client(endpoints=[balancer.address]) as client,
    ):
        assert await client.accounts.balance(market.payer_account, deadline_s=5)


async def test_endpoints_that_confirm_rejections_keep_their_connections(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise two load balancers would both end up at the leader, which would confirm itself."""
    first, second, leader = (node.address for node in market.cluster.nodes)
    hint_at(monkeypatch, DEAD)
    market.cluster.leader = market.cluster.nodes[2]
    async with (
        Relay(first, leader) as one,
        Relay(second, leader) as other,
        market.new_client(endpoints=[one.address, other.address]) as client,
    ):
        with pytest.raises(TallystickError):
            await client.payments.transfer(
                market.payer_account, market.payee_account, 1, deadline_s=0.5
            )
    assert not market.cluster.nodes[2].messages


async def test_node_hinting_at_its_own_alias_does_not_trap_the_client(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    hostile, _, leader = (node.address for node in market.cluster.nodes)
    async with Relay(hostile) as alias:
        outcome, hints = OUTCOME.pack(Code.NOT_LEADER, 0, 0, 0, 0), cycle([alias.address, hostile])
        monkeypatch.setattr(
            FakeNode,
            "_not_leader",
            lambda _: wire.SubmitResponse(outcome, leader=wire.LeaderHint(3, next(hints))),
        )
        await pay(market, hostile, leader)
