"""Whole archives are lost, restores are rehearsed or interrupted, and old files come back."""

import shutil
from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest
from tests.node.salvage.small_ledger import (
    ARCHIVE,
    AS_AUDITOR,
    CHECK,
    NODE,
    RESTORE,
    attempt,
    client_of,
    contents_of,
    publish,
    remove,
    run,
    running,
    until,
)

from tallystick import ArchiveUnavailable, CorrectionTooLate
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.restore import node_directory as restore
from tallystick_ledger.governance.members_file import MembersFile
from tallystick_node.epochs.evidence import Evidence
from tallystick_node.epochs.notes import SignedEpoch
from tallystick_node.object_store.storage import DirectoryStorage
from tallystick_node.storage import Store

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
def test_a_new_archive_starts_at_the_base_of_a_node(site, is_running):
    def with_consent(line):
        assert f"the history of records 1 to {site.payments[3]}. " in attempt(line)
        assert "warnings" not in run(f"{line} --accept-loss")

    unanimous = SignedEpoch.decode((ARCHIVE / "signed.json").read_bytes()).unanimous
    shutil.rmtree(ARCHIVE)
    if is_running:
        with running(), client_of("auditor") as client:
            assert "--copy NODE/db" in attempt(f"backup archive {AS_AUDITOR}")
            with_consent(f"backup archive {AS_AUDITOR} --copy {NODE}/db")
            sent, _ = client.proofs.epoch_signature(8, endpoint=client.endpoints[0])
            assert SignedEpoch.decode(sent).unanimous == unanimous
    else:
        assert f"--from {NODE}" in attempt(f"restore {NODE}")
        next(NODE.glob("members-*")).write_text("{")
        with_consent(f"backup archive --from {NODE}")
    assert run(CHECK)["lost_history"] == [[1, site.payments[3]]]
    assert "was declared lost" in attempt("audit archive")
    run("audit archive --from-epoch")
    shutil.rmtree(NODE)
    run(RESTORE)
    with running(), client_of("owner") as client:
        site.require_balance()
        with pytest.raises(ArchiveUnavailable, match="was lost") as raised:
            client.history.page(site.payee, oldest_first=True, deadline_s=60)
        assert raised.value.message == "Older records were lost."
        # A second copy turns up after all.
        assert "lost_history" not in run(f"backup archive {AS_AUDITOR} --copy {site.older}/archive")
        assert client.history.page(site.payee, oldest_first=True).records


def test_a_copy_of_the_epochs_is_restored(site):
    remove("*.json", "genesis.bin", "RESTORED*", "open/*", "epochs/000000000[1-7]-*.note")
    shutil.rmtree(NODE)
    restored = run(RESTORE)
    assert (restored["last_sequence"], restored["trusted_epoch"]) == (site.payments[8], 6)
    assert len(Backup(ARCHIVE).restorations) == 2
    run(CHECK)
    with running() as node:
        site.require_balance(site.payments[8])
        site.pay()
        publish(node)
    run(CHECK)


def test_epochs_without_a_note_are_replayed_from_the_genesis(site):
    remove("*.json", "genesis.bin", "epochs/*.note", "epochs/*.members")
    shutil.rmtree(NODE)
    assert "with --genesis" in attempt(RESTORE)
    restored = run(f"{RESTORE} --genesis cluster/genesis.bin")
    assert (restored["last_sequence"], restored["trusted_epoch"]) == (max(site.changes), 0)
    remove("epochs/*01-*.epoch", "log/*")
    assert "no signed snapshot can be used" in attempt(CHECK)


def test_a_survivor_replaces_damaged_log_and_adds_its_own(site):
    with running():
        last = site.pay()
    remove("open/*", "epochs/*0[67]-*")
    survivor = NODE.rename("cluster/survivor")
    assert "backup archive --repair --from NODE" in attempt(RESTORE)
    run(f"backup archive --repair --from {survivor}")
    assert run(RESTORE)["last_sequence"] == last


