"""A rules upgrade waits for every node, except silent ones that a quorum has declared lost."""

from collections.abc import Callable
from dataclasses import replace

import pytest
from tallystick_core import Kernel
from tests.client.fake_node import make_genesis

from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import LedgerId
from tallystick_ledger.records.upgrade import Approval
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.clients.lost_nodes import LostNodes
from tallystick_node.limits import LISTEN_NS, VITALS_VALID_NS
from tallystick_node.peers.health_probes import ClockReading, HealthProbe, PeerHealth

FIRST, SECOND, STRANGER = (SigningKey(bytes([seed]) * 32) for seed in (1, 2, 3))
GENESIS = replace(
    make_genesis(), operators=[FIRST.public_key, SECOND.public_key], operator_quorum=2
)
KERNEL = Kernel(GENESIS.encode())


def signed(
    *operators: SigningKey,
    lost: tuple[int, ...] = (3,),
    version: int = 2,
    ledger: LedgerId = GENESIS.ledger_id,
) -> list[bytes]:
    found = [Approval.sign_loss(operator, ledger, version, lost) for operator in operators]
    return [each.key + each.signature for each in found]


def test_quorum_declares_lost_nodes_per_rules_version() -> None:
    nodes = LostNodes(GENESIS.ledger_id, Membership.from_genesis(GENESIS), raft_id=1)
    assert nodes.name(KERNEL, 2, [3], signed(FIRST, SECOND)) == ""
    assert nodes.for_version(2) == {3}
    assert nodes.for_version(3) == frozenset()


def test_replayed_declaration_does_not_undo_newer_one() -> None:
    """Anyone who has seen the older declaration can replay it."""
    nodes = LostNodes(GENESIS.ledger_id, Membership.from_genesis(GENESIS), raft_id=1)
    assert nodes.name(KERNEL, 2, [3], signed(FIRST, SECOND)) == ""
    assert nodes.name(KERNEL, 2, [2], signed(FIRST, SECOND, lost=(2,))) == ""
    assert 3 in nodes.for_version(2)


@pytest.mark.parametrize(
    ("lost", "approvals", "why"),
    [
        ([3], lambda: signed(FIRST), "2 operators must sign"),
        ([3], lambda: signed(FIRST) * 2, "2 operators must sign"),
        ([3], lambda: signed(FIRST, STRANGER), "not from an active operator"),
        ([3], lambda: signed(FIRST, SECOND, lost=(2,)), "not signed for these nodes"),
        ([3], lambda: signed(FIRST, SECOND, version=3), "not signed for these nodes"),
        ([3], lambda: signed(FIRST, SECOND, ledger=LedgerId(bytes(32))), "not signed for these"),
        ([3], lambda: [b"short", b"x" * 200], "invalid length"),
        ([1], lambda: signed(FIRST, SECOND, lost=(1,)), "other than this node"),
        ([4], lambda: signed(FIRST, SECOND, lost=(4,)), "other than this node"),
        ([], lambda: signed(FIRST, SECOND, lost=()), "other than this node"),
        ([2, 3], lambda: signed(FIRST, SECOND, lost=(2, 3)), "not form a majority"),
    ],
)
def test_invalid_lost_node_declaration_is_rejected(
    lost: list[int], approvals: Callable[[], list[bytes]], why: str
) -> None:
    nodes = LostNodes(GENESIS.ledger_id, Membership.from_genesis(GENESIS), raft_id=1)
    assert why in nodes.name(KERNEL, 2, lost, approvals())
    assert nodes.for_version(2) == frozenset()


def test_upgrade_waits_for_lost_node_that_still_responds() -> None:
    clocks, peers, lost = PeerHealth(2, 0), (2, 3), (3,)
    now = ClockReading(0, 1 + LISTEN_NS)
    clocks.record_response(2, HealthProbe(0, 0, 0, newest_rules=2), 1, 1)
    assert not clocks.all_support_rules(2, peers, (), now)
    assert clocks.all_support_rules(2, peers, lost, now)
    clocks.record_response(3, HealthProbe(0, 0, 0, newest_rules=1), 0, 0)
    assert not clocks.all_support_rules(2, peers, lost, now)
    clocks.record_response(
        2, HealthProbe(0, 0, 0, newest_rules=2), VITALS_VALID_NS, VITALS_VALID_NS
    )
    assert clocks.all_support_rules(2, peers, lost, ClockReading(0, VITALS_VALID_NS + 1))


def test_upgrade_waits_for_lost_nodes_briefly_after_startup() -> None:
    """Otherwise a live node could be declared lost at that moment, and halt at the new rules."""
    clocks, knows = PeerHealth(2, 0), HealthProbe(0, 0, 0, newest_rules=2)
    clocks.record_response(2, knows, 5, 6)
    assert not clocks.all_support_rules(2, (2, 3), (3,), ClockReading(0, 7))
    assert not clocks.all_support_rules(2, (2, 3), (3,), ClockReading(0, 4 + LISTEN_NS))
    assert clocks.all_support_rules(2, (2, 3), (3,), ClockReading(0, 5 + LISTEN_NS))


def test_upgrade_is_blocked_while_a_node_runs_prerelease_rules() -> None:
    """Otherwise they would compute a different state from the same log and halt permanently."""
    clocks = PeerHealth(2, 0)

    def all_know(version: int, draft: int) -> bool:
        clocks.record_response(2, HealthProbe(0, 0, 0, newest_rules=3, rules_draft=draft), 1, 1)
        return clocks.all_support_rules(version, (2,), (), ClockReading(0, 2))

    assert [all_know(3, draft) for draft in (0, 1, 2, 3)] == [True, False, False, False]
    assert all_know(2, 3)
