"""One node under a virtual clock, and a profile with new principals for each story."""

import asyncio
import json
import os
import shlex
import shutil
import time
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from unittest import mock

import pytest
from tests.accountant.model import owner, unit
from tests.cli.commands.command_line import commands_built_once
from tests.client.cluster_profile import cluster_in
from tests.client.fake_node import make_genesis
from tests.client.whole_command import run
from tests.earlier_clock import earlier_clock

from tallystick import Client, KeyFile, Signer, SigningKey, write_key_file
from tallystick.base import blocking_calls
from tallystick.profile import FILE_NAME, write_profile
from tallystick.texts.address_book import AccountEntry, UnitEntry, load_book
from tallystick_cluster import manage
from tallystick_cluster.layout import create_cluster

USD = SECOND = 10**9
DAY_S = 86_400
MAX_STORIES = 100  # on one node: each takes up to four months, and all must end before today
_START = datetime(1990, 1, 1, tzinfo=UTC)


@contextmanager
def running_node(directory):
    with ExitStack() as stack:
        layout = create_cluster(directory / "cluster", node_count=1, now_ns=time.time_ns())
        behind_ns = stack.enter_context(earlier_clock(int(time.time() - _START.timestamp())))
        stack.callback(manage.stop_nodes, layout)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TALLYSTICK_RAFT__LEAD_WITH_ANY_CLOCK", "true")
            manage.start_all(layout, 120)
        write_profile(layout.directory / FILE_NAME, endpoints=tuple(layout.endpoints))
        yield Node(stack, layout.directory, behind_ns)


@contextmanager
def fake_node(directory, **options):
    """Starts no process, but has no receipts, and its histories lack channels."""
    with ExitStack() as stack:
        behind_ns = stack.enter_context(earlier_clock(int(time.time() - _START.timestamp())))
        genesis = replace(make_genesis(**options), reference_window_ns=100 * DAY_S * SECOND)
        stack.enter_context(cluster_in(directory, genesis))
        yield Node(stack, directory, behind_ns)


class Node:
    def __init__(self, stack, directory, behind_ns):
        self.directory, self._behind_ns, self._skipped_s = directory, behind_ns, 0
        loop = blocking_calls.background_loop()
        stack.enter_context(mock.patch.object(loop, "time", self._loop_time))
        stack.enter_context(commands_built_once())
        self.client = stack.enter_context(Client.from_profile(self.directory, key="operator"))
        self.bank = self.register()
        create = self.client.units.create
        self.units = {each: create(each, 9, self.bank.principal).id for each in ("USD", "EUR")}
        self.units["IOU"] = create("IOU", 9, self.bank, settlement_unit=self.units["USD"]).id
        self._vault = self.client.accounts.open(self.units["USD"], signer=self.bank).id

    def _loop_time(self):
        return time.monotonic() + self._skipped_s

    def register(self):
        key = SigningKey(os.urandom(32))
        return Signer(key, self.client.principals.register(key).id)

    def jump(self, seconds):
        """Moves the wall clock, and returns the receipt of a record that expires what is due."""
        self._behind_ns[0] -= int(seconds * SECOND)
        return self.client.units.issue(self.units["USD"], self._vault, 1, signer=self.bank)

    def stream_for(self, seconds):
        """Also moves the SDK's timers, and waits for the renewals and captures that they start."""

        async def skip():
            tasks = self.client._connection.background_tasks
            await tasks.close(60)
            self._behind_ns[0] -= seconds * SECOND
            self._skipped_s += seconds
            await asyncio.sleep(1e-6)  # the timers that are due fire first
            await tasks.close(60)

        blocking_calls.run(skip())

    def abandon(self, hold):
        """Makes a handle send nothing more, as if its process had been killed."""

        async def forget():
            hold._async_object._on_closed()

        blocking_calls.run(forget())


class Profile:
    """The keys, address book and caches of a story's parties. `ids` has the accounts by name."""

    def __init__(self, node, directory):
        self.node, self.client, self.directory = node, node.client, directory
        self.keys, self.ids = {}, {}
        (directory / "keys").mkdir(parents=True)
        for name in (FILE_NAME, "ca.pem", "genesis.bin"):
            if (node.directory / name).exists():
                shutil.copy(node.directory / name, directory)

    def open_accounts(self, accounts):
        book, units = load_book(self.directory), self.node.units
        book.units.update({symbol: UnitEntry(each, 9) for symbol, each in units.items()})
        for name in dict.fromkeys(map(owner, accounts)):
            signer = self.keys[name] = self.node.register()
            book.principals[name] = signer.principal
            file = KeyFile(signer.key, signer.principal, name)
            write_key_file(self.directory / "keys" / f"{name}.key", file)
        for name in accounts:
            self.ids[name] = self.client.accounts.open(units[unit(name)], signer=self.key(name)).id
            book.accounts[name] = AccountEntry(self.ids[name], unit(name))
        book.save()

    def key(self, account):
        return self.keys[owner(account)]

    def name(self, account_id):
        return next((name for name, each in self.ids.items() if each.hex() == account_id), "bank")

    def run(self, line, party=""):
        key = ("-k", owner(party)) if party else ()
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TALLYSTICK_PROFILE", str(self.directory))
            return run(*shlex.split(line), *key)

    def text(self, line, party=""):
        ran = self.run(line, party)
        assert ran.exit_code == 0, f"{line}: {ran.out} {ran.err}"
        return ran.out

    def json(self, line, party=""):
        return json.loads(self.text(f"{line} --json", party))