def test_a_refund_of_lost_history_is_refused_and_payments_go_on(site):
    remove("epochs/*04-*.epoch")
    shutil.rmtree(NODE)
    run(f"{RESTORE} --accept-loss")
    with running(), client_of("owner") as client:
        with pytest.raises(CorrectionTooLate):
            client.payments.refund(site.payments[4], 1, deadline_s=60)
        client.payments.refund(site.payments[5], 1)


def test_the_known_loss_of_a_correctable_payment_needs_consent_with_two_days_too(site, monkeypatch):
    monkeypatch.setenv("TALLYSTICK_ARCHIVE__KEEP_DAYS", "2")
    with running() as node:  # the next note reports the agreement
        site.pay()
        publish(node)
    assert SignedEpoch.decode((ARCHIVE / "signed.json").read_bytes()).allows_short_logs
    remove("epochs/*04-*.epoch")
    shutil.rmtree(NODE)
    assert "is damaged" in attempt(CHECK)
    assert "add --accept-loss" in attempt(RESTORE)
    run(f"{RESTORE} --accept-loss")
    assert (NODE / "db/SYNCED").read_bytes()[:4] == b"TSM4"
    with running() as node, client_of("owner") as client:
        assert node.store.first_local_sequence > site.payments[5]
        with pytest.raises(CorrectionTooLate):
            client.payments.refund(site.payments[4], 1, deadline_s=60)
        client.payments.refund(site.payments[5], 1)


@pytest.mark.usefixtures("site")
def test_a_restore_copies_97_days_until_the_nodes_have_agreed(monkeypatch):
    monkeypatch.setenv("TALLYSTICK_ARCHIVE__KEEP_DAYS", "2")
    shutil.rmtree(NODE)
    run(RESTORE)
    assert [*NODE.glob("db/epochs/*04-*.epoch")]
    assert (NODE / "db/SYNCED").read_bytes()[:4] != b"TSM4"


def test_a_first_statement_works_with_two_days_and_no_archive(site, monkeypatch):
    monkeypatch.setenv("TALLYSTICK_ARCHIVE__KEEP_DAYS", "2")
    with running() as node:
        until(lambda: node.store.base.first_local == 6, "deletion")
        site.pay()
        shutil.rmtree(ARCHIVE)
        today = datetime.now(UTC).date()
        period = f"--from {today} --to {today + timedelta(2)}"
        run(f"statement -a {site.payer.hex()} {period} -k owner -p cluster")


def test_log_that_cites_a_deleted_epoch_survives_the_loss_of_the_archive(site, monkeypatch):
    monkeypatch.setenv("TALLYSTICK_ARCHIVE__KEEP_DAYS", "2")
    with running() as node, client_of("owner") as client:
        until(lambda: node.store.base.first_local == 6, "deletion")
        client.payments.refund(site.payments[4], 3)
        last = site.pay()
    shutil.rmtree(ARCHIVE)
    run(f"backup archive --from {NODE} --accept-loss")
    shutil.rmtree(NODE)
    assert run(RESTORE)["last_sequence"] == last
    with running() as node, client_of("owner") as client:
        assert client.accounts.balance(site.payee) == sum(site.changes.values()) - 3 + 10
        site.pay()
        publish(node)


def test_the_request_for_consent_names_all_that_is_then_lost(site):
    remove("epochs/*03-*.epoch")
    next(ARCHIVE.glob("epochs/*04-*.epoch")).write_bytes(b"corrupt")
    shutil.rmtree(NODE)
    loss = f"the history of records {site.payments[3]} to {site.payments[4]}"
    assert loss in attempt(RESTORE)
    assert run(f"{RESTORE} --accept-loss")["losses"] == [loss]


@pytest.mark.usefixtures("site")
def test_an_earlier_members_file_does_not_stand_in_for_a_missing_one():
    remove("epochs/*.members")
    backup = Backup(ARCHIVE)
    backup.keep(Evidence.of_members(MembersFile(backup.genesis), 1))
    assert ".members is missing" in attempt(CHECK)


