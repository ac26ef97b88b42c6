"""The programs of docs/guides/payments.md pay each row once, on real nodes."""

import json
import re
import shlex
import shutil
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from tests.client import whole_command
from tests.cluster.example_ledger import layout
from tests.distance.ledgers import run
from tests.manual import section

from tallystick import Client
from tallystick_cluster import manage

__all__ = ["layout"]  # a fixture
pytestmark = [pytest.mark.cluster, pytest.mark.extended]

# Kills a process when a payment has been committed, and before the program learns of that.
_KILL = """
import itertools, os, signal
from tallystick.transport import submitter
apply, commits = submitter.apply_response, itertools.count(1)
def kill_and_apply(batch, response, now_ns):
    if not any(response.outcomes[:2]) and next(commits) == {commit}:
        os.kill({pid} or os.getpid(), signal.SIGKILL)
    return apply(batch, response, now_ns)
submitter.apply_response = kill_and_apply
"""


@pytest.fixture
def examples():
    guide = section("guides/payments.md", "Paying exactly once")
    _, table, outbox, _, command, _ = re.findall(r"```\w*\n(.*?)```", guide, re.DOTALL)
    return table, outbox, command


def run_program(program: str, *, kill_at: int = 0, pid: int = 0) -> str:
    """Runs a program. Its commit number `kill_at` kills the process `pid`, or else the program."""
    command = [sys.executable, "-c", _KILL.format(commit=kill_at, pid=pid) + program]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == (-signal.SIGKILL if kill_at and not pid else 0), ran.stderr
    return ran.stdout


def payments() -> dict[int, int]:
    """Returns the amount of each payment to the shop, by sequence number."""
    with Client.from_profile(key="shop", valid_for_s=5) as shop:
        assert shop.draft().valid_until_ns <= shop.now_ns() + 5 * 10**9
        _, *transfers = shop.history("shop.usd", oldest_first=True, page_size=1_000)
    return {each.sequence: each.record.amount for each in transfers}


def test_the_outbox_survives_kills_a_failover_and_a_restore(layout, examples):
    table, outbox, _ = examples
    rows = [(f"order-{amount}", amount, None) for amount in (*range(1, 21), 10**15)]
    with closing(sqlite3.connect("shop.db", isolation_level=None)) as db:
        db.execute(table)
        insert = "INSERT INTO outbox VALUES (?, 'shop.usd', ?, ?, NULL, NULL)"
        bad = [("free", 0, None), ("0", 5, None), ("fraction", 1.5, None)]
        db.execute("INSERT INTO outbox VALUES ('misspelt', 'shpo.usd', 5, NULL, NULL, NULL)")
        db.executemany(insert, [*bad, *rows, ("ancient", 99, 1)])

        def check():
            saved = dict(db.execute("SELECT sequence, amount FROM outbox WHERE error IS NULL"))
            assert saved == payments()
            assert sorted(saved.values()) == [*range(1, 21)]

        for commit in (3, 1, 4):
            run_program(outbox, kill_at=commit)
        run("backup", "backup", "-k", "auditor")
        leader = manage.process_of(layout, manage.wait_ready(layout, 60))
        run_program(outbox, kill_at=4, pid=leader.pid)
        check()
        manage.stop_nodes(layout)
        nodes = [layout.node_directory(each.raft_id) for each in layout.nodes]
        for node in nodes:
            shutil.rmtree(node)
        run("restore", "backup", "--decide", "--yes", "-k", "operator", *nodes)
        manage.start_all(layout, 60)
        assert 0 < len(payments()) < 20
        run_program(outbox)
        check()

    words = "transfer", "alice.usd", "shop.usd", "1 USD", "--idempotency-key", "order-1"
    error = json.loads(whole_command.run(*words, "-k", "alice", "--json").out)["error"]
    assert (payments()[error["original_sequence"]], error["same_request"]) == (1, False)
    assert error["advice"].endswith(f"tallystick show {error['original_sequence']}")


@pytest.mark.usefixtures("layout")
def test_a_payout_that_is_killed_three_times_pays_each_row_once(examples):
    *_, command = examples
    payout = f"import sys, tallystick_cli\nsys.argv = {shlex.split(command, comments=True)}\n"
    payout += "tallystick_cli.main()"
    amounts = range(1, 20_001)
    rows = [f"row-{each},shop.usd,0.{each:09}\n" for each in amounts]
    Path("payout.csv").write_text("".join(["key,payee,amount\n", *rows]))
    for commit in (1, 2, 1):
        run_program(payout, kill_at=commit)
    Path("payout.csv").write_text("".join(["key,payee,amount\n", *reversed(rows)]), "utf-8-sig")
    lines = [line.split("\t") for line in run_program(payout).splitlines() if "\t" in line]
    assert {line[4] for line in lines} == {"paid", "paid before"}
    reported = [int(line[5]) for line in lines]
    assert len(set(reported)) == len(amounts)
    assert dict(zip(reported, reversed(amounts), strict=True)) == payments()
