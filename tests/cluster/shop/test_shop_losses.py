"""The loss matrix of a shop's files, and the guards of its backup.

Each case damages a stopped shop, starts it, and follows the advice that it prints. The shop must
then sell with everything that it had, unless the output says what is lost.
"""

import errno
import random
import re
import shlex
import shutil
import signal
import time
from contextlib import closing
from dataclasses import replace
from itertools import product
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from nacl.exceptions import CryptoError
from tests.apps.console.conftest import eventually
from tests.apps.gateway.monitoring.cures import cured, words_of
from tests.cluster.saved_shop import contents_of, copy
from tests.cluster.shop_guide import DOCS
from tests.node.backups.fake_s3 import serve_copy

from tallystick import SigningKey
from tallystick_cli.support.formatting import moment
from tallystick_cluster.commands import shop as command
from tallystick_cluster.interrupts import signal_handler
from tallystick_cluster.manage import kill_node, process_of
from tallystick_cluster.shop import backup, fencing, limits, restore, run
from tallystick_cluster.shop.backup_files import BackupFiles
from tallystick_cluster.shop.backup_process import BackupWriter
from tallystick_cluster.shop.directory import Progress, Shop
from tallystick_cluster.shop.fencing import Fence
from tallystick_gateway import Settings
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store import customers
from tallystick_gateway.store.database import Database
from tallystick_ledger.genesis import Genesis
from tallystick_node.object_store.storage import DirectoryStorage

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

DAMAGES = ("deleted", "truncated", "corrupted")
# A start checks these files before it runs a node.
CHECKED = (
    *("shop.json", "cluster.json", "tallystick.toml", "tallystick-book.json"),
    *("ca.pem", "genesis.bin", "auditor.key"),
    *(f"gateway/{name}" for name in ("gateway.toml", "secret", "gateway.db")),
    *(f"gateway/{name}.key" for name in ("meter", "price", "register", "float")),
)
OF_THE_NODE = ("node-1/node.toml", "node-1/identity", "node-1/INCARNATION", "node-1/db")
OF_A_RUN = ("gateway/journal", "gateway/lock")
DERIVED = ("backup-progress.json", "last-heartbeat", "members-*.json", "client")
IN_THE_BACKUP = {
    "An older shop/copy-*": "shop/copy-1",
    "The newest shop/copy-*": "shop/copy-2",
    "shop/heartbeat": "shop/heartbeat",
    "open/*": "open",
    "All of shop/": "shop",
}


def single_cases(names):
    """Returns each damage of each file. `-k sample` selects one damage for each file."""
    cases = []
    for (number, name), how in product(enumerate(names), DAMAGES):
        size = "sample" if how == DAMAGES[number % len(DAMAGES)] else "full"
        cases.append(pytest.param(name, how, id=f"{size}-{name}-{how}"))
    return cases


def documented_rows():
    """Returns the other columns of the manual's two tables, by each entry of the first column."""
    page = (DOCS / "reference/recovery.md").read_text().replace("`", "")
    section = page.partition("## Files of a shop")[2].partition("\n## ")[0]
    rows = [line.split(" | ") for line in re.findall(r"(?m)^\| (?!File)(.*) \|$", section)]
    return {name: columns for names, *columns in rows for name in names.split(", ")}


def row_name(file):
    return re.sub(r"/\w+\.key", "/*.key", file)


def recover_as_documented(world, *damages):
    """Changes the shop after its backup, damages it, and compares its recovery with the manual."""
    settings = world.shop.gateway / "gateway.toml"
    settings.write_text(f"{settings.read_text()}# edited\n")
    with closing(Database(world.shop.gateway)) as database:
        (account,) = customers.accounts_named(database, "bob")
        customers.update(database, customers.get(database, account.hex()), "changed", contact="new")
    for name, how in damages:
        world.damage(name, how)
    advised = set(re.findall(r"--restore|--release", world.follow_advice()))
    with closing(Database(world.shop.gateway)) as database:
        is_lost = {
            "edits of settings": "# edited" not in settings.read_text(),
            "changes to customers": not customers.get(database, account.hex()).contact,
            "calls": world.balances.get("ann") == 10,
        }
    cures, losses = zip(*(documented_rows()[row_name(name)] for name, _ in damages), strict=True)
    assert {"--restore"} & set(cures) <= advised <= {cure.partition(",")[0] for cure in cures}
    assert not [what for what in is_lost if is_lost[what] and what not in " ".join(losses)]


