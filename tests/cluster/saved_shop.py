"""A stopped shop with a backup, which tests damage and start in their own process."""

import asyncio
import json
import re
import shlex
import shutil
import sqlite3
from contextlib import closing
from decimal import Decimal

import httpx
import pytest
from tests.apps.gateway.conftest import HELLO
from tests.cluster.shop_guide import Host

from tallystick_cluster.shop import run
from tallystick_cluster.shop.backup_files import BackupFiles
from tallystick_cluster.shop.backup_process import BackupWriter
from tallystick_cluster.shop.directory import Shop
from tallystick_cluster.shop.fencing import Fence
from tallystick_gateway import Gateway, Settings


def copy(source, target):
    """Copies a folder as if it had stayed in its place."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("RESERVE", "lock", "*.db-*"))


def contents_of(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


class SavedShop:
    """A shop whose backup has ann's 10 USD in one copy, and bob's 7 USD too in the next.

    The provider lab is as new as bob. Ann's only call is not in the backup.
    """

    def __init__(self, root, upstream):
        self.root, self.host, self.keys = root, Host(root / "host"), {}
        self.shop, self.location = Shop(self.host.shop), root / "host/backup"
        self._upstream = upstream
        self.balances = {}  # before the last sale
        first = f"shop {upstream} --price input=1,output=1 --listen 127.0.0.1:0 --backup backup"
        for line, name, amount, saved in ((first, "ann", 10, "older"), ("shop", "bob", 7, "saved")):
            code, said = self.start(line, lambda _, x=name, y=amount: self._add(x, y))
            assert code == 0, said
            with closing(sqlite3.connect(self.shop.gateway / "gateway.db")) as database:
                database.execute("PRAGMA wal_checkpoint(TRUNCATE)")  # a command may have it open
            copy(self.host.home, root / saved)
        self._members_file = run.nodes.members_cache(self.shop.layout).name

    @property
    def files(self):
        return BackupFiles.of_shop(self.shop.state)

    def _add(self, name, amount):
        added = self.host.succeed(f"gateway add-customer {name} --managed --json")
        self.keys[name] = json.loads(added)["api_key"]
        self.host.succeed(f"top-up credit {name} '{amount} USD' --id {name}")
        if name == "bob":
            self.add_provider("lab")
        with closing(BackupWriter(self.shop)) as writer:
            writer._copy_ledger()
            if name == "bob":
                self._call(Settings.load(self.shop.gateway))
            writer._copy_ledger = lambda: None
            writer.run_round()
        assert not self.shop.progress.error
        Fence(self.shop).write_heartbeat(is_running=False)

    def add_provider(self, name):
        lab = Host(self.host.home / name)
        self.host.succeed(f"gateway invite {name}")
        shutil.move(self.host.shop / f"{name}.invitation.json", lab.home)
        offer = f"--upstream {self._upstream} --model other --price input=1,output=1"
        lab.succeed(f"gateway join {name}.invitation.json {offer}")
        self.host.succeed(f"gateway add-provider {lab.home / name}.provider.json")

    def back_up(self):
        with closing(BackupWriter(self.shop)) as writer:
            writer.run_round()
        return self.shop.progress

    def start(self, line, instead_of_gateway):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(run.server, "run", lambda settings, **_: instead_of_gateway(settings))
            return self.host.attempt(line, self.host.home)

    def _call(self, settings):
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

        asyncio.run(call())

    def available(self, name):
        shown = json.loads(self.host.succeed(f"gateway customer show {name} --json"))
        return Decimal(shown["available"])

    def sell(self, settings, balances=(("ann", 10), ("bob", 7))):
        for name, amount in balances:
            self.balances[name] = self.available(name)
            assert round(self.balances[name], 2) == amount
        self._call(settings)
        assert not self.back_up().error

    def damage(self, name, how):
        path = self.host.shop / str(name).replace("members-*.json", self._members_file)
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
