"""A leader learns from health probes which peers have signed an epoch, or have a full disk."""

from types import SimpleNamespace

import pytest

from tallystick_node.peers.health_probes import HealthProbe
from tallystick_node.peers.peer_storage import PeerStorage
from tallystick_node.storage.disk_space import UsageLevel

MEMBERS = SimpleNamespace(voters=frozenset({1, 2, 3}), majority=2)


def response(*, has_signed=False, fill=UsageLevel.LOW):
    """Returns a peer's probe response, as it arrives."""
    store = SimpleNamespace(has_signed=has_signed, disk_space=SimpleNamespace(fill=fill))
    sent = PeerStorage(0, store, lambda: MEMBERS, bool).with_report(HealthProbe(1, 1, 1))
    return HealthProbe.decode(sent.encode())


@pytest.mark.parametrize(
    ("full", "down", "expected"),
    [
        ({2}, set(), False),
        ({2, 3}, set(), True),
        ({2}, {3}, True),
        ({2}, {2}, False),
        ({2}, {2, 3}, False),  # the ledger lacks a majority, which is not the disk's fault
        ({2, 4}, set(), False),  # a learner
    ],
)
def test_payments_stop_when_a_majority_needs_a_full_disk(full, down, expected):
    leader = PeerStorage(1, None, lambda: MEMBERS, lambda peer: peer not in down)
    for peer in full:
        leader.record_response(peer, response(fill=UsageLevel.FULL))
    assert leader.is_needed_voter_full() == expected
    for peer in full:
        leader.record_response(peer, response())
    assert not leader.is_needed_voter_full()


def test_only_a_peer_that_says_so_counts_as_a_signer():
    leader = PeerStorage(1, None, lambda: MEMBERS, bool)
    leader.record_response(2, response(has_signed=True))
    leader.record_response(3, response())
    assert leader.signers == {2}