def test_the_manual_has_the_files_of_the_matrix():
    files = *CHECKED, *OF_THE_NODE, *OF_A_RUN, *DERIVED, *IN_THE_BACKUP
    assert documented_rows().keys() == set(map(row_name, files))


@pytest.mark.usefixtures("_without_nodes")
@pytest.mark.parametrize(
    ("name", "how"), [*single_cases(CHECKED + OF_A_RUN), ("gateway/gateway.db", "older")]
)
def test_a_damaged_file_is_noticed_and_comes_back(world, name, how):
    recover_as_documented(world, (name, how))
    if name not in {"shop.json", "gateway/gateway.db", *OF_A_RUN}:
        saved = world.root / "saved/shop" / name
        assert (world.host.shop / name).read_bytes() == saved.read_bytes()
        assert any(world.host.shop.glob(f"replaced-*/{name}")) == (how != "deleted")


@pytest.mark.usefixtures("_without_nodes")
@pytest.mark.parametrize("name", ["encryption_key", "authentication_key"])
def test_one_flipped_bit_in_a_key_of_the_backup_is_noticed(world, name):
    key = getattr(world.shop.state, name)
    world.shop.save_state(**{name: f"{int(key, 16) ^ 1:064x}"})
    assert "moved aside for the backup's: shop.json." in world.follow_advice()
    assert getattr(world.shop.state, name) == key


def test_a_copy_in_a_bucket_without_conditional_writes_must_be_downloaded(world, monkeypatch):
    world.lose_all_but_the_keys()
    before = contents_of(world.shop.offline_folder)
    serve_copy(world.location, "ignores", monkeypatch)
    code, said = world.start("shop --restore s3://copy --yes", world.sell)
    assert code
    assert "Download the backup to a directory" in " ".join(said.split())
    assert {x: y for x, y in contents_of(world.host.shop).items() if y} == before
    line = f"shop --restore {world.location} --yes"
    assert world.start(line, world.sell)[0] == 0


def test_a_shop_with_intact_nodes_needs_no_conditional_writes(world, monkeypatch):
    world.damage("gateway/gateway.db", "deleted")
    serve_copy(world.location, "ignores", monkeypatch)
    # Another process would not get the fake bucket.
    monkeypatch.setattr(backup.BackupProcess, "ensure_running", lambda _: None)
    balances = []
    code, said = world.start(
        "shop --restore s3://copy --yes", lambda _: balances.append(world.available("bob"))
    )
    assert (code, balances) == (0, [7]), said


def test_a_log_stays_in_place_if_the_bucket_cannot_take_the_decision(world, monkeypatch):
    world.damage("node-1/db", "older")
    serve_copy(world.location, "ignores", monkeypatch)
    with monkeypatch.context() as patch:
        patch.setattr(command, "run", Mock())
        code, said = world.start("shop --restore s3://copy --yes", world.sell)
    assert code
    assert "Download the backup to a directory" in " ".join(said.split())
    assert (world.host.shop / "node-1/db").exists()
    assert world.start(f"shop --restore {world.location} --yes", world.sell)[0] == 0


def test_an_older_log_does_not_sell(world):
    world.damage("node-1/db", "older")
    assert "older than its backup" in world.start("shop", world.sell)[1]


def test_further_pairs_with_an_older_log(world):
    recover_as_documented(world, ("node-1/db", "older"), ("gateway/journal", "corrupted"))
    assert [*world.host.shop.glob("replaced-*/node-1/db")]


