"""Which nodes shut down when a peer shows that the ledger was restored without them."""

import time
from dataclasses import replace
from pathlib import Path
from typing import Final

import pytest
from tests.ledger.governance import changed_ledger as changed

from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.node_recovery import Recovery, SignedRecovery
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.governance.restore_terms import NodeList, sign_term
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.errors import ReplacedError
from tallystick_node.peers.health_probes import HealthProbe
from tallystick_node.peers.identity import RESTORED_FILE, NodeIdentity, WrongStoreError
from tallystick_node.peers.node_recovery import Operators
from tallystick_node.peers.restore_epochs import (
    REPLACED_FILE,
    RestoreEpoch,
    check_not_absent,
    check_replaced,
    check_restoration_signatures,
)
from tallystick_node.peers.wire import Refusal

pytestmark = pytest.mark.usefixtures("each_database")

DECIDED: Final = 1_000
EVERYBODY: Final = Operators(lambda key: key, lambda: 1)
# Started after the decision, with a log that ended before it.
LATE: Final = HealthProbe(clock_ns=DECIDED + 1, log_time_ns=DECIDED, sync_ns=0)


@pytest.fixture
def layout(tmp_path: Path) -> ClusterLayout:
    return create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())


@pytest.fixture
def identity(layout: ClusterLayout) -> NodeIdentity:
    return NodeIdentity.load(layout.node_directory(1), 1)


def lineage_of(
    identity: NodeIdentity, start: HealthProbe = LATE, operators: Operators = EVERYBODY
) -> RestoreEpoch:
    return RestoreEpoch(identity, start, Membership.from_genesis(identity.genesis), operators)


def decision(identity: NodeIdentity, key: SigningKey, *before: Note, at_ns: int = DECIDED) -> Note:
    previous = restore.hash_of(before[-1]) if before else b""
    text = Restoration(origin_of(identity.genesis), 5, bytes(32), 8, at_ns, previous).encode()
    return restore.sign(text, identity.genesis, key)


def test_node_replaced_by_restore_stops_and_cannot_restart(
    layout: ClusterLayout, identity: NodeIdentity
) -> None:
    shown = restore.encode_all([decision(identity, layout.operator_key)])
    home = layout.node_directory(1)
    check_replaced(home)
    assert lineage_of(identity).is_replaced(shown)
    assert (home / REPLACED_FILE).read_text() == shown
    with pytest.raises(ReplacedError, match="without this node"):
        check_replaced(home)


@pytest.mark.parametrize(
    "living",
    [
        replace(LATE, clock_ns=DECIDED),  # running since before the decision
        replace(LATE, log_time_ns=DECIDED + 1),  # its log continued after the decision
    ],
)
def test_trial_restore_does_not_stop_live_ledger(
    layout: ClusterLayout, identity: NodeIdentity, living: HealthProbe
) -> None:
    shown = restore.encode_all([decision(identity, layout.operator_key)])
    lineage = lineage_of(identity, living)
    assert not lineage.is_replaced(shown)
    assert lineage.given_up_ns == DECIDED  # the leader moves log time past that
    check_replaced(layout.node_directory(1))


@pytest.mark.parametrize(
    "operators",
    [Operators(lambda _: None, lambda: 1), Operators(lambda key: key, lambda: 2)],
    ids=["a key that was revoked", "fewer than decide today"],
)
def test_restore_decision_by_former_operators_is_rejected(
    layout: ClusterLayout, identity: NodeIdentity, operators: Operators
) -> None:
    """A decision by former operators neither stops an old node nor starts a restored one."""
    note = decision(identity, layout.operator_key)
    lineage = lineage_of(identity, operators=operators)
    assert not lineage.is_replaced(note.encode())
    assert not lineage.given_up_ns
    restored, key = replace(identity, restorations=(note,)), layout.operator_key.public_key
    everybody = Signatories.of({key: key[:16]}, 1, Membership.from_genesis(identity.genesis))
    in_office = everybody.operators if operators.office_of(key) else {}
    present = replace(everybody, operators=in_office, quorum=operators.quorum())
    nodes = Membership.from_genesis(identity.genesis)
    check_restoration_signatures(restored, everybody, nodes, 9)
    check_restoration_signatures(restored, present, nodes, 10)  # operators may change later
    with pytest.raises(WrongStoreError, match="active operators: 1 more needed"):
        check_restoration_signatures(restored, present, nodes, 9)


def test_restore_signed_by_retired_node_keys_is_ignored(
    layout: ClusterLayout, identity: NodeIdentity
) -> None:
    """For example, the keys were stolen and the operators have replaced them."""
    text = decision(identity, layout.operator_key).text
    shown = restore.sign_end(text, identity.genesis, 1, identity.ledger_key).encode()
    nobody = Operators(lambda _: None, lambda: 1)
    lineage = lineage_of(identity, operators=nobody)
    lineage.change_members(replace(Membership.from_genesis(identity.genesis), number=1))
    assert not lineage.is_replaced(shown)
    assert lineage_of(identity, operators=nobody).is_replaced(shown)


