"""Tests when a running node switches to its next keys, and that the switch is atomic."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from tests.node.admin.invitation_samples import (
    AUTHORITY,
    GENESIS,
    INVITATION,
    MEMBERSHIP,
    NOW_NS,
    PLACE,
)

from tallystick_admin import pki
from tallystick_admin.commands.admit import _ensure_certificate
from tallystick_admin.commands.join import _init_node
from tallystick_admin.commands.join_steps import make_keys
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.records import Members, NodeOperation, NodeRole
from tallystick_node.admin import key_backup, previous_keys
from tallystick_node.admin.join import JOINING_FILE, JoinFile, complete_join
from tallystick_node.admin.key_rotation import (
    NEXT_DIRECTORY,
    MembershipView,
    activate_staged_keys,
    finish_rotation,
    rotated_node_table,
    save_certificate,
)
from tallystick_node.peers.identity import NodeIdentity

pytestmark = pytest.mark.usefixtures("each_database")


@pytest.fixture
def node(tmp_path: Path) -> Path:
    """Node 4, whose next keys an operator has certified."""
    pki.write_ca(tmp_path / "authority", AUTHORITY)
    directory = tmp_path / "node-4"
    first = _init_node(INVITATION, directory, PLACE)
    save(directory, certified(tmp_path, first))
    complete_join(directory)
    file = make_keys(INVITATION, directory / NEXT_DIRECTORY, PLACE, NodeOperation.CHANGE)
    save(directory / NEXT_DIRECTORY, certified(tmp_path, file))
    return directory


def certified(place: Path, file: JoinFile) -> JoinFile:
    certificate = _ensure_certificate(file, place / "authority", AUTHORITY.certificate_pem)
    return replace(file, certificate=certificate)


def save(directory: Path, file: JoinFile) -> None:
    (directory / JOINING_FILE).write_text(file.text)


def next_keys(node: Path) -> JoinFile:
    return JoinFile.parse((node / NEXT_DIRECTORY / JOINING_FILE).read_text())


def known(
    node: Path, *, has_keys: bool, is_proved: bool = True, refusals: int = 0
) -> MembershipView:
    """A ledger that has or has not assigned these keys. Up to three peers reject the node."""
    keys = next_keys(node).details.keys
    if not has_keys:
        keys = replace(keys, transport_identity=b"o" * 32)
    joined = MEMBERSHIP.after(Members(NodeRole.VOTER, 4, 1, keys))
    return MembershipView(4, joined, is_proved, is_unknown=refusals > 1, is_refused=refusals > 0)


def keys_of(node: Path) -> bytes:
    return NodeIdentity.load(node, 4).member.transport_identity


def test_node_switches_keys_only_after_ledger_lists_them(node: Path) -> None:
    """With keys that its peers do not know, the node would be isolated."""
    assert not rotated_node_table(node, known(node, has_keys=False))
    assert not rotated_node_table(node, known(node, has_keys=True, is_proved=False))
    assert not rotated_node_table(node, known(node, has_keys=False, refusals=1))
    for now in (
        known(node, has_keys=True),
        known(node, has_keys=False, refusals=2),
        known(node, has_keys=True, is_proved=False, refusals=1),  # it would wait for ever
    ):
        table = rotated_node_table(node, now)
        found = Membership.from_rows(GENESIS, table).members[4]
        assert found.transport_identity == next_keys(node).details.keys.transport_identity


def test_previous_keys_are_kept_until_rotation_is_proved(node: Path) -> None:
    former, now = NodeIdentity.load(node, 4).member, known(node, has_keys=True)
    before = Membership({4: former})
    activate_staged_keys(node, rotated_node_table(node, now))
    assert (node / previous_keys.FORMER_FILE).stat().st_mode & 0o077 == 0
    previous_keys.delete_previous_keys(node, before)
    assert [each for each, *_ in previous_keys.load_previous_keys(node, before)] == [former]
    assert not previous_keys.load_previous_keys(node, now.membership)
    previous_keys.delete_previous_keys(node, now.membership)
    assert not (node / previous_keys.FORMER_FILE).exists()


def test_key_switch_requires_operator_issued_certificate(node: Path) -> None:
    now, good = known(node, has_keys=True), next_keys(node)
    other = pki.make_ca(now_ns=NOW_NS)
    own = pki.create_certificate_request(4, authorities=b"", now_ns=NOW_NS)
    forged = pki.grant_certificate(other, 4, own.certificate_pem, now_ns=NOW_NS, names=())
    for file in (replace(good, certificate=forged), replace(good, raft_id=5)):
        save(node / NEXT_DIRECTORY, file)
        assert not rotated_node_table(node, now)
    (node / NEXT_DIRECTORY / JOINING_FILE).write_text("half of a fi")
    assert not rotated_node_table(node, now)
    save(node / NEXT_DIRECTORY, good)
    assert rotated_node_table(node, now)


@pytest.mark.parametrize("after", range(len(key_backup.KEPT_FILES)))
@pytest.mark.thorough
def test_crash_during_key_switch_never_mixes_old_and_new_keys(
    node: Path, monkeypatch: pytest.MonkeyPatch, after: int
) -> None:
    """This is true however many files were replaced before the crash."""
    before, wanted = keys_of(node), next_keys(node).details.keys.transport_identity
    table = rotated_node_table(node, known(node, has_keys=True))

    def crash(source: Path, target: Path) -> None:
        for name in key_backup.KEPT_FILES[:after]:
            if (source / name).exists():
                shutil.copy(source / name, target / name)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("tallystick_node.admin.key_rotation.overwrite_from_backup", crash)
        with pytest.raises(KeyboardInterrupt):
            activate_staged_keys(node, table)
    finish_rotation(node)
    finish_rotation(node)
    assert keys_of(node) == wanted != before
    assert not (node / NEXT_DIRECTORY).exists()


def test_key_switch_keeps_current_trusted_cas(node: Path) -> None:
    table, path = rotated_node_table(node, known(node, has_keys=True)), node / "identity" / "ca.pem"
    path.write_bytes(trusted := path.read_bytes() + pki.make_ca(now_ns=NOW_NS).certificate_pem)
    activate_staged_keys(node, table)
    assert path.read_bytes() == trusted


def test_only_a_trusted_certificate_for_the_staged_keys_is_taken(node: Path) -> None:
    granted, trusted = next_keys(node), AUTHORITY.certificate_pem
    request = (node / NEXT_DIRECTORY / "identity" / "node.pem").read_bytes()
    save(node / NEXT_DIRECTORY, waiting := replace(granted, certificate=request))
    foreign = pki.replace_certificate(pki.make_ca(now_ns=NOW_NS), request, 4, now_ns=NOW_NS)
    for each in (request, foreign, NodeIdentity.load(node, 4).certificate_pem):
        assert not save_certificate(node, each, trusted)
        assert next_keys(node) == waiting
    assert save_certificate(node, granted.certificate, trusted)
    assert next_keys(node) == granted