@pytest.mark.parametrize("has_log", [True, False], ids=["sample", "full"])
def test_a_database_and_a_log_that_are_newer_than_the_backup_are_kept(world, has_log, request):
    copy(world.root / "older/backup", world.location)
    if not has_log:
        world.damage(world.location / "open", "deleted")
        request.getfixturevalue("_without_ledger")
    world.damage("gateway/meter.key", "deleted")
    world.damage("node-1/identity", "deleted")
    world.follow_advice()
    assert not (world.location / "RESTORED").exists()
    assert "ledger has survived" in str(backup.restore_notice(world.shop.state))


def test_a_lost_backup_starts_anew_and_a_stopped_node_is_restarted(world):
    def back_up_and_kill(_settings):
        assert not world.back_up().error
        kill_node(world.shop.layout, 1)
        restarter = run.nodes.NodeRestarter(world.shop)
        assert (restarter.check(), process_of(world.shop.layout, 1)) == ([], None)
        assert restarter.check()
        assert process_of(world.shop.layout, 1)

    for name in (world.location / "genesis.bin", "keys", "tallystick-book.json"):
        world.damage(name, "deleted")
    assert "is not empty" in world.start("shop --backup backup/shop", None)[1]
    world.shop.save_progress(Progress(error="It is lost."))
    run._Monitor(world.shop).check()
    with cured(world.shop.gateway, ProblemKind.STALE_BACKUP) as problem:
        line = shlex.join(words_of(problem, DIRECTORY_OR_S3="new"))
        assert world.start(line, back_up_and_kill)[0] == 0
        run._Monitor(world.shop).check()
    assert (world.host.home / "new/shop/copy-1").exists()


@pytest.mark.parametrize("name", OF_THE_NODE)
def test_further_pairs_with_a_file_of_the_node(world, name):
    choose = random.Random(name).choice
    recover_as_documented(world, (name, choose(DAMAGES)), (choose(CHECKED), choose(DAMAGES)))


@pytest.mark.parametrize("how", DAMAGES)
def test_further_pairs_of_derived_files(world, how):
    recover_as_documented(world, *product(DERIVED, [how]))


def test_without_the_manifest_and_the_newest_copy_a_newer_customer_keeps_its_money(world):
    def sell(settings):
        log = world.host.succeed("gateway audit-log --json")
        world.sell(settings, [("ann", 10), (re.search(r"recovered-\w+", log)[0], 7)])

    world.damage(world.location / "shop/copy-2", "corrupted")
    for name in ("backup.json", "genesis.bin"):
        world.damage(world.location / name, "deleted")
    world.lose_all_but_the_keys()
    code, said = world.start("shop --restore backup --yes", sell)
    assert (code, "are lost, including revocations" in said) == (0, True), said


@pytest.mark.parametrize(("row", "how"), single_cases(IN_THE_BACKUP))
def test_a_restore_first_says_what_a_damaged_backup_lacks(world, row, how):
    sentence, _ = documented_rows()[row]
    message = max(re.split(r"[A-Z]{4,}", sentence), key=len).strip()  # without its placeholders
    world.damage(world.location / IN_THE_BACKUP[row], how)
    world.lose_all_but_the_keys()
    before = contents_of(world.location)
    code, said = world.start("shop --restore backup", None)
    assert (code, message in said) == (1, True), said
    assert contents_of(world.location) == before


def test_a_customer_and_a_provider_in_damaged_log_come_back(world):
    copy(world.root / "older/backup/open", world.location / "open")
    world.lose_all_but_the_keys()

    def sell(settings):
        world.sell(settings, [("ann", 10)])
        for name in ("bob", "bob.USD"):  # the address book has both names
            world.host.succeed(f"top-up credit {name} '1 USD' --id later-{name}")
        assert world.available("bob") == 9
        assert "Later calls are unknown" in str(backup.restore_notice(world.shop.state))
        assert "again under a new name" in world.host.succeed("gateway audit-log --json")
        world.add_provider("lab-2")

    code, said = world.start("shop --restore backup --yes", sell)
    assert (code, "Damage to the backup has lost records" in said) == (0, True), said


