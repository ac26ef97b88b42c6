"""Converts the caches of earlier releases. Run each function within a transaction.

    4 or 8 to FULL     `upgrade_full_file`, which empties a full file of any other old version
    FULL to CONSOLE    `convert_to_slim`, because early consoles kept a full file
    9 to BILLS         `convert_for_bills`
    FULL               `drop_fence`, before any booking

New files need none of this: `_layouts` creates them directly.
"""

import sqlite3
from collections.abc import Iterator
from typing import Final, Protocol

from tallystick.reading.posting import CHARGES, Posting
from tallystick.statements.cache import _corrections, _layouts, _sums
from tallystick.statements.cache._booking import Batch
from tallystick.statements.cache._tables import Tables, run_script
from tallystick.statements.usage import Usage
from tallystick.texts.timestamps import LAST_NS
from tallystick_ledger.ids import AccountId, LedgerId

LAST_OLD_VERSION: Final = 8  # it also has the table `sponsored`
_VERSION_WITHOUT_SUMS: Final = 4  # the schema of releases 0.2.0 and 0.3.0
_OLD_TABLES: Final = (
    *("posting", "usage", "origin", "day", "charge", "tagged", "sponsored", *_sums.FULL_SUMS),
    *("account", "meta", "counted"),
)
_ADD_SUMS: Final = f"""
ALTER TABLE account ADD COLUMN meters BLOB NOT NULL DEFAULT x'';
ALTER TABLE account ADD COLUMN checked_ns INTEGER NOT NULL DEFAULT 0;
ALTER TABLE account ADD COLUMN agrees INTEGER NOT NULL DEFAULT 0;
ALTER TABLE origin ADD COLUMN payer BLOB NOT NULL DEFAULT x'';
ALTER TABLE origin ADD COLUMN end_user BLOB NOT NULL DEFAULT x'';
ALTER TABLE origin ADD COLUMN lines BLOB NOT NULL DEFAULT x'';
ALTER TABLE origin ADD COLUMN is_over INTEGER NOT NULL DEFAULT 0;
CREATE INDEX posting_of_grant ON posting (account, side, counterparty) WHERE cause = 'GRANT';
{_layouts.FULL_CHARGES}
"""
_MOVE_COUNTED: Final = """
INSERT INTO origin SELECT account, hold, '', x'', x'', 0, x'', x'', lines, is_over FROM counted
WHERE true ON CONFLICT (account, origin)
DO UPDATE SET lines = excluded.lines, is_over = excluded.is_over;
DROP TABLE counted
"""
# Earlier releases made the account that paid a hold's claim its counterparty.
_CORRECT_COUNTERPARTIES: Final = """
UPDATE origin SET counterparty = payer
WHERE side = 'credit' AND payer NOT IN (x'', account, counterparty)
"""
_IDS: Final = ("account", "side", "counterparty", "customer", "model", "end_user")
_NUMBER: Final = {x: f"(SELECT number FROM id WHERE value = x.{x})" for x in _IDS}  # noqa: S608
_OF_CHARGE: Final = "account = x.account AND timestamp_ns = x.start_ns"
_CONVERT_TO_SLIM: Final = f"""
ALTER TABLE meta ADD COLUMN zone TEXT NOT NULL DEFAULT '';
ALTER TABLE account ADD COLUMN postings_from_ns INTEGER NOT NULL DEFAULT 0;
ALTER TABLE account ADD COLUMN charges_from_ns INTEGER NOT NULL DEFAULT 0;
ALTER TABLE account ADD COLUMN trimmed_sequence INTEGER NOT NULL DEFAULT 0;
ALTER TABLE account ADD COLUMN is_stale INTEGER NOT NULL DEFAULT 0;
ALTER TABLE origin ADD COLUMN until_ns INTEGER NOT NULL DEFAULT 0;
{_layouts.SLIM_TABLES}
INSERT INTO id (value) SELECT account FROM account;
{"".join(f"INSERT OR IGNORE INTO id (value) SELECT {x} FROM charge;" for x in _IDS[1:])}
{"".join(f"DROP TABLE {each};" for each in _sums.FULL_SUMS)}
{_layouts.tables_of_sums(_sums.SLIM_SUMS)}
{"".join(f"DROP INDEX charge_by_{x};" for x in ("time", "customer", "model", "kind", "cited"))}
DROP INDEX posting_without_counterparty;
DELETE FROM tagged;
ALTER TABLE charge RENAME TO full_charge;
{_layouts.CONSOLE_CHARGES}
INSERT INTO charge SELECT {_NUMBER["account"]}, sequence, line, start_ns, {_NUMBER["side"]}, kind,
    {", ".join(_NUMBER[each] for each in _IDS[2:])}, cited, first_value, shift, {_sums.VALUES},
    CASE WHEN line THEN x'' ELSE coalesce(
        (SELECT origin FROM posting WHERE {_OF_CHARGE} AND cause IN {(*CHARGES,)}),
        (SELECT origin FROM usage WHERE {_OF_CHARGE}), x''
    ) END FROM full_charge AS x;
DROP TABLE full_charge;
UPDATE meta SET version = {_layouts.CONSOLE.version};
"""  # noqa: S608 - constants
_CONVERT_FOR_BILLS: Final = f"""
PRAGMA secure_delete = FAST;
DROP INDEX charge_by_hold;
DROP INDEX charge_by_customer;
DROP TABLE tagged;
{"".join(f"ALTER TABLE {x} RENAME TO batched_{x};" for x in _sums.BY_CUSTOMER)}
CREATE TABLE unsummed (account PRIMARY KEY, from_ns, row_count) WITHOUT ROWID;
UPDATE meta SET version = {_layouts.BILLS.version}
"""  # noqa: S608 - a constant


