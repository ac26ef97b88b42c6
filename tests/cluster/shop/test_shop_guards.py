"""A rolled-back shop, a repeated restore, and starts that no restore would help."""

import re
import signal
import socket
import sqlite3
import time
from contextlib import closing
from dataclasses import replace

import pytest
from tests.apps.console.conftest import eventually
from tests.cluster.saved_shop import contents_of, copy

from tallystick_admin import pki
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.restore.outlook import FORK_WARNING
from tallystick_cluster.interrupts import signal_handler
from tallystick_cluster.shop import backup, limits, restore, run
from tallystick_cluster.shop.backup_process import BackupWriter
from tallystick_cluster.shop.fencing import Fence
from tallystick_cluster.shop.rollback import ShopOutdatedError
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import STATE
from tallystick_ledger.proofs.signed_notes import Note

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.mark.usefixtures("_without_ledger")
@pytest.mark.parametrize("has_heartbeat", [True, False])
def test_a_snapshot_writes_nothing_to_its_newer_backup(world, has_heartbeat):
    copy(world.root / "older", world.host.home)
    with closing(BackupWriter(world.shop)) as writer:
        writer.run_round()  # as in a snapshot with memory, the writer has seen the older backup
        for _ in range(30):  # so that it has more changes than the backup
            with closing(Database(world.shop.gateway)) as database:
                audit_log.notify(database, "alert.test", "", "")
        copy(world.root / "saved/backup/shop", world.location / "shop")
        if has_heartbeat:
            with pytest.raises(ShopOutdatedError):
                Fence(world.shop).write_heartbeat(is_running=True)
        else:
            world.damage(world.location / "shop/heartbeat", "deleted")
        before = contents_of(world.location)
        writer.run_round()
    assert "older than its backup" in world.shop.progress.why_outdated
    assert contents_of(world.location) == before


def test_a_log_that_has_overtaken_a_late_backup_stops_the_shop_until_a_restore(world, monkeypatch):
    def go_on(_settings):
        with world.shop.auditor() as client:
            while client.status().next_sequence <= last_sequence + 1:
                world.host.succeed("issue float.USD '1 USD'")
        before, signals = contents_of(disk.rename(world.location)), []
        assert "continued differently" in world.back_up().why_outdated
        assert contents_of(world.location) == before
        with (
            signal_handler(lambda number, _: signals.append(number), signal.SIGTERM),
            closing(run._Monitor(world.shop)) as monitor,
        ):
            monitor.start()
            eventually(lambda: signals)
        assert world.files.read_heartbeat().progress.last_sequence == last_sequence

    monkeypatch.setattr(backup.BackupProcess, "ensure_running", lambda _: None)
    last_sequence = world.shop.progress.last_sequence
    world.damage("node-1", "older")
    world.damage("backup-progress.json", "deleted")
    disk = world.location.rename(world.host.home / "unmounted")
    assert world.start("shop", go_on)[0] == 0
    world.damage("backup-progress.json", "deleted")
    assert "continued differently" in world.follow_advice()


@pytest.mark.usefixtures("_without_ledger")
def test_a_snapshot_with_older_settings_stays_stopped(world):
    (world.shop.gateway / "tokenizer.json").write_text("new")
    world.back_up()
    copy(world.root / "saved/shop", world.host.shop)
    assert "copy of the settings" in world.back_up().why_outdated
    assert "copy of the settings" in world.start("shop", None)[1]


def test_a_log_that_cannot_be_compared_is_not_copied(world, monkeypatch):
    monkeypatch.setattr(limits, "SLOW_START_S", 0.1)
    monkeypatch.setattr(BackupWriter, "_copy_ledger", lambda _: pytest.fail("it was copied"))
    world.damage("backup-progress.json", "deleted")
    assert world.back_up().error


def test_a_restore_from_a_stale_copy_does_not_rewind_the_newer_backup(world):
    copy(world.root / "older/backup", world.host.home / "stale")
    world.lose_all_but_the_keys()
    restore.restore(world.shop, str(world.host.home / "stale"), print)
    last_sequence = Backup(world.location).contents.next_sequence - 1
    restore.restore(world.shop, str(world.location), print)
    (decision,) = run.nodes.restore_decisions(world.host.shop / "node-1")
    assert decision.last_sequence == last_sequence


def test_a_restore_names_a_plan_that_was_signed_for_another_end(world):
    copy(world.root / "older/backup", stale := world.host.home / "stale")
    plans = []
    for location in (stale, world.location):
        world.host.succeed(f"restore {location} --decide --yes -k keys/operator.key")
        plans.append((location / "RESTORED").read_bytes())
    for location in (stale, world.location):
        (location / "RESTORED").write_bytes(plans.pop())
    short, long = (Backup(x).contents.next_sequence - 1 for x in (stale, world.location))
    world.lose_all_but_the_keys()
    assert f"once had {long - short} more records" in world.start("shop --restore stale", None)[1]
    said = world.start("shop --restore backup", None)[1]
    assert f"plan for record {short} was signed before. {FORK_WARNING}" in said
    for location, text in ((stale, "more records"), (world.location, FORK_WARNING)):
        job = restore._Restore(world.shop, str(location))
        job._manifest = replace(job._manifest, restore_count=None)  # as up to release 0.5.0
        assert text in job.describe()
    job._decisions = [Note(job._decisions[-1].text, ())]
    assert FORK_WARNING not in job.describe()
    code, said = world.start("shop --restore backup --yes", lambda _: None)
    assert (code, "this restore replaces the earlier plan" in said) == (0, True), said
    (decision,) = run.nodes.restore_decisions(world.host.shop / "node-1")
    assert decision.last_sequence == long


