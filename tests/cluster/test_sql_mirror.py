"""The mirror of docs/guides/sdk.md stays exact through kills, a failover and a restore."""

import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, suppress

import pytest
from tests.ageing.clock import wait_for
from tests.cluster.example_ledger import layout
from tests.distance.ledgers import run
from tests.manual import section

from tallystick import Client
from tallystick_cluster import manage

__all__ = ["layout"]  # fixtures

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300), pytest.mark.extended]
ACCOUNTS = "shop.usd", "shop.spare"


def mirrored():
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect("mirror.sqlite")) as db:
        return [int(x) for (x,) in db.execute("SELECT amount FROM posting ORDER BY rowid")]
    return []


def test_the_mirror_equals_the_ledger(layout):
    guide = section("guides/sdk.md", "Follow payments")
    program, paid = re.search(r"```python\n(.*?)```", guide, re.DOTALL)[1], []
    with Client.from_profile(layout.directory, key="alice") as client, ExitStack() as running:

        def restart_mirror():
            running.close()
            process = subprocess.Popen([sys.executable, "-c", program, *ACCOUNTS])
            running.callback(running.enter_context(process).kill)

        def pay(first, count):
            amounts = [*range(first, first + count)]
            client.payments.transfer_many(["alice.usd"] * count, ACCOUNTS * (count // 2), amounts)
            paid.extend(amounts)

        for first in (10_000, 20_000, 30_000):
            pay(first, 4_000)
            restart_mirror()
            wait_for(lambda: len(mirrored()) > len(paid) - 4_000, "a part of the payments")
            running.close()
        run("backup", "backup", "-k", "auditor")
        restart_mirror()
        for first in (100, 200):  # the mirror starts at node 1
            node = 1 if first == 100 else manage.wait_ready(layout, 60)
            wait_for(lambda: mirrored() == paid, "all payments")
            manage.kill_node(layout, node)
            pay(first, 10)
            wait_for(lambda: mirrored() == paid, "the payments after a failover")
            manage.start_node(layout, node)

        manage.stop_nodes(layout)
        nodes = [layout.node_directory(each.raft_id) for each in layout.nodes]
        for node in nodes:
            shutil.rmtree(node)
        run("restore", "backup", "--decide", "--yes", "-k", "operator", *nodes)
        del paid[-20:]
        manage.start_all(layout, 60)
        pay(300, 50)
        wait_for(lambda: mirrored() == paid, "the restored history")
    with Client.from_profile(layout.directory, key="shop") as shop:
        assert sum(map(shop.accounts.balance, ACCOUNTS)) == sum(mirrored())