class _StoredRows(Protocol):
    """The projection that is opening the file."""

    def accounts(self) -> list[AccountId]: ...

    def postings(self, account: AccountId, from_ns: int, to_ns: int) -> Iterator[Posting]: ...

    def usages(self, account: AccountId, from_ns: int, to_ns: int) -> Iterator[Usage]: ...


def upgrade_full_file(
    db: sqlite3.Connection, version: int, ledger_id: LedgerId, stored: _StoredRows
) -> None:
    """Upgrades a full file to the current schema, and rebooks its returned transfers.

    Versions 4 and 8 keep their data. Any other old version is emptied. A file that another process
    has upgraded meanwhile is only rebooked.
    """
    if version == _VERSION_WITHOUT_SUMS:
        run_script(db, _ADD_SUMS + _MOVE_COUNTED)
        for account in stored.accounts():
            everything = account, 0, LAST_NS
            Batch(db, account).migrate(stored.postings(*everything), stored.usages(*everything))
    elif version == LAST_OLD_VERSION:
        db.execute("DROP TABLE sponsored")  # each grant's customer is now read from the sums
        db.execute(_CORRECT_COUNTERPARTIES)
    elif version < LAST_OLD_VERSION:
        run_script(db, "".join(f"DROP TABLE IF EXISTS {each};" for each in _OLD_TABLES))
        _layouts.FULL.create(db, ledger_id)
    if version <= LAST_OLD_VERSION:
        db.execute("UPDATE meta SET version = ?", (_layouts.FULL.version,))
    for account in stored.accounts():
        _corrections.rebook(Tables(db, account))


def has_fence(db: sqlite3.Connection) -> bool:
    """Whether a release from 0.10.0 to 0.12.0 has upgraded the file, and left its trigger `fence`.

    The trigger calls a function that no longer exists, so it would make every booking fail.
    """
    return db.execute("SELECT 1 FROM sqlite_master WHERE name = 'fence'").fetchone() is not None


def drop_fence(db: sqlite3.Connection) -> None:
    db.execute("DROP TRIGGER IF EXISTS fence")


def convert_to_slim(db: sqlite3.Connection, *, is_for_bills: bool) -> None:
    """Converts a full file to version 9. The caller must then set the zone, and add up the sums."""
    run_script(db, _CONVERT_TO_SLIM)
    if is_for_bills:
        run_script(db, _layouts.GRANT_POSTINGS)


def convert_for_bills(db: sqlite3.Connection) -> None:
    run_script(db, _CONVERT_FOR_BILLS)
