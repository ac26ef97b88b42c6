"""The benchmark's jobs. Each prepares its input, and yields a command and its baseline.

A baseline that needs the command's output is a function that returns it.
"""

import csv
import secrets
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from functools import partial

from tests.cli.benchmark import baselines
from tests.cli.benchmark.ledger import TALLYSTICK, meter_events

from tallystick.texts.address_book import FILE_NAME

JOBS = {}
OWNERS = 50


def job(function):
    JOBS[function.__name__.replace("_", "-")] = contextmanager(function)
    return function


def command(text):
    return TALLYSTICK, *text.split()


def baseline(function, *arguments):
    return sys.executable, "-P", baselines.__file__, function.__name__, *arguments


def as_provider(ledger, name, options=""):
    return command(f"{name} {ledger.account('provider')} -k provider {options}")


def report(ledger, name, options=""):
    period = "--from 2020-01-01 --to 2200-01-01"
    return command(f"{name} --account {ledger.account('provider')} -k provider {period} {options}")


def whole_history(ledger):
    return baseline(baselines.read_history, ledger.account("provider"))


def run(ledger, words):
    return subprocess.run(words, cwd=ledger.directory, check=True, capture_output=True).stdout


def delete_caches(ledger):
    for each in ledger.directory.glob("tallystick-*.sqlite*"):
        each.unlink()


@contextmanager
def address_book_restored(ledger):
    path = ledger.directory / FILE_NAME
    before = path.read_bytes()
    try:
        yield
    finally:
        path.write_bytes(before)


@job
def reconcile(ledger):
    options = f"--log period.jsonl --since {ledger.since_ns}"
    yield as_provider(ledger, "reconcile", options), whole_history(ledger)


@job
def reconcile_whole_log(ledger):
    options = f"--log all.jsonl --since {ledger.since_ns}"
    yield as_provider(ledger, "reconcile", options), whole_history(ledger)


@job
def show_without_key(ledger):
    show = f"account show {ledger.account('provider')}"
    yield command(show), command(f"{show} -k provider")


@job
def issue_without_key(ledger):
    with address_book_restored(ledger):
        run(ledger, command("account open customer-0 --unit USD"))
        issue = "issue customer-0.usd 1 USD"
        yield command(issue), command(f"{issue} -k treasury")


@job
def account_list(ledger):
    yield command("account list"), as_provider(ledger, "account show")


@job
def account_open(ledger):
    owners = " ".join(f"customer-{number}" for number in range(OWNERS))
    with address_book_restored(ledger):
        yield command(f"account open {owners} --unit USD"), baseline(baselines.onboard, OWNERS)


@job
def events_statement(ledger):
    account = meter_events(ledger)
    delete_caches(ledger)
    statement = command(f"statement --account {account} -k provider")
    yield statement, baseline(baselines.read_history, account)


@job
def events_tag(ledger):
    account = meter_events(ledger)
    search = command(f"history {account} --tag job-17 -k provider")
    yield search, baseline(baselines.read_history, account)


@job
def first_statement(ledger):
    delete_caches(ledger)
    yield report(ledger, "statement"), whole_history(ledger)


@job
def statement(ledger):
    run(ledger, report(ledger, "statement"))
    yield report(ledger, "statement"), baseline(baselines.group_cache)


@job
def export(ledger):
    run(ledger, report(ledger, "statement"))  # fills the cache
    files = {name: f"export/{name}.csv" for name in ("postings", "usage")}
    words = report(ledger, "export", "--format csv --out export --overwrite")
    yield words, partial(with_cells, ledger, files, baseline(baselines.copy_cells, *files))


@job
def console_csv(ledger):
    count = str(ledger.calls * 3 // 10)
    program = sys.executable, "-m", "tests.cli.benchmark.console", ledger.account("provider"), count
    yield (
        program,
        partial(with_cells, ledger, {"calls": "calls.csv"}, baseline(baselines.copy_calls)),
    )


def with_cells(ledger, files, program):
    """Returns a baseline, after loading the job's CSV files into the tables that it writes out."""
    (ledger.directory / "cells.sqlite").unlink(missing_ok=True)
    with closing(sqlite3.connect(ledger.directory / "cells.sqlite")) as db, db:
        for table, path in files.items():
            with (ledger.directory / path).open(newline="") as file:
                rows = csv.reader(file)
                columns = [f"c{index} NUMERIC" for index, _ in enumerate(next(rows))]
                db.execute(f"CREATE TABLE {table} ({', '.join(columns)})")
                db.executemany(f"INSERT INTO {table} VALUES ({','.join('?' * len(columns))})", rows)
    return program


@job
def history_reference(ledger):
    yield as_provider(ledger, "history", "--reference job-17"), whole_history(ledger)


@job
def history_limit(ledger):
    count = ledger.calls // 20
    reading = baseline(baselines.read_history, ledger.account("provider"), count)
    yield as_provider(ledger, "history", f"--limit {count}"), reading


@job
def transfer_file(ledger):
    """Pays among customers, so that the provider's history stays the same."""
    payer, month = ledger.account("customer-0"), secrets.token_hex(4)
    with (ledger.directory / "payout.csv").open("w") as file:
        print("key,payee,amount", file=file)
        for row in range(ledger.calls // 4):
            payee = ledger.account(f"customer-{1 + row % (ledger.customers - 1)}")
            print(f"pay-{month}-{row},{payee},{1 + row * 7_919 % 100_000}", file=file)
    paying = command(f"transfer {payer} --file payout.csv -k customer-0 --yes")
    yield paying, baseline(baselines.transfer_many, payer, "payout.csv")
