"""Each misuse of a node invitation is rejected with a reason.

The attackers are someone who finds the file, the invited provider, and whoever delivers the file.
"""

import os
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from tests.node.admin.invitation_samples import (
    AUTHORITY,
    GENESIS,
    INVITATION,
    MEMBERSHIP,
    NOW_NS,
    PLACE,
)

from tallystick.errors import ConfigurationError, ConnectionFailed
from tallystick_admin import agreed_membership, pki
from tallystick_admin.addresses import NodeAddresses
from tallystick_admin.agreed_membership import agreed_restorations
from tallystick_admin.commands.admit import _check, _ensure_certificate
from tallystick_admin.commands.join import _init_node
from tallystick_admin.commands.join_steps import make_keys
from tallystick_admin.errors import ClusterError
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.records import Node, NodeOperation, Quorum
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.admin.join import JOINING_FILE, VALID_NS, JoinFile, complete_join
from tallystick_node.errors import JoiningError
from tallystick_node.peers.certificates import is_valid_certificate
from tallystick_node.peers.identity import CERTIFICATE_FILE, IDENTITY_DIRECTORY, NodeIdentity
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse

pytestmark = pytest.mark.usefixtures("each_database")


@pytest.fixture
def node(tmp_path: Path) -> Path:
    return tmp_path / "node-4"


@pytest.fixture
def answer(node: Path) -> JoinFile:
    """The join file that node 4's provider sends back."""
    return _init_node(INVITATION, node, PLACE)


@pytest.fixture
def authority(tmp_path: Path) -> Path:
    pki.write_ca(tmp_path / "authority", AUTHORITY)
    return tmp_path / "authority"


def test_join_file_round_trips_at_every_stage(answer: JoinFile) -> None:
    for each in (INVITATION, answer):
        assert JoinFile.parse(each.text) == each
    with pytest.raises(JoiningError, match="has no proposal yet"):
        _ = INVITATION.details


def test_an_admitted_node_knows_all_others(answer: JoinFile, node: Path, authority: Path) -> None:
    _check(answer, answer.fingerprint, MEMBERSHIP)
    certificate = _ensure_certificate(answer, authority, AUTHORITY.certificate_pem)
    (node / JOINING_FILE).write_text(replace(answer, certificate=certificate).text)
    complete_join(node)
    complete_join(node)  # each start calls it
    identity = NodeIdentity.load(node, 4)
    assert identity.certificate_pem == certificate
    peers = Membership.from_rows(GENESIS, identity.nodes).peers(4)
    assert {each.peer_address for each in peers.values()} == {
        "10.0.0.1:7501",
        "10.0.0.2:7501",
        "10.0.0.3:7501",
    }


def test_a_node_does_not_start_before_it_is_admitted(answer: JoinFile, node: Path) -> None:
    """A self-signed certificate or one from another CA does not count as admission."""
    other = pki.make_ca(now_ns=NOW_NS)
    forged = pki.grant_certificate(other, 4, answer.certificate, now_ns=NOW_NS, names=())
    for certificate in (answer.certificate, forged, b""):
        (node / JOINING_FILE).write_text(replace(answer, certificate=certificate).text)
        with pytest.raises(JoiningError, match="has not been admitted"):
            complete_join(node)
    assert (node / IDENTITY_DIRECTORY / CERTIFICATE_FILE).read_bytes() == answer.certificate


def test_join_file_for_another_node_is_rejected(
    answer: JoinFile, node: Path, tmp_path: Path
) -> None:
    second = _init_node(INVITATION, tmp_path / "second", PLACE)
    foreign = replace(answer, genesis=replace(GENESIS, origin="other.example"))
    for file in (second, foreign):
        (node / JOINING_FILE).write_text(file.text)
        with pytest.raises(JoiningError, match="a different node"):
            complete_join(node)


def test_corrupted_join_file_is_rejected() -> None:
    text = INVITATION.text
    changed = text.replace('"raft_id": 4', '"raft_id": 5')
    for damaged in ("", "{}", "[]", text[:-100], text.replace("genesis", "genesys"), changed):
        with pytest.raises(JoiningError, match="corrupted in transit"):
            JoinFile.parse(damaged)


def test_expired_invitation_is_rejected() -> None:
    INVITATION.require_time(NOW_NS + VALID_NS)
    with pytest.raises(JoiningError, match="has expired"):
        INVITATION.require_time(NOW_NS + VALID_NS + 1)


