"""A gateway stays in its balancer while one of three real nodes is down."""

import asyncio
import signal

import pytest
from tests.cluster.nodes import PATIENCE_S

from tallystick import AsyncClient
from tallystick_gateway import limits
from tallystick_gateway.billing.ledger_health import LedgerHealth

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

PROBES = 3  # three failures in a row remove a pod from its Kubernetes Service


@pytest.mark.parametrize("is_leader", [False, True], ids=["follower", "leader"])
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP], ids=["dead", "silent"])
async def test_one_lost_node_leaves_a_gateway_ready(nodes, monkeypatch, how, is_leader):
    monkeypatch.setattr(limits, "PROBE_EVERY_S", 0)
    layout, leader = nodes.layout, nodes.leader()
    lost = leader if is_leader else min(set(nodes.raft_ids) - {leader})
    others = [each for each in nodes.raft_ids if each != lost]
    endpoints = [nodes.address(each) for each in (lost, *others)]
    async with AsyncClient(endpoints, layout.genesis, tls=layout.ca_pem) as client:
        await client.status(linearizable=True, deadline_s=PATIENCE_S)
        nodes.signal(lost, how)
        await asyncio.to_thread(nodes.leader, *others)
        health = LedgerHealth(client)
        answers = [await health.has_quorum() for _ in range(5 * PROBES)]
        assert "-" * PROBES not in "".join("+" if each else "-" for each in answers)

        nodes.signal(others[0], how)
        assert not await health.has_quorum()
