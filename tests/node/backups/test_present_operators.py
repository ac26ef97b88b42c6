"""The operators who are in office at a backup's end restore it, and former operators cannot."""

import os
import shutil
import subprocess
import time
from contextlib import chdir
from dataclasses import replace
from operator import methodcaller
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.cluster.nodes import renew
from tests.node.salvage.small_ledger import (
    AS_AUDITOR,
    NODE,
    attempt,
    client_of,
    contents_of,
    run,
    running,
)
from tests.released.programs import LAST, RELEASES, TODAY, python_sources
from typer.testing import CliRunner

from tallystick import PrincipalType, Scope, SigningKey
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_admin.backup.archive.check import audit_backup
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_cli import app
from tallystick_cluster.layout import create_cluster
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.node_recovery import VALID_NS
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.governance.restore import ProvedDecision, Restoration
from tallystick_ledger.ids import NO_ID, joined_operator_principal
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_ledger.proofs.signed_notes import Note, to_base64
from tallystick_ledger.records import Quorum
from tallystick_node.admin.key_backup import back_up_keys
from tallystick_node.errors import WrongStoreError
from tallystick_node.peers.identity import NodeIdentity

pytestmark = pytest.mark.extended

KEYS = {
    name: SigningKey(name.encode().ljust(32))
    for name in ("a", "b", "c", "d", "d2", "e", "f", "auditor")
}


def agree(act, names="ab"):
    """Has one operator propose something, and the others approve it."""
    with client_of(names[0]) as client:
        act(client)
    for name in names[1:]:
        with client_of(name) as client:
            client.orders.sign(client.orders()[-1])


def join(name):
    agree(lambda client: client.principals.register(KEYS[name], PrincipalType.OPERATOR))


def revoke(name, by):
    agree(lambda client: client.keys.revoke(KEYS[name].public_key), by)


def _set_environment(patch):
    patch.setenv("TALLYSTICK_RAFT__ELECTION_TICKS", "3")  # the only node has no rival
    patch.delenv("TALLYSTICK_PROFILE", raising=False)
    patch.setattr("os.fsync", lambda _: None)
    patch.setattr("tallystick_node.storage.disk_space.RESERVE_STEP_BYTES", 4_096)  # less to copy


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    """Founders a, b and c have a quorum of 2, and the ledger is backed up after each change.

    In `joined`, d and e have joined. `raised` has a quorum of 3, and `lowered` of 1. In `left`, the
    quorum is 2 again, d has a second key, and no founder is left.
    """
    folder = tmp_path_factory.mktemp("operators")
    with pytest.MonkeyPatch.context() as patch, chdir(folder), capture_logs():
        _set_environment(patch)
        terms = GenesisParameters(rules_version=3)  # which releases 0.6.0 and 0.7.0 can read
        layout = create_cluster(
            folder / "cluster", node_count=1, now_ns=time.time_ns(), terms=terms
        )
        founders = sorted(KEYS[name].public_key for name in "abc")
        renew(
            layout, replace(Genesis.decode(layout.genesis), operators=founders, operator_quorum=2)
        )
        back_up_keys(NODE)
        _write_keys(Genesis.decode(layout.genesis))
        with running():
            _change_operators()
    return folder


def _write_keys(genesis):
    for name, key in KEYS.items():
        first = KEYS[{"d2": "d", "auditor": "e"}.get(name, name)].public_key
        principal = NO_ID if name in "abc" else joined_operator_principal(genesis.ledger_id, first)
        write_key_file(Path(f"cluster/keys/{name}.key"), KeyFile(key, principal))
    shutil.copy("cluster/keys/a.key", "cluster/keys/operator.key")  # the profile's default


def _change_operators():
    for name in "de":
        join(name)
    agree(lambda client: client.keys.add(KEYS["auditor"], Scope.AUDIT), "ea")
    run(f"backup joined {AS_AUDITOR}")
    for name, quorum, by in (("raised", 3, "ab"), ("lowered", 1, "abc")):
        agree(methodcaller("send", Quorum(quorum)), by)
        run(f"backup {name} {AS_AUDITOR}")
    agree(methodcaller("send", Quorum(2)), "a")
    agree(lambda client: client.keys.add(KEYS["d2"], Scope.OPERATE), "de")
    for name in "abc":
        revoke(name, by="de")
    run(f"backup left {AS_AUDITOR}")


@pytest.fixture(autouse=True)
def site(prepared, tmp_path, monkeypatch):
    """A copy of the prepared files as the working directory. The lost node is in `cluster/old`."""
    _set_environment(monkeypatch)
    monkeypatch.chdir(shutil.copytree(prepared, tmp_path / "site"))
    NODE.rename("cluster/old")
    with capture_logs():  # or the node's log would mix with the commands' output
        yield


