"""Adds the usage events on standard input to hourly sums, and charges those. Run it once an hour.

A sum is sealed before it is sent, so that its key always stands for the same usage. Later events
start another sum. A sum that could not be charged stays, and the next run sends it again. An
event that is invalid, or has another event's ID, goes to failed.jsonl.
"""

import json
import sqlite3
import sys
import time
from pathlib import Path

from worker import charge

from tallystick import Client

HOUR_NS = 3_600 * 10**9
KEPT_NS = 8 * 24 * HOUR_NS  # longer than the ledger accepts usage
SCHEMA = """
CREATE TABLE IF NOT EXISTS seen (id TEXT PRIMARY KEY, ns INTEGER, stated) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS sums (
    id TEXT PRIMARY KEY DEFAULT ('sum-' || hex(randomblob(16))),
    customer, job, model, meter, hour, ns, count, is_sealed DEFAULT 0
);
CREATE UNIQUE INDEX IF NOT EXISTS open ON sums (customer, job, model, meter, hour)
    WHERE NOT is_sealed;
"""
ADD = """
INSERT INTO sums (customer, job, model, meter, hour, ns, count) VALUES (?, ?, ?, ?, ?, ?, ?)
ON CONFLICT (customer, job, model, meter, hour) WHERE NOT is_sealed
DO UPDATE SET count = count + excluded.count, ns = min(ns, excluded.ns)
"""


def add(message: dict) -> str:
    """Adds an event to its sums, unless it is a repeat. Returns why it is refused, or ""."""
    key, usage, ns = message["id"], message["usage"], message["ns"]
    are_whole = all(type(each) is int and 0 <= each < 2**63 for each in (ns, *usage.values()))
    if key in (None, "") or not usage or not are_whole:  # it would spoil the other events' sum
        return "An event needs an ID, and whole counts and a time that are not negative."
    stated = json.dumps([message["customer"], message["model"], usage, ns], sort_keys=True)
    if first := db.execute("SELECT stated FROM seen WHERE id = ?", [key]).fetchone():
        return "" if first["stated"] == stated else "Another event has this ID."
    db.execute("INSERT INTO seen VALUES (?, ?, ?)", [key, ns, stated])
    group = message["customer"], message["job"], message["model"]
    for meter, count in usage.items():
        db.execute(ADD, [*group, meter, ns // HOUR_NS, ns, count])
    return ""


db = sqlite3.connect("sums.db")
db.row_factory = sqlite3.Row
db.executescript(SCHEMA)
with db, Path("failed.jsonl").open("a") as failed:
    for message in map(json.loads, sys.stdin):
        if problem := add(message):
            print(json.dumps(message | {"error": problem}), file=failed)
    db.execute("UPDATE sums SET is_sealed = 1")
    db.execute("DELETE FROM seen WHERE ns < ?", [time.time_ns() - KEPT_NS])

sealed = db.execute("SELECT * FROM sums WHERE is_sealed")
sums = [dict(row, usage={row["meter"]: row["count"]}) for row in sealed]
with Client.from_profile(key="billing") as client, db:
    for each, error in zip(sums, charge(client, sums), strict=True):
        if error:
            print(each["id"], error, file=sys.stderr)
        else:
            db.execute("DELETE FROM sums WHERE id = ?", [each["id"]])