@pytest.mark.usefixtures("_without_nodes")
def test_older_copies_in_the_backup_show_their_age_and_replace_no_newer_database(world):
    copy(world.root / "older/backup/shop", world.location / "shop")
    until = moment(world.files.newest_copy().header.time_ns)
    _, said = world.start("shop --restore backup --yes", None)
    assert f"settings up to {until}. Repeat any later revocation" in said
    assert "bob" in world.host.succeed("gateway keys")


def test_a_restore_notices_an_older_log_in_the_backup(world):
    shutil.copy(world.root / "older/backup/backup.json", world.location)
    copy(world.root / "older/backup/open", world.location / "open")
    assert "more records: look for a newer copy" in world.start("shop --restore backup", None)[1]


@pytest.mark.usefixtures("_without_nodes")
def test_an_interrupted_restore_does_not_sell_and_can_be_repeated(world):
    world.lose_all_but_the_keys()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BackupFiles, "write_restore", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            world.start("shop --restore backup --yes", None)
    assert "was interrupted" in world.follow_advice()
    assert "Later calls are unknown" in str(backup.restore_notice(world.shop.state))


@pytest.mark.usefixtures("_without_ledger", "_without_nodes")
def test_copies_follow_changes_are_bounded_and_never_take_in_damage(world):
    assert world.back_up().copy_number == 2
    world.host.succeed("gateway rotate bob")
    assert world.back_up().copy_number == 3
    for number in range(4, 7):
        (world.shop.gateway / "tokenizer.json").write_text(str(number))
        assert world.back_up().copy_number == number
    assert len([*world.location.glob("shop/copy-*")]) == limits.COPY_COUNT
    world.damage(world.location / "shop/copy-2", "truncated")
    assert world.back_up().copy_number == 7

    settings = world.shop.gateway / "gateway.toml"
    intact = settings.read_bytes()
    with closing(BackupWriter(world.shop)) as writer:
        writer.run_round()
        settings.write_bytes(intact + b"\n[routes.damaged]\nmax_outpud = 1\n")
        (world.shop.gateway / "tokenizer.json").write_text("8")
        writer.run_round()
    assert not world.shop.progress.error
    files = world.files.newest_copy().decrypt(world.shop.operator_key(""))
    assert files["gateway/gateway.toml"] == settings.read_bytes()  # with the other routes' changes
    assert files["gateway/tokenizer.json"] == b"8"
    assert world.start("shop", None)[0] == 0
    world.host.succeed("gateway rotate bob")
    progress = world.back_up()
    assert (progress.error, progress.copy_number) == ("", 9)
    settings.write_bytes(intact)
    world.back_up()
    before = contents_of(world.location)

    for path in world.shop.gateway.glob("gateway.db-*"):
        path.unlink()
    for name, message in (("gateway.db", "lost"), ("meter.key", "meter.key")):
        world.damage(f"gateway/{name}", "deleted")
        assert message in world.back_up().error
    assert contents_of(world.location) == before


@pytest.mark.usefixtures("_without_ledger")
@pytest.mark.parametrize("name", ["gateway/gateway.toml", "shop.json", "tallystick.toml"])
def test_a_revocation_is_saved_with_the_last_files_that_worked(world, name):
    def fail():
        raise ConnectionRefusedError

    path = world.host.shop / name
    files, intact = world.files, path.read_bytes()
    with closing(BackupWriter(world.shop)) as writer:
        writer.run_round()
        damaged_ns = time.time_ns()
        world.host.succeed("gateway rotate bob")
        if name == "tallystick.toml":  # still valid, so only the connection fails
            path.write_bytes(intact.replace(b"127.0.0.1", b"127.0.0.3"))
            writer._copy_ledger = fail
        else:
            path.write_bytes(intact + b"a typo")
        writer.run_round()
    assert world.shop.progress.error
    newest = files.newest_copy()
    assert (newest.header.number, newest.decrypt(world.shop.operator_key(""))[name]) == (3, intact)
    if name == "gateway/gateway.toml":
        assert restore._Restore(world.shop, str(world.location))._changes_until_ns < damaged_ns