def test_join_file_with_wrong_fingerprint_is_rejected(answer: JoinFile, tmp_path: Path) -> None:
    """Whoever delivers the file could substitute their own node."""
    swapped = _init_node(INVITATION, tmp_path / "thief", PLACE)
    for fingerprint in (answer.fingerprint, swapped.fingerprint[:15], ""):
        with pytest.raises(JoiningError, match="fingerprint does not match"):
            _check(swapped, fingerprint, MEMBERSHIP)


@pytest.mark.parametrize(
    "order",
    [
        Quorum(1),
        Node(NodeOperation.REMOVE, 4),
        Node(NodeOperation.REMOVE, 1),
    ],
)
def test_join_file_with_substituted_proposal_is_rejected(
    answer: JoinFile, order: Quorum | Node
) -> None:
    """A different proposal is rejected even if the provider gives its correct fingerprint."""
    other = replace(answer, order=order.encode(os.urandom(order.nonce_bytes)))
    with pytest.raises(JoiningError, match="does not invite node 4"):
        _check(other, other.fingerprint, MEMBERSHIP)
    as_another = replace(answer, raft_id=5)
    with pytest.raises(JoiningError, match="does not invite node 5"):
        _check(as_another, answer.fingerprint, MEMBERSHIP)


def test_invitation_cannot_be_reused_by_another_node(answer: JoinFile, tmp_path: Path) -> None:
    first = _init_node(INVITATION, tmp_path / "first", PLACE)
    taken = Membership.from_rows(GENESIS, first.nodes_with_invitee)
    with pytest.raises(JoiningError, match="another node has already joined as node 4"):
        _check(answer, answer.fingerprint, taken)
    _check(first, first.fingerprint, taken)  # the command may be repeated


@pytest.mark.parametrize(
    "host",
    ["node1.example", "Node1.Example.", "*.example", "10.0.0.1", "node-1", "NODE-2", "node-2."],
)
def test_certificate_impersonating_another_node_is_rejected(tmp_path: Path, host: str) -> None:
    """Clients identify a node by its TLS host name, and peers by a name like `node-1`."""
    answer = _init_node(
        INVITATION, tmp_path / "node", NodeAddresses(f"{host}:1", "node4.example:2")
    )
    with pytest.raises(JoiningError, match="impersonate another node") as caught:
        _check(answer, answer.fingerprint, MEMBERSHIP)
    is_shared = host.lower().startswith(("node1", "10."))
    assert ("--shared-host" in str(caught.value)) is is_shared
    with nullcontext() if is_shared else pytest.raises(JoiningError, match="impersonate"):
        _check(answer, answer.fingerprint, MEMBERSHIP, shared_host=True)


def test_join_rejects_invalid_endpoint(tmp_path: Path) -> None:
    place = NodeAddresses("node4.example:1", "nowhere")
    answer = make_keys(INVITATION, tmp_path / "node", place, NodeOperation.INVITE)
    with pytest.raises(ConfigurationError, match="Invalid endpoint: 'nowhere'"):
        _check(answer, answer.fingerprint, MEMBERSHIP)


def test_a_node_that_has_left_gets_no_new_certificate(answer: JoinFile) -> None:
    """Otherwise its provider could resend the old file, and clients would keep trusting it."""
    joined = Membership.from_rows(GENESIS, answer.nodes_with_invitee)
    left = replace(joined, invited={}, gone=joined.invited)
    with pytest.raises(JoiningError, match="node 4 has left"):
        _check(answer, answer.fingerprint, left)


def test_corrupt_certificate_in_join_file_is_rejected(answer: JoinFile) -> None:
    broken = replace(answer, certificate=b"none")
    with pytest.raises(JoiningError, match="certificate in the file is corrupt"):
        _check(broken, broken.fingerprint, MEMBERSHIP)


def test_certificate_key_must_match_membership_record(
    answer: JoinFile, authority: Path, tmp_path: Path
) -> None:
    """The file pairs the provider's own proposal with another node's certificate."""
    other = _init_node(INVITATION, tmp_path / "other", PLACE)
    mixed = replace(answer, certificate=other.certificate)
    with pytest.raises(JoiningError, match="does not match the key in its membership record"):
        _check(mixed, mixed.fingerprint, MEMBERSHIP)
    issued = pki.issue_node_certificate(AUTHORITY, 1, now_ns=NOW_NS).certificate_pem
    with pytest.raises(ValueError, match="not signed by its own key"):
        pki.grant_certificate(AUTHORITY, 4, issued, now_ns=NOW_NS, names=())
    certificate = _ensure_certificate(answer, authority, AUTHORITY.certificate_pem)
    key = answer.details.keys.transport_identity
    assert is_valid_certificate(certificate, key, AUTHORITY.certificate_pem)
    with pytest.raises(ConfigurationError, match="No certificate authority found"):
        _ensure_certificate(answer, tmp_path, AUTHORITY.certificate_pem)