def test_discarded_log_does_not_come_back(site):
    remove("open/*", "epochs/*06-*.epoch")
    shutil.rmtree(NODE)
    kept = run(f"{RESTORE} --accept-loss")["last_sequence"]
    with running() as node:
        last = site.pay()
        publish(node)
    root = run(CHECK)["tree_root"]
    shutil.copytree(
        site.folder / ARCHIVE, ARCHIVE, ignore=shutil.ignore_patterns("open"), dirs_exist_ok=True
    )
    assert "from before the last restore" in attempt(CHECK)
    shutil.rmtree(NODE)
    restored = run(RESTORE)
    assert (kept, restored["last_sequence"], restored["tree_root"]) == (
        site.payments[5],
        last,
        root,
    )


@pytest.mark.usefixtures("site")
def test_a_rehearsal_writes_nothing():
    remove("backup.json", "epochs/*06-*.snapshot")
    before = contents_of(ARCHIVE)
    shutil.rmtree(NODE)
    assert run(f"{RESTORE} --rehearse")["trusted_epoch"] == 6
    assert contents_of(ARCHIVE) == before


def test_a_decision_that_the_ledger_has_outlived_is_ignored(site):
    shutil.copytree(ARCHIVE, "second")
    run("restore second --decide --yes -k cluster/keys/operator.key")
    with running() as node:
        site.pay()
        publish(node)
    shutil.copytree(
        ARCHIVE, "second", ignore=shutil.ignore_patterns("RESTORED"), dirs_exist_ok=True
    )
    assert run("restore second") == run("restore archive")
    assert run("audit second --from-epoch") == run("audit archive --from-epoch")


@pytest.mark.usefixtures("site")
def test_a_restore_reads_the_kept_log_once(monkeypatch):
    def counting(storage, name, *place):
        content = read(storage, name, *place)
        sizes[storage.path / name] += len(content)
        return content

    read, sizes, (kept,) = DirectoryStorage.read_range, Counter(), ARCHIVE.glob("ep*/*04-*.epoch")
    monkeypatch.setattr(DirectoryStorage, "read_range", counting)
    shutil.rmtree(NODE)
    run("restore archive --decide --yes -k cluster/keys/operator.key")
    assert not sizes[kept]
    run(f"restore archive {NODE}")
    assert 1 <= sizes[kept] / kept.stat().st_size < 2


@pytest.mark.parametrize("line", [RESTORE, f"{RESTORE} --full"], ids=["snapshot", "full"])
def test_a_restore_resumes(site, line, monkeypatch):
    def write_once(store, group):
        write(store, group)
        if entries := group[0][0]:
            assert entries[0].index not in written
            written.append(entries[0].index)
            if len(written) == 2:
                raise OSError("power cut")

    write, written = Store.write, []
    shutil.rmtree(NODE)
    with monkeypatch.context() as patch:
        patch.setattr(restore, "_GROUP_BYTES", 1)
        patch.setattr(Store, "write", write_once)
        after_the_node = Mock(side_effect=[OSError("second power cut"), None])
        patch.setattr("tallystick_admin.backup.restore.nodes.find_local_cluster", after_the_node)
        assert "power cut" in attempt(line)
        assert "second power cut" in attempt(line)
        run(line)
    with running():
        site.require_balance()


@pytest.mark.usefixtures("site")
def test_a_node_whose_archive_is_elsewhere_is_refused(monkeypatch):
    shutil.rmtree(NODE)
    monkeypatch.setenv("TALLYSTICK_ARCHIVE__URL", "not-mounted")
    assert "node.toml to archive, or pass --full" in attempt(RESTORE)
    run(f"{RESTORE} --full")


def test_a_plain_backup_is_restored_without_its_manifest(site):
    with running():
        run(f"backup plain {AS_AUDITOR}")
    Path("plain/backup.json").unlink()
    shutil.rmtree(NODE)
    assert run(RESTORE.replace("archive", "plain"))["cosigners"] == []
    with running():
        site.require_balance()
        assert run(f"backup plain {AS_AUDITOR}")["cosigners"] == [1]
