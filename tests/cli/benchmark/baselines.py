"""The least that each job needs, as programs that run in the ledger's directory."""

import csv
import sqlite3
import sys
import tempfile
import time
import uuid
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

import tallystick_cli.support.options  # noqa: F401 - so that both sides pay a command's start
from tallystick import Client

CACHE = "tallystick-statements.sqlite"
OWN_TIME = "seconds"


def connect(key="provider"):
    return Client.from_profile(".", key=key)


@contextmanager
def timed():
    """Reports the block's processor time in place of the program's, for a server's request."""
    began = time.process_time()
    yield
    Path(OWN_TIME).write_text(str(time.process_time() - began))


def read_history(account, count=None):
    with connect() as client:
        entries = client.history(account, page_size=1_000, with_conts=True)
        for _ in islice(entries, count and int(count)):
            pass


def group_cache():
    connect().close()
    db = sqlite3.connect(CACHE)
    db.execute(
        "SELECT count(*), sum(pending) FROM posting GROUP BY cause, side, counterparty, authority, "
        "source, end_state, card, grant_id, model"
    ).fetchall()
    db.execute("SELECT count(*) FROM usage GROUP BY side, model, meter").fetchall()


def copy_cells(*tables):
    """Writes each table of `cells.sqlite`, which has the cells that a job has to write."""
    db = sqlite3.connect("cells.sqlite")
    for table in tables:
        with tempfile.TemporaryFile("w", newline="") as file:
            csv.writer(file).writerows(db.execute(f"SELECT * FROM {table}"))


def copy_calls():
    with timed():
        copy_cells("calls")


def onboard(count):
    with connect(None) as client, tempfile.TemporaryDirectory() as home:
        for number in range(int(count)):
            client.principals.onboard(Path(home, str(number)), "USD")


def transfer_many(account, path):
    with connect("customer-0") as client, Path(path).open(newline="") as file:
        _, *rows = csv.reader(file)
        run = uuid.uuid4()
        client.payments.transfer_many(
            [account] * len(rows),
            [payee for _, payee, _ in rows],
            [int(amount) for *_, amount in rows],
            idempotency_keys=[f"{run}-{key}" for key, *_ in rows],
        )


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
