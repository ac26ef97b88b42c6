"""The loss matrix of a shop's files, and the guards of its backup.

Each case damages a stopped shop, starts it, and follows the advice that it prints. The shop must
then sell with everything that it had, unless the output says what is lost.
"""

import asyncio
import json
import random
import re
import shlex
import shutil
import signal
import sqlite3
import time
from contextlib import closing
from dataclasses import replace
from decimal import Decimal
from itertools import product

import httpx
import pytest
from nacl.exceptions import CryptoError
from tests.cluster.shop_guide import Host, model  # noqa: F401 - a fixture
from tests.console.conftest import eventually
from tests.gateway.conftest import HELLO

from tallystick import SigningKey
from tallystick_cluster.commands import shop as command
from tallystick_cluster.interrupts import signal_handler
from tallystick_cluster.manage import kill_node, process_of
from tallystick_cluster.shop import backup, limits, restore, run
from tallystick_cluster.shop.backup_files import BackupFiles
from tallystick_cluster.shop.backup_process import BackupWriter
from tallystick_cluster.shop.directory import Shop
from tallystick_gateway import Gateway, Settings
from tallystick_ledger.genesis import Genesis

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

DAMAGES = ("deleted", "truncated", "corrupted")
# A start checks these files before it runs a node.
CHECKED = (
    *("shop.json", "cluster.json", "tallystick.toml", "tallystick-book.json"),
    *("ca.pem", "genesis.bin", "auditor.key"),
    *(f"gateway/{name}" for name in ("gateway.toml", "secret", "gateway.db")),
    *(f"gateway/{name}.key" for name in ("meter", "price", "register", "float")),
)
OF_THE_NODE = ("node-1/node.toml", "node-1/identity", "node-1/INCARNATION", "node-1/db")
DERIVED = ("backup-progress.json", "client", "gateway/journal", "gateway/lock")
OLDER = ("gateway/gateway.db", "node-1/db")
CASES = (*product((*CHECKED, *OF_THE_NODE, *DERIVED), DAMAGES), *product(OLDER, ["older"]))