def decide(backup, name, more=""):
    return attempt(f"restore {backup} --decide --yes -k cluster/keys/{name}.key {more}")


def printed(line):
    return CliRunner().invoke(app, line.split()).output


def forged(backup, *names, time_ns=None, after=None, **fields):
    """Returns a decision for a backup's end, signed without any of the command's checks."""
    found, before = Backup(Path(backup)), restore.hash_of(after) if after else b""
    tree, last = found.contents.tree, found.contents.next_sequence - 1
    point = (origin_of(found.genesis), tree.size, tree.root(), last)
    text = replace(Restoration(*point, time_ns or time.time_ns(), before), **fields).encode()
    signed = (restore.sign(text, found.genesis, KEYS[x], [KEYS[x].public_key]) for x in names)
    return Note(text, tuple(note.signatures[0] for note in signed))


def attested(note, *names):
    """Adds the node's proof that these are all the operators."""
    identity = NodeIdentity.load(Path("cluster/old"), 1)
    owners = {KEYS[x].public_key: KEYS[x].public_key[:16] for x in names}
    listed = Signatories.of(owners, 2, Membership.from_genesis(identity.genesis))
    text = listed.encode(restore.hash_of(note))
    signature = listed.cosign(text, identity.genesis, 1, identity.cosigner_key, 1)
    return ProvedDecision(note.text, note.signatures, Note(text, (signature,)))


def restored_decisions():
    """Starts the restored node, and returns the decisions that a client has verified."""
    with running(), client_of("auditor") as client:
        return client.proofs.restorations()


def test_the_nightly_check_says_who_can_restore():
    checked = run("restore left")
    keys = sorted(sorted(KEYS[x].public_key.hex() for x in each) for each in (("d", "d2"), "e"))
    assert sorted(checked["operators"].values()) == keys
    assert checked["operator_quorum"] == 2
    assert "2 of 2 operators, with the key backups of 1 of the nodes 1" in printed("restore left")
    assert (checked["voters"], checked["voter_quorum"]) == ([1], 1)


@pytest.mark.parametrize(
    ("backup", "names", "needs_proof"),
    [
        ("joined", "ab", False),
        ("joined", "dab", False),
        ("joined", "ad", True),
        ("joined", "da", True),
        ("raised", "abc", False),
        ("raised", "abd", True),
        ("lowered", "a", True),
        ("lowered", "ab", False),
    ],
)
def test_a_proof_is_added_only_if_genesis_keys_do_not_suffice(backup, names, needs_proof):
    for name in names:
        decide(backup, name, "--keep cluster/keep")
    run(f"restore {backup} {NODE}")
    (note,) = restored_decisions()
    assert isinstance(note, ProvedDecision) == needs_proof


def test_a_decision_that_is_not_confirmed_signs_nothing():
    line = "restore joined --decide -k cluster/keys/{}.key"
    printed(line.format("a") + " --yes")
    before = Path("joined/RESTORED").read_text()
    for name in ("b", "d"):
        printed(line.format(name))
    assert Path("joined/RESTORED").read_text() == before


def test_no_founder_and_no_minority_restores():
    assert "was revoked" in decide("left", "a")
    assert "not an operator key" in decide("left", "auditor")
    decide("left", "d")
    assert "needs 1 more operator" in decide("left", "d2", str(NODE))
    assert not (NODE / "INCARNATION").exists()


def test_present_operators_restore_twice_and_earlier_restores_stay_valid():
    decide("left", "d2")
    decide("left", "e", str(NODE))
    with running():
        agree(lambda client: client.principals.register(KEYS["f"], PrincipalType.OPERATOR), "de")
        with client_of("d") as client:
            leaving = client.signer.principal
        for name in ("d", "d2"):
            agree(
                lambda x, name=name: x.keys.revoke(KEYS[name].public_key, principal=leaving), "ef"
            )
        run(f"backup left {AS_AUDITOR}")
    shutil.rmtree(NODE)
    assert "was revoked" in decide("left", "d")
    decide("left", "f")
    decide("left", "e", str(NODE))
    assert len(restored_decisions()) == 2
    for source in ("left", NODE, "left --restored left/RESTORED"):
        assert len(run(f"audit {source}")["restored_after"]) == 2


