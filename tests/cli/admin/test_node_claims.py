"""What one node claims decides neither what `status` counts nor whether operators may restore."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from tests.ledger.governance import changed_ledger as changed
from tests.ledger.governance.membership_history import Ledger

from tallystick.errors import AccessDenied, InvalidArgument
from tallystick.reading.node_status import PeerInfo, decode_status
from tallystick.reading.restore_decisions import DecisionVerifier
from tallystick.resources.proofs import Proofs
from tallystick_admin.agreed_membership import agreed_membership, require_proof
from tallystick_admin.backup.archive.missing_records import SignedTreeHead, find_missing
from tallystick_admin.backup.restore.running_nodes import RunningNodes
from tallystick_admin.backup.signed_files import signed_roots
from tallystick_admin.errors import ClusterError
from tallystick_cli.support.operators.cluster_health import (
    ClusterHealth,
    Probe,
    exclude_other_epochs,
)
from tallystick_cli.support.operators.restore_epochs import NodeEpoch
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_proto.v1 import ledger_pb2 as pb

OLD = NodeEpoch.of(())
NEW, LAST = (
    NodeEpoch.of([Note(Restoration("ledger", 1, bytes(32), 1, time_ns).encode(), ())])
    for time_ns in (1, 2**64 - 1)
)


def status(raft_id, index=1):
    said = pb.GetStatusResponse(
        raft_id=raft_id, tree_size=1, commit_index=index, applied_index=index
    )
    return decode_status(said, f"host:{raft_id}")


@pytest.mark.parametrize(
    ("epochs", "counted", "problem"),
    [
        ([NEW, NEW, OLD, OLD, OLD], {1, 2}, "Node 3 at host:3 is superseded"),
        ([NEW, OLD], {1}, "Node 2 at host:2 is superseded"),
        ([OLD, OLD, LAST], {1, 2}, "Node 3 at host:3 reports a later restore epoch"),
        ([NEW, NEW, None], {1, 2}, "no valid restore epoch"),
    ],
)
def test_status_counts_one_restore_epoch(epochs, counted, problem):
    probes = [
        Probe("", status(raft_id, 1 if raft_id in counted else 20), epoch=epoch)
        for raft_id, epoch in enumerate(epochs, 1)
    ]
    health = ClusterHealth(exclude_other_epochs(probes, b""), frozenset(range(1, 6)))
    assert (health.active, health.lag) == (counted, dict.fromkeys(counted, 0))
    assert problem in next(health.problems(0))


@pytest.mark.parametrize("voters", [{1, 2}, {1, 2, 3}])
def test_status_advises_deleting_only_a_removed_nodes_endpoint(voters):
    probes = [Probe("", status(x), epoch=epoch) for x, epoch in enumerate([NEW, NEW, OLD], 1)]
    health = ClusterHealth(exclude_other_epochs(probes, b""), frozenset(voters))
    assert ("delete its endpoint" in next(health.problems(0))) == (3 not in voters)


def test_an_absent_node_that_invents_peers_only_causes_a_warning():
    liar = replace(status(3), peers=(PeerInfo(1, True, 0, ""),))
    running = RunningNodes(Membership.from_genesis(Ledger().genesis), [liar])
    running.require_ledger_down({3})
    assert "nodes 1 and 3" in running.warnings[0]
    with pytest.raises(InvalidArgument, match="cannot stop with --absent"):
        running.require_ledger_down(())
    with pytest.raises(InvalidArgument, match="running ledger"):
        replace(running, statuses=[liar, status(1)]).require_ledger_down({3})
    replace(running, statuses=[liar, liar], alias_count=1).require_ledger_down({3})


async def test_a_rehearsed_decision_of_one_node_does_not_invalidate_the_real_one():
    rehearsed = changed.proved(changed.decided(changed.D, changed.E))
    real = changed.decided(changed.A, changed.B, size=5, time_ns=1)
    members = Mock(history=changed.HISTORY, refresh=AsyncMock(return_value=changed.HISTORY))
    proofs = Mock(_connection=Mock(members=members, decisions=DecisionVerifier(members)))
    for note in (rehearsed, real):
        answer = pb.GetCheckpointResponse(restorations=note.encode().encode())
        proofs._connection.reader.ask_node = AsyncMock(return_value=answer)
        assert await Proofs.node_restorations(proofs, "host:1") == (note,)


async def test_one_node_cannot_deny_the_members_file():
    reader = Mock(call=AsyncMock(side_effect=AccessDenied("No.")))
    connection = Mock(reader=reader, members=AsyncMock())
    assert await Proofs.members(Mock(_connection=connection)) is connection.members.file


def test_a_reported_membership_must_be_the_signed_one():
    client = Mock(node_history=changed.HISTORY)
    require_proof(client, changed.LATER_NODES)
    with pytest.raises(ClusterError, match="differs"):
        require_proof(client, replace(changed.FIRST_NODES, number=9))


@pytest.mark.parametrize("key", ["transport_identity", "ledger_key", "cosigner_key"])
def test_one_node_cannot_substitute_a_members_key(monkeypatch, key):
    true = changed.LATER_NODES
    last = true.members[max(true.members)]
    false = replace(true, members={**true.members, last.raft_id: replace(last, **{key: b"x" * 32})})
    reports = [Mock(nodes=each) for each in (false, true, true)]
    monkeypatch.setattr(Membership, "from_rows", lambda _, nodes: nodes)
    monkeypatch.setattr("tallystick_admin.agreed_membership.all_statuses", lambda *_: reports)
    monkeypatch.setattr("tallystick_admin.agreed_membership._AGREED_WITHIN_S", -1)
    assert getattr(agreed_membership(None, b"", ()).members[last.raft_id], key) == getattr(
        last, key
    )
    reports.pop()
    with pytest.raises(ClusterError, match="do not agree"):
        agreed_membership(None, b"", ())
    with pytest.raises(ClusterError, match="differs"):
        require_proof(Mock(node_history=changed.HISTORY), false)


def test_every_users_file_is_compared_with_the_others_and_with_the_backup():
    heads = [SignedTreeHead(f"file-{at}", x, bytes([x]), at) for at, x in enumerate((7, 5, 6, 5))]
    assert signed_roots(heads) == {5: b"\5", 6: b"\6", 7: b"\7"}
    assert find_missing(5, heads) == [heads[2], heads[0]]
    with pytest.raises(CommandFailed, match="conflicting"):
        signed_roots([*heads, replace(heads[2], root=b"fork")])