def test_the_host_of_a_lost_node_gets_a_warning(world, capsys):
    world.damage("node-1", "deleted")
    run.nodes.set_host(world.shop, "127.0.0.2")
    assert "--host is ignored" in capsys.readouterr().err


def test_only_the_offline_folder_reads_a_copy_and_no_stranger_writes_one(world):
    stranger, newest = SigningKey(bytes(32)), world.files.newest_copy()
    files = newest.decrypt(world.shop.operator_key(""))
    assert "gateway/secret" in files
    assert not [name for name in files if name.startswith("keys/")]
    assert not any(b"gateway/secret" in each for each in contents_of(world.location).values())
    with pytest.raises(CryptoError):
        newest.decrypt(stranger)
    forger = replace(world.files, authentication_key=bytes(32))
    forger.write_copy(newest.header.model_copy(update={"number": 3}), files)
    assert world.files.newest_copy() == newest


@pytest.mark.usefixtures("_without_nodes", "_without_ledger")
def test_only_a_signed_restore_stops_a_shop_and_then_for_good(world, monkeypatch):
    genesis, signals = Genesis.decode(world.shop.layout.genesis), []
    world.files.write_restore(time.time_ns(), genesis, SigningKey(bytes(32)))
    world.host.succeed(f"restore {world.location} --decide --yes -k keys/operator.key")
    assert world.start("shop", None)[0] == 0

    monkeypatch.setattr(limits, "HEARTBEAT_EVERY_S", 0.05)
    monkeypatch.setattr(run.nodes, "refresh_members", lambda _: None)
    monkeypatch.setattr(backup.BackupProcess, "ensure_running", lambda _: None)
    with (
        signal_handler(lambda number, _: signals.append(number), signal.SIGTERM),
        closing(run._Monitor(world.shop)) as monitor,
    ):
        monitor.start()
        eventually(lambda: world.files.read_heartbeat().is_running)
        assert "still runs" in world.start("shop --release", None)[1]
        shutil.move(world.host.shop / "node-1", world.host.shop / "old")
        elsewhere = world.host.home / "node-1"
        copy(world.shop.offline_folder / "keep/node-1", elsewhere)
        world.host.succeed(f"restore {world.location} {elsewhere}")
        eventually(lambda: signals)
    before = contents_of(world.location)
    world.host.succeed("gateway rotate bob")
    assert "restored elsewhere" in world.back_up().error
    assert contents_of(world.location) == before
    shutil.rmtree(world.location)
    assert "restored elsewhere" in world.start("shop", None)[1]


@pytest.mark.usefixtures("_without_nodes")
def test_a_copy_starts_with_release_and_then_its_original_does_not(world):
    assert world.start("shop", None)[0] == 0
    moved = Shop(shutil.copytree(world.host.shop, world.host.home / "moved"))
    _, said = world.start("shop --dir moved", None)
    assert world.start(re.search("`tallystick (shop.*--release)`", said)[1], None)[0] == 0
    Fence(moved).write_heartbeat(is_running=True)
    assert "no longer sells" in world.start("shop", None)[1]
    shutil.rmtree(world.location)
    assert "no longer sells" in world.start("shop", None)[1]


