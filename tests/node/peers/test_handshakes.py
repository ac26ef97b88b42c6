"""Only a current peer's fresh proof for this node opens a connection."""

from types import SimpleNamespace

from tests.ledger.governance.membership_history import NODES, genesis_of

from tallystick_ledger.governance.membership import Membership
from tallystick_node.peers import handshake

MEMBERSHIP = Membership.from_genesis(genesis_of())


def proofs_of(raft_id, ledger_id=bytes(32)):
    own = SimpleNamespace(raft_id=raft_id, ledger_key=NODES[raft_id].ledger, ledger_id=ledger_id)
    return handshake.Handshakes(own, MEMBERSHIP)


def test_a_proof_is_bound_to_its_sender_its_receiver_and_the_ledger():
    one, two, three = map(proofs_of, NODES)
    assert [one.verify_sender(x.create_proof(1)) for x in (two, three)] == [2, 3]
    one.set_peers(MEMBERSHIP.others(3).values())
    for sender, receiver in (two, 3), (three, 1), (one, 1), (proofs_of(2, b"x" * 32), 1):
        assert one.verify_sender(sender.create_proof(receiver)) == 0


def test_the_latest_proofs_cannot_be_replayed(monkeypatch):
    monkeypatch.setattr(handshake, "MAX_SEEN_PROOFS", 2)
    one, proofs = proofs_of(1), [proofs_of(2).create_proof(1) for _ in range(3)]
    assert [*map(one.verify_sender, proofs)] == [2, 2, 2]
    one.set_peers(MEMBERSHIP.others(1).values())
    assert [*map(one.verify_sender, reversed(proofs))] == [0, 0, 2]