def copy(source, target):
    """Copies a folder as if it had stayed in its place."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("RESERVE", "lock", "*.db-*"))


def contents_of(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


class World:
    """A shop whose backup has ann's 10 USD in one copy, and bob's 7 USD too in the next."""

    def __init__(self, root, upstream):
        self.root, self.host, self.keys = root, Host(root / "host"), {}
        self.shop, self.location = Shop(self.host.shop), root / "host/backup"
        first = f"shop {upstream} --listen 127.0.0.1:0 --backup backup"
        for line, name, amount, saved in ((first, "ann", 10, "older"), ("shop", "bob", 7, "saved")):
            code, said = self.start(line, lambda _, x=name, y=amount: self._add(x, y))
            assert code == 0, said
            with closing(sqlite3.connect(self.shop.gateway / "gateway.db")) as database:
                database.execute("PRAGMA wal_checkpoint(TRUNCATE)")  # a command may have it open
            copy(self.host.home, root / saved)

    @property
    def files(self):
        return BackupFiles.of_shop(self.shop.state)

    def _add(self, name, amount):
        added = self.host.succeed(f"gateway add-customer {name} --managed --json")
        self.keys[name] = json.loads(added)["api_key"]
        self.host.succeed(f"top-up credit {name} '{amount} USD' --id {name}")
        assert not self.back_up().error
        backup.write_heartbeat(self.shop, self.files, is_running=False)

    def back_up(self):
        with closing(BackupWriter(self.shop)) as writer:
            writer.run_round()
        return self.shop.progress

    def start(self, line, instead_of_gateway):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(run.server, "run", lambda settings, **_: instead_of_gateway(settings))
            return self.host.attempt(line, self.host.home)

    def sell(self, settings, balances=(("ann", 10), ("bob", 7))):
        async def call():
            async with (
                Gateway(settings.model_copy(update={"console": None})) as gateway,
                httpx.AsyncClient(trust_env=False, verify=False, timeout=60) as http,
            ):
                body = {"model": next(iter(settings.routes)), "messages": HELLO}
                url, headers = f"{gateway.url}/chat/completions", {"x-api-key": self.keys["ann"]}
                for _ in range(300):
                    reply = await http.post(url, json=body, headers=headers)
                    if not reply.is_server_error:
                        break
                    await asyncio.sleep(0.2)
                reply.raise_for_status()

        for name, amount in balances:
            shown = json.loads(self.host.succeed(f"gateway customer show {name} --json"))
            assert Decimal(shown["available"]) == amount
        asyncio.run(call())
        assert not self.back_up().error

    def damage(self, name, how):
        path = self.host.shop / name
        if how == "older":
            (copy if path.is_dir() else shutil.copy)(self.root / "older/shop" / name, path)
        elif how == "deleted":
            shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)
        elif path.is_dir():
            for each in path.iterdir():
                self.damage(each, how)
        else:
            data = path.read_bytes() if path.exists() else b"something"
            third = len(data) // 3
            flipped = bytes(each ^ 0x95 for each in data[third : 2 * third]) + data[2 * third :]
            path.write_bytes(data[:third] + (flipped if how == "corrupted" else b""))

    def follow_advice(self):
        """Starts the shop, and runs the commands that it advises. Returns all of its output."""
        line, output = "shop", ""
        for _ in range(3):
            code, said = self.start(line, self.sell)
            output += said
            if not code:
                return output
            assert not re.search("(?i)(delete|remove) (the|it)(?! line| file)", said), said
            advised = re.findall("`tallystick (shop [^`]*)`", said)
            assert advised, said
            line = advised[0].replace("BACKUP", shlex.quote(str(self.location))) + " --yes"
        raise AssertionError(output)

    def lose_all_but_the_keys(self):
        shutil.rmtree(self.host.shop)
        copy(self.root / "older/shop/keys", self.shop.offline_folder)


@pytest.fixture(scope="module")
def saved_world(tmp_path_factory, model):  # noqa: F811
    return World(tmp_path_factory.mktemp("losses"), model.url)


@pytest.fixture
def world(saved_world):
    copy(saved_world.root / "saved", saved_world.host.home)
    return saved_world


@pytest.fixture
def _without_nodes(monkeypatch):
    """Makes a start end after its checks, and a restore leave the nodes alone."""
    monkeypatch.setattr(command, "run", lambda shop, options, _: run.check(shop, options))
    monkeypatch.setattr(restore._Restore, "_restore_nodes", lambda _: None)


@pytest.mark.usefixtures("_without_nodes")
@pytest.mark.parametrize(("name", "how"), [each for each in CASES if each[0] in CHECKED])
def test_a_damaged_file_is_noticed_and_comes_back(world, name, how):
    path = world.host.shop / name
    before = path.read_bytes()
    world.damage(name, how)
    damaged = [path.read_bytes()] if path.exists() else []
    assert "--restore" in world.follow_advice()
    assert "bob" in world.host.succeed("gateway keys")
    if name not in {"shop.json", "gateway/gateway.db"}:
        assert path.read_bytes() == before
        assert [x.read_bytes() for x in world.host.shop.glob(f"replaced-*/{name}")] == damaged


def test_an_older_log_and_a_damaged_journal_are_replaced(world):
    world.damage("node-1/db", "older")
    assert "older than its backup" in world.start("shop", world.sell)[1]
    world.damage("gateway/journal", "corrupted")
    world.follow_advice()
    assert [*world.host.shop.glob("replaced-*/node-1/db")]


def test_a_database_and_a_log_that_are_newer_than_the_backup_are_kept(world):
    copy(world.root / "older/backup", world.location)
    world.damage("gateway/meter.key", "deleted")
    world.damage("node-1/identity", "deleted")
    world.follow_advice()
    assert not (world.location / "RESTORED").exists()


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
    assert world.start("shop --backup new", back_up_and_kill)[0] == 0
    assert (world.host.home / "new/shop/copy-1").exists()


@pytest.mark.parametrize("name", OF_THE_NODE)
def test_further_pairs_with_a_file_of_the_node(world, name):
    generator = random.Random(name)
    world.damage(name, generator.choice(DAMAGES))
    world.damage(*generator.choice([each for each in CASES if each[0] not in OF_THE_NODE]))
    world.follow_advice()


@pytest.mark.parametrize("how", DAMAGES)
def test_further_pairs_of_derived_files(world, how):
    for name in DERIVED:
        world.damage(name, how)
    world.follow_advice()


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


@pytest.mark.parametrize("how", DAMAGES)
@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("shop/copy-1", "has customers, API keys and settings up to"),
        ("shop/copy-2", "are lost, including revocations"),
        ("shop/heartbeat", "has no heartbeat"),
        ("shop", "so are the API keys and the settings"),
    ],
)
def test_a_restore_first_says_what_a_damaged_backup_lacks(world, name, how, message):
    world.damage(world.location / name, how)
    world.lose_all_but_the_keys()
    before = contents_of(world.location)
    code, said = world.start("shop --restore backup", None)
    assert (code, message in said) == (1, True), said
    assert contents_of(world.location) == before


def test_a_customer_in_damaged_log_comes_back_from_the_database(world):
    copy(world.root / "older/backup/open", world.location / "open")
    world.lose_all_but_the_keys()

    def sell(settings):
        world.sell(settings, [("ann", 10)])
        shown = json.loads(world.host.succeed("gateway customer show bob --json"))
        assert Decimal(shown["available"]) == 7

    code, said = world.start("shop --restore backup --yes", sell)
    assert (code, "Damage to the backup has lost records" in said) == (0, True), said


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


@pytest.fixture
def _without_ledger(monkeypatch):
    monkeypatch.setattr(BackupWriter, "_copy_ledger", lambda _: None)


@pytest.mark.usefixtures("_without_ledger")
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
    before = contents_of(world.location)
    for path in world.shop.gateway.glob("gateway.db-*"):
        path.unlink()
    for name, message in (("gateway.db", "lost"), ("meter.key", "meter.key")):
        world.damage(f"gateway/{name}", "deleted")
        assert message in world.back_up().error
    assert contents_of(world.location) == before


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
    backup.write_heartbeat(moved, world.files, is_running=True)
    assert "no longer sells" in world.start("shop", None)[1]


@pytest.mark.usefixtures("_without_nodes")
def test_an_unreachable_backup_is_a_problem_but_does_not_stop_the_shop(world, monkeypatch):
    monkeypatch.setattr(limits, "BACKUP_STALE_S", 10**6)
    assert not backup.find_problem(world.shop, 0)
    shutil.rmtree(world.location)
    assert world.start("shop", None)[0] == 0
    assert world.back_up().error
    assert not world.location.exists()
    monkeypatch.setattr(limits, "BACKUP_STALE_S", 0)
    assert re.search(
        "ends at 2.*no backup found", str(backup.find_problem(world.shop, time.time_ns()))
    )
    world.shop.save_state(backup="")
    assert "has no backup" in str(backup.find_problem(world.shop, 0))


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