@pytest.mark.usefixtures("_without_nodes")
def test_a_fresh_heartbeat_stops_a_clone_but_not_a_restart(world):
    copy(world.host.shop, world.host.home / "clone")
    Fence(world.shop).write_heartbeat(is_running=True)
    assert "still runs" in world.start("shop --dir clone", None)[1]
    assert world.start("shop", None)[0] == 0

    killed, original = world.files.read_heartbeat(), Fence(world.shop)
    for name in ("last-heartbeat", "backup-progress.json"):
        world.damage(name, "deleted")
    for offset_s in (-10, 0, 3600, 3600):  # replays, also after the clock was set back
        time_ns = killed.time_ns + offset_s * 10**9
        world.files.write_heartbeat(killed.model_copy(update={"time_ns": time_ns}))
        original.write_heartbeat(is_running=True)

    clone = Fence(Shop(world.host.home / "clone"))  # as if it had missed the heartbeat at its start
    for fence in (clone, original, clone, original):
        fence.write_heartbeat(is_running=True)
    with pytest.raises(fencing.ShopReplacedError):
        clone.write_heartbeat(is_running=True)
    original.write_heartbeat(is_running=False)
    assert "already running" in world.start("shop --dir clone", None)[1]
    assert world.start("shop", None)[0] == 0


@pytest.mark.usefixtures("_without_nodes")
def test_a_restored_shop_keeps_its_claim_without_the_note_and_its_own_state(world):
    restored = Shop(world.host.home / "restored")
    copy(world.shop.offline_folder, restored.offline_folder)
    assert world.start("shop --dir restored --restore backup --yes", None)[0] == 0
    fence = Fence(restored)
    restored.notes.unlink()
    fence.write_heartbeat(is_running=False)
    world.damage(world.location / "shop/restored", "deleted")
    assert "restored elsewhere" in world.start("shop", None)[1]


def test_a_former_backup_does_not_restore_a_shop_that_runs_with_another(world):
    later = world.host.home / "later"
    run._change_backup(world.shop, str(later))
    Fence(world.shop).write_heartbeat(is_running=True)
    assert "still runs" in world.start("shop --restore backup --yes", None)[1]
    shutil.rmtree(later)
    assert f"went on with the backup {later}" in world.start("shop --restore backup", None)[1]


def test_a_heartbeat_from_the_future_blocks_a_restore_only_while_it_changes(world, monkeypatch):
    def beat(_seconds=0):
        ahead = {"is_running": True, "time_ns": time.time_ns() + 86_400 * 10**9}
        world.files.write_heartbeat(world.files.read_heartbeat().model_copy(update=ahead))

    beat()
    for sleep, message in ((beat, "still runs"), (lambda _: None, "add --yes")):
        monkeypatch.setattr(fencing, "time", SimpleNamespace(time_ns=time.time_ns, sleep=sleep))
        assert message in world.start("shop --restore backup", None)[1]


@pytest.mark.usefixtures("_without_nodes")
def test_an_unreachable_backup_is_a_problem_but_does_not_stop_the_shop(world, monkeypatch):
    def fail(*_):
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(limits, "BACKUP_STALE_S", 10**6)
    world.shop.save_progress(world.shop.progress.model_copy(update={"shares_file_system": False}))
    assert not backup.find_problem(world.shop, str(world.location), 0)
    monkeypatch.setattr(DirectoryStorage, "read", fail)
    assert world.start("shop", None)[0] == 0
    assert "is not backed up" in command._backup_message(world.shop)
    assert world.back_up().error
    monkeypatch.setattr(limits, "BACKUP_STALE_S", 0)
    problem = backup.find_problem(world.shop, str(world.location), time.time_ns())
    assert re.search("ends at 2.*Permission denied", str(problem))


@pytest.mark.usefixtures("_without_nodes", "_without_ledger")
@pytest.mark.parametrize("is_lost", [False, True])
def test_only_the_flag_replaces_a_missing_backup(world, is_lost):
    disk = world.location.rename(world.host.home / "unmounted")
    for line in ("shop", "shop --backup backup", f"shop --backup {world.location}/"):
        assert world.start(line, None)[0] == 0
        assert "is not backed up" in command._backup_message(world.shop)
        assert "no backup found" in world.back_up().error
        Fence(world.shop).write_heartbeat(is_running=False)
        assert not world.location.exists()
    run._Monitor(world.shop).check()
    with cured(world.shop.gateway, ProblemKind.MISSING_BACKUP) as problem:
        if is_lost:
            assert world.start(shlex.join(words_of(problem)), None)[0] == 0
        else:
            disk.rename(world.location)
        assert not world.back_up().error
        run._Monitor(world.shop).check()
    assert world.files.newest_copy()