@pytest.mark.parametrize("has_proof", [False, True])
def test_a_decision_by_former_operators_fails_wherever_the_log_is_known(has_proof):
    note = attested(forged("left", *"ab"), *"ab") if has_proof else forged("left", *"ab")
    restore.check_all([note], Backup(Path("left")).genesis)
    Backup(Path("left")).write_restorations([note])
    assert "needs 2 more operators" in attempt(f"restore left {NODE}")
    assert "active operators: 2 more needed" in attempt("audit left")
    Path("cluster/old").rename(NODE)
    (NODE / "RESTORED").write_text(note.encode())
    with pytest.raises(WrongStoreError, match="active operators: 2 more needed"), running():
        pass


def test_a_false_proof_is_replaced_and_never_signed():
    Backup(Path("left")).write_restorations([attested(forged("left", *"de"), *"ade")])
    assert "differs from the ledger's state" in attempt("audit left")
    run(f"restore left {NODE}")
    (note,) = restored_decisions()
    assert to_base64(KEYS["a"].public_key) not in note.proof.text


def test_former_operators_cannot_excuse_a_rollback_to_their_time():
    Path("rollback").write_text(forged("joined", *"ab").encode())
    run("audit joined --restored rollback")
    assert "had left office by then" in attempt("audit left --restored rollback")


def test_a_new_decision_does_not_vouch_for_a_forged_one():
    backup = Backup(Path("left"))
    backup.write_restorations([attested(forged("joined", *"ef"), *"ef")])
    assert "cannot use RESTORED" in attempt("restore left")
    assert "cannot use RESTORED" in decide("left", "d")
    backup.write_restorations([forged("left", *"ab", time_ns=time.time_ns() - 2 * VALID_NS)])
    decide("left", "d")
    assert len(backup.restorations) == 1


def save_checkpoint():
    """Saves a checkpoint from after the founders' removal as `log.note`."""
    Path("log.note").write_text(Backup(Path("left")).contents.checkpoint)


@pytest.mark.parametrize("first_point", ["left", "joined", None])
def test_a_backdated_decision_does_not_vouch_for_a_forged_one(first_point):
    save_checkpoint()
    notes = [forged(first_point or "joined", *"ab")]
    notes += [forged("joined", *"ab", time_ns=1, after=notes[0])] if first_point else []
    Backup(Path("left")).write_restorations(notes)
    assert "is not valid" in attempt("audit left --restored left/RESTORED --signed log.note")
    assert "cannot use RESTORED" in attempt("restore left --signed log.note")


def test_a_decision_beyond_the_backup_does_not_vouch_for_a_forged_one():
    first = forged("left", *"ab", time_ns=1)
    Backup(Path("left")).write_restorations([first, forged("left", *"ab", after=first, size=999)])
    assert "cannot use RESTORED" in attempt("restore left")


def test_a_rollback_that_excuses_nothing_is_reported_but_does_not_prevent_a_restore():
    Backup(Path("left")).write_restorations([forged("joined", *"ab")])
    assert "RESTORED is forged, or has a wrong time" in printed("restore left")


