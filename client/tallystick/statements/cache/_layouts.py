"""The tables of the three kinds of cache. The version in `meta` tells them apart.

    FULL      for statements: every posting, and sums that are exact in any time zone
    CONSOLE   slim: recent charges with indexes for searching, and sums by the days of one zone
    BILLS     slim: every charge with few indexes, and sums by customer that are added in batches

Released programs open the same files, so a change needs a new version and a step in `_migrations`.
The order of columns matters. `_sums` explains the sums, and `_slim` what slim files delete.
"""

import sqlite3
from collections.abc import Iterable
from typing import Final, NamedTuple

from tallystick.statements.cache import _sums
from tallystick.statements.cache._tables import BILLS_VERSION, run_script


class Layout(NamedTuple):
    version: int
    script: str

    def create(self, db: sqlite3.Connection, *meta: bytes | str) -> None:
        """Fills an empty file. `meta` is the ledger's ID and, for a slim file, the time zone."""
        run_script(db, self.script)
        insert = f"INSERT INTO meta VALUES (?{', ?' * len(meta)})"  # noqa: S608 - placeholders
        db.execute(insert, (self.version, *meta))


def tables_of_sums(names: Iterable[str], prefix: str = "") -> str:
    """Returns the SQL that creates the named tables of sums, with `prefix` before each name."""
    return "".join(
        f"CREATE TABLE {prefix}{name} ({_sums.KEYS[name]}, first_value, shift, sequence, "
        f"{_sums.VALUES}, PRIMARY KEY ({_sums.KEYS[name]}, first_value, shift)) WITHOUT ROWID;"
        for name in names
    )