@pytest.mark.usefixtures("_without_nodes", "_without_ledger")
def test_a_repeated_restore_keeps_corrections_and_its_notice(world):
    path = world.shop.gateway / "gateway.toml"
    path.write_text(f"{path.read_text()}\n[routes.new]\nimage_token = 1\n")
    world.back_up()
    world.lose_all_but_the_keys()
    assert world.start("shop --restore backup --yes --url nonsense", None)[0]
    assert not path.exists()
    line = "shop --restore backup --yes --listen 127.0.0.1:1"
    assert world.start(line, None)[0] == 0
    copy(world.root / "saved/shop/node-1", world.host.shop / "node-1")  # as the restore would
    path.write_text(corrected := path.read_text().replace("image_token", "image_tokens"))
    for _ in ("before it has sold", "afterwards"):
        assert (world.start(line, None)[0], path.read_text()) == (0, corrected)
        assert "Later calls are unknown" in str(backup.restore_notice(world.shop.state))
        world.shop.save_state(is_just_restored=False)
        world.back_up()
    world.start(line, None)
    path.write_text(corrected := f"{corrected}# edited\n")
    world.damage("gateway/meter.key", "truncated")
    world.follow_advice()
    assert path.read_text() == corrected


@pytest.mark.parametrize(
    "step", ["_restore_database", "_empty_node", "_set_aside", "_restore_nodes"]
)
@pytest.mark.parametrize("lost", ["node-1/db", "gateway/gateway.db"])
def test_further_pairs_of_a_loss_and_an_interrupted_restore(world, lost, step):
    real = getattr(restore._Restore, step)

    def interrupt(*arguments):
        real(*arguments)
        raise KeyboardInterrupt

    world.damage(lost, "deleted")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(restore._Restore, step, interrupt)
        code, said = world.start("shop --restore backup --yes", lambda _: None)
    assert not code or "was interrupted" in said
    world.follow_advice()
    has_survived = "has survived" in str(backup.restore_notice(world.shop.state))
    assert has_survived == (lost != "node-1/db")


@pytest.mark.usefixtures("_without_nodes")
def test_a_later_release_is_named_before_a_restore_changes_anything(world):
    path, newest = world.shop.gateway / "gateway.db", world.files.newest_copy()
    with closing(sqlite3.connect(path)) as database, database:
        database.execute(f"UPDATE {STATE.name} SET schema_version = 999")
    files = newest.decrypt(world.shop.operator_key("")) | {"gateway/gateway.db": path.read_bytes()}
    world.files.write_copy(newest.header, files)
    for line in ("shop", "shop --restore backup --yes"):
        _, said = world.start(line, None)
        assert ("Upgrade Tallystick" in said, "--restore" in said) == (True, False), said
    assert not world.shop.restore_marker.exists()


def test_a_taken_port_is_no_reason_to_restore(world):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        path, address = world.shop.gateway / "gateway.toml", f"127.0.0.1:{taken.getsockname()[1]}"
        path.write_text(path.read_text().replace("127.0.0.1:0", address))
        _, said = world.host.attempt("shop", world.host.home)
    assert (address in said, "--restore" in said) == (True, False), said


@pytest.mark.parametrize("age_days", [-9, 826, 3651])
def test_an_invalid_certificate_is_announced_and_has_a_cure(world, age_days):
    identity, authority = world.host.shop / "node-1/identity", world.host.shop / "keys/authority"
    ca, then_ns = pki.read_ca(authority), time.time_ns() - age_days * 86_400 * 10**9
    if age_days > 3650:
        name = pki._load_certificate(ca.certificate_pem).subject
        ca = pki._build_ca(pki._load_key(ca.key_pem), name, then_ns)
        for folder in (identity, authority, world.host.shop):
            (folder / "ca.pem").write_bytes(ca.certificate_pem)
    path = identity / "node.pem"
    path.write_bytes(pki.renew_node_certificate(ca, path.read_bytes(), now_ns=then_ns))
    monitor = run._Monitor(world.shop)
    monitor._has_webhook = True
    monitor.check()
    assert "tallystick node renew" in world.host.succeed("gateway audit-log --json")
    _, said = world.start("shop", None)
    assert "--restore" not in said
    world.host.succeed(re.search("`tallystick ([^`]*)`", said)[1])
    assert not run.node_problems.invalid_certificates(world.shop)
    if age_days > 3650:
        assert world.start("shop", world.sell)[0] == 0


@pytest.mark.usefixtures("_without_ledger")
def test_a_copy_whose_progress_was_not_saved_is_still_the_shops_own(world):
    before = world.shop.progress
    world.host.succeed("gateway rotate bob")
    world.back_up()
    world.shop.save_progress(before)
    assert [world.back_up().error for _ in range(2)] == ["", ""]