def test_unauthorized_restore_claim_from_peer_is_ignored(
    layout: ClusterLayout, identity: NodeIdentity
) -> None:
    good = decision(identity, layout.operator_key)
    text = good.text
    own = restore.sign_end(text, identity.genesis, 1, identity.ledger_key)
    forged = replace(own.signatures[0], name=good.signatures[0].name)
    for shown in ("", "nonsense", Note(text, (forged,)).encode(), text):
        assert not lineage_of(identity).is_replaced(shown)
    check_replaced(layout.node_directory(1))


def test_restored_node_is_replaced_only_by_later_restore(
    layout: ClusterLayout, identity: NodeIdentity
) -> None:
    key = layout.operator_key
    first = decision(identity, key)
    second = decision(identity, key, first)
    restored = replace(identity, restorations=(first,))
    lineage = lineage_of(restored)
    assert lineage.hello.ledger_id != lineage_of(identity).hello.ledger_id == identity.ledger_id
    refusal = lineage.refusal()
    assert (refusal.refusal, refusal.detail) == (Refusal.RESTORED, first.encode())
    assert lineage_of(identity).refusal().refusal == Refusal.WRONG_LEDGER
    other = decision(identity, key, at_ns=DECIDED - 1)
    for shown in ([first], [other], [other, decision(identity, key, other)]):
        assert not lineage.is_replaced(restore.encode_all(shown))
    assert lineage.is_replaced(restore.encode_all([first, second]))


def test_startup_rejects_unauthorized_restore_decision(
    layout: ClusterLayout, identity: NodeIdentity
) -> None:
    path = layout.node_directory(1) / RESTORED_FILE
    good = decision(identity, layout.operator_key)
    path.write_text(good.encode())
    assert NodeIdentity.load(layout.node_directory(1), 1).restorations == (good,)
    path.write_text(good.encode().replace("\n5\n", "\n4\n"))
    with pytest.raises(WrongStoreError, match="invalid restore decisions"):
        NodeIdentity.load(layout.node_directory(1), 1)


def _changed_node(identity: NodeIdentity, *own: Note) -> NodeIdentity:
    return replace(identity, genesis=changed.GENESIS, restorations=own)


def _is_replaced(node: NodeIdentity, state: Signatories, *shown: Note) -> bool:
    start = HealthProbe(clock_ns=2**63, log_time_ns=0, sync_ns=0)
    operators = Operators(state.operators.get, lambda: state.quorum)
    return lineage_of(node, start, operators).is_replaced(restore.encode_all(shown))


def test_a_node_goes_by_its_own_state_and_not_by_a_proof(identity: NodeIdentity) -> None:
    node, founders = _changed_node(identity), changed.office(changed.A, changed.B)
    by_founders = changed.decided(changed.A, changed.B)
    true = changed.proved(changed.decided(changed.D, changed.E))
    assert not _is_replaced(node, changed.PRESENT, by_founders)
    assert not _is_replaced(node, changed.PRESENT, changed.proved(by_founders, founders))
    assert not _is_replaced(node, founders, true)  # its peers reject it all the same
    assert _is_replaced(node, changed.PRESENT, true)


def test_former_operators_cannot_stop_a_node_that_still_replays_their_time(
    identity: NodeIdentity,
) -> None:
    founders = changed.office(changed.A, changed.B)
    joining = replace(_changed_node(identity), raft_id=4)
    assert not _is_replaced(joining, founders, changed.decided(changed.A, changed.B))

    first = changed.proved(changed.decided(changed.D, changed.E))
    invented = replace(founders, voters={4: founders.voters[4]})
    forged = changed.proved(changed.decided(changed.A, changed.B, after=first), invented, (4,))
    assert not _is_replaced(_changed_node(identity, first), founders, first, forged)


@pytest.mark.parametrize(
    ("absent", "signers", "why"),
    [
        ({3}, (changed.A,), "no quorum has signed"),
        ({3}, (changed.A, changed.F), "no quorum has signed"),
        ({2, 3}, (changed.A, changed.B), "does not fit"),
    ],
)
def test_a_node_checks_its_list_of_absent_nodes(identity, absent, signers, why):
    nodes, note = changed.FIRST_NODES, changed.decided(changed.A, changed.B)
    for key in signers:
        note = sign_term(note, NodeList.without(absent, nodes), key)
    restored = replace(identity, genesis=changed.GENESIS, restorations=(note,))
    present = changed.office(changed.A, changed.B, changed.C, nodes=nodes)
    with pytest.raises(WrongStoreError, match=why):
        check_restoration_signatures(restored, present, nodes, 21)


def test_a_recovery_from_before_the_restore_does_not_admit_an_absent_node(layout, identity):
    def recovery(until_ns):
        return SignedRecovery(Recovery(identity.ledger_id, until_ns, 1, 1, {1: b"n" * 16})).encode()

    key, nodes = layout.operator_key, NodeList(frozenset({2, 3}), frozenset({1}))
    absent = replace(identity, restorations=(sign_term(decision(identity, key), nodes, key),))
    check_not_absent(absent, recovery(DECIDED + 1))
    for stored in None, recovery(DECIDED - 1):
        with pytest.raises(WrongStoreError, match="was absent"):
            check_not_absent(absent, stored)
    peers = [replace(absent, raft_id=each).absent_peers for each in (2, 4)]
    assert peers == [{1}, set()]