def test_key_rotation_file_for_wrong_node_is_rejected(tmp_path: Path) -> None:
    """Node 4's provider asks an operator to sign a file that changes node 2's keys."""
    known = JoinFile(GENESIS, 2, NOW_NS + VALID_NS, b"", AUTHORITY.certificate_pem)
    place = NodeAddresses("node2.example:7401", "node2.example:7501")
    taking = make_keys(known, tmp_path, place, NodeOperation.CHANGE)
    for named in (None, 4):
        with pytest.raises(JoiningError, match="changes node 2"):
            _check(taking, taking.fingerprint, MEMBERSHIP, named)
    _check(taking, taking.fingerprint, MEMBERSHIP, 2)
    unknown = make_keys(replace(known, raft_id=7), tmp_path / "7", PLACE, NodeOperation.CHANGE)
    with pytest.raises(JoiningError, match="node 7 is not a member"):
        _check(unknown, unknown.fingerprint, MEMBERSHIP, 7)


def test_one_lying_node_cannot_determine_membership(monkeypatch: pytest.MonkeyPatch) -> None:
    """A lying node omits node 1, so that the new node gets a certificate for that host."""
    rows = list(map(NodeRow.decode, NodeRow.split(MEMBERSHIP.table)))
    lie = [replace(row, addresses="") for row in rows[1:]]
    told = [(9, lie), (7, rows), (7, rows)]
    monkeypatch.setattr(agreed_membership, "_AGREED_WITHIN_S", 0.0)
    monkeypatch.setattr(
        agreed_membership,
        "all_statuses",
        lambda *_: [
            GetStatusResponse(applied_index=index, nodes=b"".join(each.encode() for each in table))
            for index, table in told
        ],
    )
    found = agreed_membership.agreed_membership(GENESIS, b"", ())
    assert found.voters == {1, 2, 3}
    assert "node1.example:7401" in found.members[1].addresses
    del told[2]
    with pytest.raises(ClusterError, match="one of them is faulty or malicious"):
        agreed_membership.agreed_membership(GENESIS, b"", ())
    del told[0]  # a single known node has to be trusted
    assert agreed_membership.agreed_membership(GENESIS, b"", ()).rows == MEMBERSHIP.table


def test_a_listed_key_is_certified_again_by_a_new_ca(answer: JoinFile, authority: Path) -> None:
    old = pki.make_ca(now_ns=NOW_NS)
    granted = pki.grant_certificate(old, 4, answer.certificate, now_ns=NOW_NS, names=())
    approved, trusted = replace(answer, certificate=granted), AUTHORITY.certificate_pem
    with pytest.raises(JoiningError, match="not signed by its own key"):
        _ensure_certificate(approved, authority, trusted)
    certificate = _ensure_certificate(approved, authority, trusted, is_listed=True)
    assert is_valid_certificate(certificate, answer.details.keys.transport_identity, trusted)


def test_self_signed_node_certificate_is_not_trusted() -> None:
    own = pki.issue_node_certificate(AUTHORITY, 2, now_ns=NOW_NS)
    key, trusted = pki.transport_identity(own.certificate_pem), AUTHORITY.certificate_pem
    itself = pki.CertificateAuthority(own.certificate_pem, own.key_pem)
    forged = pki.replace_certificate(
        itself, own.certificate_pem, 2, now_ns=NOW_NS, names=["node1.example"]
    )
    assert is_valid_certificate(own.certificate_pem, key, trusted)
    assert not is_valid_certificate(forged + own.certificate_pem, key, trusted)


@pytest.mark.parametrize("name", ["node1.example", "node-1", "*.example", "10.0.0.1"])
def test_carried_over_host_names_cannot_impersonate_another_node(tmp_path: Path, name: str) -> None:
    answer = _init_node(INVITATION, tmp_path / "node", PLACE)
    _check(answer, answer.fingerprint, MEMBERSHIP, None, ["lb.example", "::1", "127.0.0.1"])
    with pytest.raises(JoiningError, match="impersonate another node"):
        _check(answer, answer.fingerprint, MEMBERSHIP, None, [name])


def test_a_new_node_learns_of_restores_from_a_majority() -> None:
    client = Mock(endpoints=("a:1", "b:1", "c:1"))
    client.proofs.restorations.side_effect = [ConnectionFailed("the log is empty"), ()]
    assert agreed_restorations(client, MEMBERSHIP) == b""
    client.proofs.restorations.assert_called_with(quorum=MEMBERSHIP.majority)