# The placeholders stand for the columns that only slim files have. An origin, which is a hold or a
# channel, has an empty `side` if only the columns from `payer` on are known.
_ACCOUNTS_AND_POSTINGS: Final = """
CREATE TABLE meta (version INTEGER NOT NULL, ledger BLOB NOT NULL {meta});
CREATE TABLE account (
    account BLOB PRIMARY KEY, owner BLOB NOT NULL, unit BLOB NOT NULL,
    resume_ns INTEGER NOT NULL, next_sequence INTEGER NOT NULL, columns BLOB NOT NULL,
    meters BLOB NOT NULL DEFAULT x'', checked_ns INTEGER NOT NULL DEFAULT 0,
    agrees INTEGER NOT NULL DEFAULT 0 {account}
) WITHOUT ROWID;
CREATE TABLE day (
    account BLOB NOT NULL, day INTEGER NOT NULL, columns BLOB NOT NULL,
    PRIMARY KEY (account, day)
) WITHOUT ROWID;
CREATE TABLE origin (
    account BLOB NOT NULL, origin BLOB NOT NULL, side TEXT NOT NULL, counterparty BLOB NOT NULL,
    model BLOB NOT NULL, has_expired INTEGER NOT NULL, payer BLOB NOT NULL DEFAULT x'',
    end_user BLOB NOT NULL DEFAULT x'', lines BLOB NOT NULL DEFAULT x'',
    is_over INTEGER NOT NULL DEFAULT 0 {origin}, PRIMARY KEY (account, origin)
) WITHOUT ROWID;
CREATE TABLE posting (
    account BLOB NOT NULL, timestamp_ns INTEGER NOT NULL, part INTEGER NOT NULL,
    sequence INTEGER NOT NULL, occurred_at_ns BLOB NOT NULL, cause TEXT NOT NULL,
    side TEXT NOT NULL, pending INTEGER NOT NULL, posted INTEGER NOT NULL, amount BLOB NOT NULL,
    authority TEXT NOT NULL, counterparty BLOB NOT NULL, origin BLOB NOT NULL,
    end_state TEXT NOT NULL, source TEXT NOT NULL, card BLOB NOT NULL, grant_id BLOB NOT NULL,
    model BLOB NOT NULL, envelope_id BLOB NOT NULL, signer BLOB NOT NULL, reference BLOB NOT NULL,
    cited INTEGER NOT NULL,
    PRIMARY KEY (account, timestamp_ns, part)
) WITHOUT ROWID;
CREATE TABLE usage (
    account BLOB NOT NULL, timestamp_ns INTEGER NOT NULL, meter BLOB NOT NULL,
    sequence INTEGER NOT NULL, part INTEGER, side TEXT NOT NULL, origin BLOB NOT NULL,
    model BLOB NOT NULL, tier BLOB NOT NULL, region BLOB NOT NULL, quantity BLOB NOT NULL,
    PRIMARY KEY (account, timestamp_ns, meter)
) WITHOUT ROWID;
CREATE INDEX posting_of_grant ON posting (account, side, counterparty) WHERE cause = 'GRANT';
"""
_CHARGES: Final = f"""
CREATE TABLE charge (
    account, sequence, line, start_ns, side, kind, counterparty, customer, model, end_user, cited,
    first_value, shift, {_sums.VALUES} {{hold}}, PRIMARY KEY (account, sequence, line)
) WITHOUT ROWID;
CREATE INDEX charge_by_time ON charge (account, start_ns);
CREATE INDEX charge_by_model ON charge (account, model, sequence, side, kind);
CREATE INDEX charge_by_kind ON charge (account, side, kind);
CREATE INDEX charge_by_cited ON charge (account, cited) WHERE cited != 0;
"""
# An index with random keys rewrites a page for each charge, so the file for bills has none.
_CHARGES_BY_CUSTOMER: Final = """
CREATE INDEX charge_by_customer
    ON charge (account, customer, sequence, side, kind, model, end_user);
CREATE TABLE IF NOT EXISTS tagged (
    account, end_user, customer, PRIMARY KEY (account, end_user, customer)
) WITHOUT ROWID;
"""
FULL_CHARGES: Final = (
    _CHARGES.format(hold="") + _CHARGES_BY_CUSTOMER + tables_of_sums(_sums.FULL_SUMS)
)
CONSOLE_CHARGES: Final = f"""
{_CHARGES.format(hold=", hold")}
{_CHARGES_BY_CUSTOMER}
CREATE INDEX charge_by_hold ON charge (account, substr(hold, 1, 4)) WHERE hold != x'';
"""
# `sponsored` is unused, but part of the stored layouts.
SLIM_TABLES: Final = """
CREATE TABLE id (number INTEGER PRIMARY KEY, value UNIQUE);
CREATE TABLE resume_point (account, resume_ns, columns, next_ns);
CREATE TABLE saved_origin AS SELECT 0 AS resume_ns, * FROM origin LIMIT 0;
CREATE TABLE IF NOT EXISTS sponsored (
    account, grant_account, payer, sequence, PRIMARY KEY (account, grant_account, payer)
) WITHOUT ROWID;
"""
GRANT_POSTINGS: Final = """
CREATE TABLE grant_posting AS SELECT * FROM posting LIMIT 0;
CREATE UNIQUE INDEX grant_posting_by_time ON grant_posting (account, timestamp_ns, part);
"""
_SLIM_COLUMNS: Final = {
    "meta": ", zone TEXT NOT NULL DEFAULT ''",
    "account": """,
    postings_from_ns INTEGER NOT NULL DEFAULT 0, charges_from_ns INTEGER NOT NULL DEFAULT 0,
    trimmed_sequence INTEGER NOT NULL DEFAULT 0, is_stale INTEGER NOT NULL DEFAULT 0""",
    "origin": ", until_ns INTEGER NOT NULL DEFAULT 0",
}
_SLIM: Final = _ACCOUNTS_AND_POSTINGS.format(**_SLIM_COLUMNS) + SLIM_TABLES

FULL: Final = Layout(
    11,
    f"""
    {_ACCOUNTS_AND_POSTINGS.format(meta="", account="", origin="")}
    CREATE INDEX posting_without_counterparty ON posting (account, origin) WHERE counterparty = x'';
    {FULL_CHARGES}
    """,
)
CONSOLE: Final = Layout(9, _SLIM + CONSOLE_CHARGES + tables_of_sums(_sums.SLIM_SUMS))
BILLS: Final = Layout(
    BILLS_VERSION,
    f"""
    PRAGMA secure_delete = FAST;
    {_SLIM}
    {GRANT_POSTINGS}
    {_CHARGES.format(hold=", hold")}
    {tables_of_sums(["daily_model", "total"])}
    {tables_of_sums(_sums.BY_CUSTOMER, prefix="batched_")}
    CREATE TABLE unsummed (account PRIMARY KEY, from_ns, row_count) WITHOUT ROWID;
    """,
)
