"""Payments can still be corrected after a restart and a rules upgrade."""

import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from tests.cluster.nodes import Nodes, nodes_in, renew

from tallystick import Client, Scope, Signer, SigningKey, errors
from tallystick_admin.backup.audit.replay import NodeBlocks, audit
from tallystick_ledger.genesis import Genesis
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.storage import Store

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

ALICE, BOB = SigningKey(b"\x61" * 32), SigningKey(b"\x62" * 32)
SECOND, AUDITOR = SigningKey(b"\x63" * 32), SigningKey(b"\x64" * 32)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    """A ledger on rules version 1, with two operators who must both approve an upgrade."""
    with nodes_in(tmp_path) as made:
        genesis = Genesis.decode(made.layout.genesis)
        operators = (*genesis.operators, SECOND.public_key)
        renew(
            made.layout, replace(genesis, operators=operators, operator_quorum=2, rules_version=1)
        )
        made.start()
        made.ready()
        yield made


def test_a_capture_is_refunded_and_disputed_after_restarts(nodes: Nodes) -> None:
    directory = nodes.layout.directory
    with Client.from_profile(directory) as client:
        alice = Signer(ALICE, client.principals.register(ALICE).id)
        bob = Signer(BOB, client.principals.register(BOB).id)
        unit = client.units.create("CREDIT", 0, alice.principal).id
        till = client.accounts.open(unit, signer=alice).id
        shop = client.accounts.open(unit, signer=bob).id
        client.units.issue(unit, till, 1_000, signer=alice)
        with client.holds.reserve(till, shop, 600, signer=alice, payee=bob) as hold:
            captured = hold.capture(500).sequence
    nodes.stop()  # with a snapshot
    change_over(nodes)
    with Client.from_profile(directory, key=bob) as client:
        receipt = client.payments.refund(captured, 200)
        with pytest.raises(errors.CorrectionExceeds):
            client.payments.refund(captured, 301)
        with pytest.raises(errors.WrongSide):
            client.payments.refund(captured, 1, signer=alice)
        with pytest.raises(errors.CitedNotFound):
            client.payments.refund(receipt.sequence, 1)
        client.disputes.open(captured, 300, signer=alice)
        with pytest.raises(errors.DisputeRefused):
            client.disputes.open(captured, 1, signer=alice)
    nodes.settled()
    nodes.kill()  # without a snapshot, so the refund is replayed
    nodes.start()
    nodes.ready()
    with Client.from_profile(directory, key=bob) as client:
        client.disputes.answer(captured, 100)
        assert client.accounts.balance(shop) == 200
        assert client.accounts.balance(till, signer=alice) == 800
        shown = [record.sequence for record in client.history(till, signer=alice)]
        assert {captured, receipt.sequence} <= set(shown)
    complete_an_order(nodes)
    digest = nodes.settled()  # all three agree
    nodes.stop()
    home = nodes.directory(1)
    store = Store.open(home / DATABASE_DIRECTORY, NodeIdentity.load(home, 1))
    genesis = Genesis.decode(nodes.layout.genesis)
    found = audit(genesis, NodeBlocks(store), signed={}, by_specification=True)
    store.close()
    assert found.state_digest == digest


def change_over(nodes: Nodes) -> None:
    """Starts the nodes and upgrades to rules version 2, which requires all of them."""
    nodes.start(1, 2)
    nodes.leader(1, 2)
    with Client.from_profile(nodes.layout.directory) as client:
        approvals = [client.rules.approve(2), client.rules.approve(2, signer=SECOND)]
        with pytest.raises(errors.InvalidArgument, match="from 2 of its operators"):
            client.rules.upgrade(2, approvals[:1])
        with pytest.raises(errors.ConnectionFailed, match="All nodes must support"):
            client.rules.upgrade(2, approvals)
        assert client.rules().version == 1
        nodes.start(3)
        nodes.ready()
        started_s = time.monotonic()
        state = client.rules.upgrade(2, approvals)
        print(f"upgraded in {time.monotonic() - started_s:.2f} s", file=sys.stderr)
        assert [each.rules_version for each in state.nodes] == [2, 2, 2]
        assert client.rules.upgrade(2, approvals).version == 2  # nothing is sent twice


def complete_an_order(nodes: Nodes) -> None:
    """Adds an AUDIT key, which both operators must sign under rules version 2."""
    with Client.from_profile(nodes.layout.directory) as client:
        assert client.keys.add(AUDITOR, Scope.AUDIT).missing_signatures == 1
        with pytest.raises(errors.AccessDenied):
            client.orders(signer=AUDITOR)
        (order,) = client.orders()
        assert (order.missing, order.signers) == (1, (client.principal,))
        second = client.draft(SECOND).signer
        assert client.orders.sign(order.number, signer=second).ok
        assert client.orders(signer=AUDITOR) == []
        acts = [act.operator for act in client.trail.operators(signer=AUDITOR)]
        assert set(acts) == {1, 2}