@pytest.mark.parametrize(
    "fields",
    [
        {"last_sequence": 1},
        {"last_sequence": 10**6},
        {"time_ns": 2**63},
        {"before": bytes(32)},
        {"time_ns": time.time_ns() - VALID_NS // 2},
    ],
    ids=["earlier record", "later record", "future", "other predecessor", "past"],
)
def test_an_operator_does_not_sign_false_values_that_another_has_chosen(fields):
    backup, note = Backup(Path("left")), forged("left", "d", **fields)
    backup.write_restorations([note])
    assert "needs 1 more operator" in decide("left", "e", str(NODE))
    assert [x.text == note.text for x in backup.restorations] == [False]


def test_an_audit_compares_the_last_sequence_number():
    Path("false").write_text(forged("joined", *"ab", last_sequence=1).encode())
    assert "names record 1, but its log ends" in attempt("audit joined --restored false")


def by_an_invented_voter():
    note, genesis = forged("joined", "f", size=999), Backup(Path("joined")).genesis
    key = KEYS["f"].public_key
    listed = Signatories({key: key[:16]}, 1, {1: key}, 0)
    text = listed.encode(restore.hash_of(note))
    proof = Note(text, (listed.cosign(text, genesis, 1, KEYS["f"], 1),))
    return ProvedDecision(note.text, note.signatures, proof)


def refusal_to_take(note, backup, line="backup {} --from cluster/old"):
    """Puts a decision into the node's directory, and returns why the backup stays unchanged."""
    Path("cluster/old/RESTORED").write_text(note.encode())
    files = contents_of(Path(backup))
    refusal = attempt(line.format(backup))
    assert contents_of(Path(backup)) == files
    return refusal


def test_one_node_cannot_put_a_restore_into_the_backup():
    assert "not from the voters" in refusal_to_take(by_an_invented_voter(), "joined")
    assert "had left office" in refusal_to_take(forged("joined", *"ab"), "left")
    assert "2 more needed" in refusal_to_take(forged("left", *"ab"), "left")
    assert "had left office" in refusal_to_take(forged("left", *"ab", size=999), "left")
    log = next(Path("left/log").iterdir())
    log.write_bytes(log.read_bytes()[:100])
    assert "too damaged" in refusal_to_take(forged("joined", *"ab"), "left")


def test_an_invented_voter_convinces_neither_a_final_backup_nor_an_outsider():
    shutil.rmtree("cluster/old")
    shutil.copytree("joined", "spare")
    decide("spare", "a")
    decide("spare", "b", str(NODE))
    with running():  # a node directory that is not a copy
        for line in ("principal new alice", "unit new USD --issuer alice"):
            run(f"{line} -p cluster -k d")
        run("account open alice --unit USD -p cluster")
        sequence = run("issue alice.usd 1 USD -p cluster")["receipt"]["sequence"]
        run(f"receipt alice.usd {sequence} --out paid.tlog-proof -p cluster")
    NODE.rename("cluster/old")
    note = by_an_invented_voter()
    line = "restore {} --decide --yes -k cluster/keys/d.key --ended cluster/old"
    assert "not from the voters" in refusal_to_take(note, "joined", line)
    assert not Path("cluster/old/REPLACED").exists()
    line = "verify paid.tlog-proof --genesis left/genesis.bin --restored cluster/old/RESTORED"
    assert "not a valid restore decision" in attempt(line)


def test_only_an_operator_in_office_can_sign_for_a_log_that_nodes_have_not_signed():
    backup = Backup(Path("left"))
    Path("left/backup.json").write_bytes(replace(backup.contents, checkpoint="").encode())
    old_ns = time.time_ns() - 2 * VALID_NS
    backup.write_restorations([attested(forged("left", *"ab", time_ns=old_ns), *"ab")])
    assert "neither nodes nor operators have signed" in attempt("restore left")
    backup.write_restorations([forged("left", "d")])
    run("restore left")


def test_an_audit_still_reports_the_unrevoked_genesis_keys():
    backup = Backup(Path("raised"))
    found = audit_backup(backup, backup.genesis, signed={})
    assert (found.operators, found.operator_quorum) == ({*backup.genesis.operators}, 3)


def released(line, release="0.6.0"):
    """Runs a command of an earlier release, and returns its exit code and output."""
    variables = os.environ | {"PYTHONPATH": python_sources(RELEASES[release])}
    command = [TODAY.binaries / "tallystick", *line.split()]
    done = subprocess.run(
        command, env=variables, capture_output=True, text=True, check=False, timeout=120
    )
    return done.returncode, done.stdout + done.stderr


def test_a_backup_of_release_0_6_is_restored():
    assert released("backup released --from cluster/old")[0] == 0
    decide("released", "d")
    decide("released", "e", str(NODE))
    with running():
        run("principal new alice -p cluster -k d")


def test_a_restore_that_release_0_7_began_is_finished():
    assert released("restore left --decide --yes -k cluster/keys/d.key", "0.7.0")[0] == 0
    (begun,) = Backup(Path("left")).restorations
    decide("left", "e", str(NODE))
    assert [each.text for each in restored_decisions()] == [begun.text]


@pytest.mark.parametrize(("first", "second"), [("lowered", "joined"), ("joined", "lowered")])
def test_a_ledger_stays_restorable_after_an_approved_plan_was_replaced(first, second):
    for name in "ab":
        decide(first, name)
    shutil.copy(f"{first}/RESTORED", second)
    assert "The plan in RESTORED continues" in decide(second, "a")
    decide(second, "a", "--replace")
    assert bool(decide(second, "b", str(NODE))["missing"]) == (second == "joined")
    save_checkpoint()  # from after both ends
    with running():
        assert "restored this ledger" in released("checkpoint log.note -p cluster", LAST)[1]
        run("principal new alice -p cluster -k d")
        run(f"backup {second} {AS_AUDITOR}")
    run(f"audit {second}")
    assert run(f"restore {second}")["missing"] == []


def test_a_plan_with_an_invalid_signature_blocks_nothing():
    note = Note(forged("joined", "a").text, forged("left", "a").signatures)
    Backup(Path("joined")).write_restorations([note])
    decide("joined", "a")
    assert decide("joined", "b")["plan"]["stage"] == "creating"
