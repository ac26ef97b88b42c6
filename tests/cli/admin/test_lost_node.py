"""A ledger that has lost a node can upgrade its rules if its operators agree."""

from dataclasses import replace
from pathlib import Path

import pytest
from tests.cluster.nodes import nodes_in, renew, until

from tallystick import Client, Signer
from tallystick.errors import ConnectionFailed
from tallystick.resources.rules import Lost
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import operator_principal
from tallystick_ledger.signing.keys import SigningKey

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_two_of_three_nodes_upgrade_and_the_third_can_rejoin(tmp_path: Path) -> None:
    with nodes_in(tmp_path) as nodes:
        layout = nodes.layout
        keys = (layout.operator_key, SigningKey(b"\x02" * 32))
        genesis = replace(
            Genesis.decode(layout.genesis),
            operators=sorted(key.public_key for key in keys),
            operator_quorum=2,
            rules_version=1,
        )
        renew(layout, genesis)
        nodes.start(1, 2)
        nodes.leader(1, 2)
        place = genesis.operators.index(keys[0].public_key)
        signer = Signer(keys[0], operator_principal(genesis.ledger_id, place))
        with Client(layout.endpoints, genesis.encode(), tls=layout.ca_pem, signer=signer) as client:
            approvals = [client.rules.approve(2, signer=key) for key in keys]
            words = [client.rules.approve_loss(2, [3], signer=key) for key in keys]
            with pytest.raises(ConnectionFailed, match="All nodes must support the new rules"):
                client.rules.upgrade(2, approvals)
            state = client.rules.upgrade(2, approvals, lost=Lost(frozenset({3}), tuple(words)))
        assert [(each.raft_id, each.rules_version) for each in state.nodes] == [(1, 2), (2, 2)]
        nodes.start(3)
        until(lambda: (found := nodes.status(3)) and found.rules_version == 2, "node 3 follows")