@pytest.mark.usefixtures("_without_ledger")
def test_a_backup_on_the_same_file_system_is_pointed_out(world):
    world.back_up()
    run._Monitor(world.shop).check()
    with (
        TemporaryDirectory(dir="/dev/shm") as elsewhere,
        cured(world.shop.gateway, ProblemKind.BACKUP_ON_OWN_DISK) as problem,
    ):
        line = shlex.join(words_of(problem, DIRECTORY_OR_S3=elsewhere))
        assert world.start(line, lambda _: world.back_up())[0] == 0
        assert world.files.newest_copy()
        run._Monitor(world.shop).check()


def test_a_link_on_the_unmounted_disk_is_not_another_location(world):
    (mount := world.host.home / "mount").mkdir()
    (mount / "current").symlink_to(world.location)
    assert world.start("shop --backup mount/current", lambda _: None)[0] == 0
    (mount / "current").unlink()
    assert world.start("shop --backup mount/current", lambda _: None)[0] == 0
    assert (world.shop.state.backup, [*mount.iterdir()]) == (str(world.location), [])


def test_an_idle_round_leaves_the_backup_alone_but_misses_no_change(world, monkeypatch):
    def check(_settings):
        with closing(BackupWriter(world.shop)) as writer:
            writer._copy_all = Mock(wraps=writer._copy_all)

            def is_idle():
                writer._copy_all.reset_mock()
                started_ns = time.time_ns()
                writer.run_round(may_idle=True)
                assert world.shop.progress.complete_ns >= started_ns
                return not writer._copy_all.called

            for change, counter in (
                (lambda: world.host.succeed("gateway rotate bob"), "copy_number"),
                (lambda: (world.shop.gateway / "new.json").write_text("1"), "copy_number"),
                (lambda: world.host.succeed("issue float.USD '1 USD'"), "last_sequence"),
            ):
                eventually(is_idle)
                before = getattr(world.shop.progress, counter)
                change()
                assert not is_idle()
                assert getattr(world.shop.progress, counter) > before
            eventually(is_idle)
            shutil.rmtree(world.location)
            writer.run_round(may_idle=True)
            assert world.shop.progress.is_missing

    monkeypatch.setattr(limits, "IDLE_BACKUP_EVERY_S", 10**6)
    assert world.start("shop", check)[0] == 0


@pytest.mark.usefixtures("_without_ledger")
def test_damage_to_a_running_shop_does_not_hide_its_stale_backup(world, monkeypatch):
    monitor, intact = run._Monitor(world.shop), world.shop.notes.read_bytes()
    with closing(BackupWriter(world.shop)) as writer:
        world.damage("shop.json", "truncated")
        writer.run_round()
        monkeypatch.setattr(limits, "BACKUP_STALE_S", 0)
        monitor.check()
        with cured(world.shop.gateway, ProblemKind.STALE_BACKUP, "shop.json"):
            world.shop.notes.write_bytes(intact)
            writer.run_round()
            monkeypatch.setattr(limits, "BACKUP_STALE_S", 120)
            run._Monitor(world.shop).check()


@pytest.mark.usefixtures("_without_nodes")
def test_a_later_option_is_applied_or_names_its_setting(world):
    assert world.start("shop --url nonsense", None)[0]
    assert world.start("shop --url https://a.example --unit USD", None) == (0, "")
    _, said = world.start("shop --url https://b.example --daily 5 --max-output 4096", None)
    assert re.findall(r"(--[\w-]+) is ignored.*?`(.*?)`", said) == [
        ("--max-output", "max_output"),
        ("--daily", "tallystick limit set --of-key"),
        ("--url", "console.url"),
    ]
    assert Settings.load(world.shop.gateway).console.url == "https://a.example"
