"""The projection without postings, for the console and for bills.

    the last entry    its postings and usage, by which `Sync` tells whether a restore has lost it
    while needed      a hold, until the ledger can no longer charge it
    `keep_days`       single charges; `_old_charges` reads older ones from the ledger
    permanently       the sums by day and month

The file for bills keeps every charge, so any period is exact in any zone. It also keeps the GRANT
postings, which tell a discount from a subsidy. Several processes can write to it.

Sums are added while booking, so deleting charges never changes them. Ages are counted from the
account's last entry, so no clock is trusted.

Without postings, entries cannot be undone. A *resume point* therefore saves the balances and holds
every few hours. After a restore, the lost charges are removed at once, and the account is *stale*.
As soon as its key can read it, it returns to a resume point, or else to its first entry. The sums
of an account whose key was revoked therefore survive a restore.
"""

import logging
import sqlite3
from bisect import bisect_right
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import astuple, dataclass
from operator import attrgetter
from pathlib import Path
from typing import Final

from tallystick.client import Client
from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import Signer
from tallystick.reading.history import AnyRecord, HistoryFilter, HistoryRecord
from tallystick.statements.cache import _layouts, _migrations, _sums
from tallystick.statements.cache._sync_steps import Sync, _columns
from tallystick.statements.cache._tables import BILLS_VERSION, Tables
from tallystick.statements.cache.sqlite_projection import (
    _BUSY_S,
    DAY_NS,
    Followed,
    Projection,
)
from tallystick.statements.statement import Columns
from tallystick.texts.timestamps import LAST_NS, in_zone, month_of, parse_zone
from tallystick_ledger.ids import AccountId, LedgerId
from tallystick_ledger.limits import CORRECTION_WINDOW_NS

_LOG: Final = logging.getLogger("tallystick")
_RESUME_EVERY_NS: Final = DAY_NS // 4
_RESUME_KEPT_NS: Final = 10 * DAY_NS
_ROWS_PER_TRIM: Final = 20_000  # so that other accounts do not wait long for the write lock
_INCREMENTAL_VACUUM: Final = 2
# An expired hold can be captured late, and a claim can be paid at any time.
_ENDED_HOLDS: Final = f"""
SELECT CASE cause WHEN 'CLAIM' THEN {LAST_NS} WHEN 'EXPIRY' THEN timestamp_ns + ? ELSE 1 END,
    account, origin FROM posting WHERE account = ? AND (end_state != '' OR cause = 'CLAIM')
"""  # noqa: S608 - a constant
_KEEP_GRANT_POSTINGS: Final = """
INSERT OR IGNORE INTO grant_posting SELECT * FROM posting WHERE account = ? AND cause = 'GRANT'
"""
# Like `cursor`, this table is added at its first use, and an earlier release leaves it alone.
_CREATE_OWNERS: Final = """
CREATE TABLE IF NOT EXISTS own_account (account, payer, is_own, PRIMARY KEY (account, payer))
    WITHOUT ROWID
"""
_DROP_POSTINGS: Final = """
DELETE FROM posting WHERE account = :account AND timestamp_ns < :ns;
DELETE FROM usage WHERE account = :account AND timestamp_ns < :ns;
DELETE FROM day WHERE account = :account;
UPDATE account SET postings_from_ns = :ns WHERE account = :account
"""
_SAVE: Final = """
DELETE FROM resume_point WHERE account = :account AND (next_ns < :oldest OR resume_ns = :resume);
DELETE FROM saved_origin WHERE account = :account
    AND resume_ns NOT IN (SELECT resume_ns FROM resume_point WHERE account = :account);
INSERT INTO resume_point SELECT account, resume_ns, columns, :next FROM account
    WHERE account = :account;
INSERT INTO saved_origin SELECT :resume, * FROM origin WHERE account = :account
"""
# A resume point whose own last entry is lost makes `Sync` rewind again, to an earlier one.
_MARK_STALE: Final = """
DELETE FROM resume_point WHERE account = :account AND resume_ns > :latest;
UPDATE account SET resume_ns = :ns, next_sequence = 0, checked_ns = 0, is_stale = 1
    WHERE account = :account
"""
_RESUME: Final = """
DELETE FROM origin WHERE account = :account;
INSERT INTO origin SELECT account, origin, side, counterparty, model, has_expired, payer, end_user,
    lines, is_over, until_ns FROM saved_origin WHERE account = :account AND resume_ns = :ns;
UPDATE account SET resume_ns = :ns, postings_from_ns = :ns, columns = :columns, is_stale = 0
    WHERE account = :account
"""


@dataclass(frozen=True, slots=True)
class Retention:
    """What a slim projection keeps.

    Attributes:
        keep_days: The days of single charges. It must exceed the correction window, because a
            refund takes its customer, model and end user from the charge that it cites. None keeps
            all charges and the GRANT postings, and needs a file that was created that way.
        zone: The name of the time zone that defines the days of the sums.
        hold_retention_ns: The ledger's parameter, or None if it is unknown.
    """

    keep_days: int | None = 100
    zone: str = "UTC"
    hold_retention_ns: int | None = None


class SlimProjection(Projection):
    def __init__(self, path: Path | str, ledger_id: LedgerId, retention: Retention) -> None:
        """Opens or creates the file. Converts a full projection, or sums of another zone."""
        self._retention = retention
        self.zone: Final = parse_zone(retention.zone)
        self._is_for_bills = retention.keep_days is None
        super().__init__(path, ledger_id)
        self._keep_ns = LAST_NS if retention.keep_days is None else retention.keep_days * DAY_NS
        # Booking removes an account as soon as the account has had these balances.
        self.awaited: Final = dict[AccountId, Columns]()
        try:
            if self._stored_zone() != retention.zone:
                with self._transaction():
                    self._convert()
            if self._is_for_bills and self._schema_version() < BILLS_VERSION:
                with self._transaction():
                    if self._schema_version() < BILLS_VERSION:  # unless another process was first
                        self._rebook_returned_transfers()
                        _migrations.convert_for_bills(self._db)
        except sqlite3.Error as error:
            raise ConfigurationError(f"Failed to convert {path}: {error}.") from error

    def _create(self) -> None:
        layout = _layouts.BILLS if self._is_for_bills else _layouts.CONSOLE
        layout.create(self._db, self._ledger_id, self._retention.zone)

    def _stored_zone(self) -> str | None:
        _, _, *zone = self._db.execute("SELECT * FROM meta").fetchone()
        return zone[0] if zone else None

    def _convert(self) -> None:
        """Makes a full file slim, or changes a slim file's zone, and adds up the sums again.

        An account whose old charges were deleted cannot be summed again, so it is marked stale.
        """
        db, zone = self._db, self._retention.zone
        if (old := self._stored_zone()) == zone:  # another thread was first
            return
        if old is None and self._is_for_bills and self.accounts():
            raise ConfigurationError(
                f"{self.path} is a full cache, whose postings a slim one would delete.",
                advice="Rename the file, or delete it.",
            )
        if old is None:
            _migrations.convert_to_slim(db, is_for_bills=self._is_for_bills)
        db.execute("UPDATE meta SET zone = ?", (zone,))
        for account in self.accounts():
            state, tables = self._require(account), Tables(db, account)
            if tables.charges_from_ns:
                _LOG.warning("The time zone has changed. Reading account %s again.", account.hex())
                self._execute(_MARK_STALE, account, ns=state.resume_ns, latest=-1)
                continue
            for table in (_sums.stored_name(tables, each) for each in _sums.SLIM_SUMS):
                db.execute(f"DELETE FROM {table} WHERE account = ?", (tables.key,))  # noqa: S608
            _sums.roll_up(tables, 0)
            self._drop_postings(state)

    def _execute(self, script: str, account: AccountId, **values: object) -> None:
        for statement in script.split(";"):
            self._db.execute(statement, {"account": account, **values})

    def _apply(self, state: Followed, entries: Sequence[AnyRecord]) -> None:
        account, oldest_ns = state.account, entries[-1].timestamp_ns - _RESUME_KEPT_NS
        while entries:  # in parts, with a resume point between them
            due_ns = self._save_resume_point(state, entries[0].timestamp_ns)
            count = bisect_right(entries, max(due_ns, oldest_ns), key=attrgetter("timestamp_ns"))
            part, entries = entries[:count], entries[count:]
            changes = self._write_entries(state, part, postings_from_ns=part[-1].timestamp_ns)
            self._drop_postings(state := self._require(account))
            if account in self.awaited and astuple(self.awaited[account]) in changes.values():
                del self.awaited[account]

    def _save_resume_point(self, state: Followed, next_ns: int) -> int:
        """Saves a resume point before an entry if one is due, and returns when the next is due."""
        query = "SELECT coalesce(max(next_ns), 0) FROM resume_point WHERE account = ?"
        due_ns: int = self._db.execute(query, (state.account,)).fetchone()[0] + _RESUME_EVERY_NS
        if next_ns <= due_ns:
            return due_ns
        self._drop_ended_holds(state)
        values = {"next": next_ns, "oldest": next_ns - _RESUME_KEPT_NS}
        self._execute(_SAVE, state.account, resume=state.resume_ns, **values)
        return next_ns + _RESUME_EVERY_NS

    def known_owners(self, account: AccountId) -> dict[bytes, bool]:
        """Returns what `save_owners` has stored for an account."""
        self._db.execute(_CREATE_OWNERS)
        query = "SELECT payer, is_own FROM own_account WHERE account = ?"
        return {payer: bool(is_own) for payer, is_own in self._db.execute(query, (account,))}

    def save_owners(self, account: AccountId, is_own: Mapping[bytes, bool]) -> None:
        """Stores whether each of these payers has the account's owner."""
        with self._transaction():
            self._db.execute(_CREATE_OWNERS)
            rows = ((account, *each) for each in is_own.items())
            self._db.executemany("INSERT OR REPLACE INTO own_account VALUES (?, ?, ?)", rows)

    def trim(self, account: AccountId) -> None:
        """Deletes some of the charges that are older than `keep_days`."""
        state, tables = self._require(account), Tables(self._db, account)
        before_ns = state.resume_ns - self._keep_ns
        if _sums.next_charge_ns(tables, 0) >= before_ns:
            return
        with self._transaction():
            last_ns, sequence = self._db.execute(
                "SELECT max(start_ns), sequence FROM (SELECT start_ns, sequence FROM charge "
                "WHERE account = ? AND start_ns < ? ORDER BY start_ns LIMIT ?)",
                (tables.key, before_ns, _ROWS_PER_TRIM),
            ).fetchone()
            if sequence is not None:
                self._db.execute(
                    "DELETE FROM charge WHERE account = ? AND sequence <= ?", (tables.key, sequence)
                )
                self._db.execute(
                    "UPDATE account SET charges_from_ns = ?, trimmed_sequence = ? "
                    "WHERE account = ?",
                    (last_ns + 1, sequence, account),
                )

    def _drop_postings(self, state: Followed) -> None:
        """Deletes the postings before the last entry, and the holds that have ended."""
        if self._is_for_bills:
            self._db.execute(_KEEP_GRANT_POSTINGS, (state.account,))
        self._drop_ended_holds(state)
        self._execute(_DROP_POSTINGS, state.account, ns=max(0, state.resume_ns - 1))

    def _drop_ended_holds(self, state: Followed) -> None:
        known_ns = self._retention.hold_retention_ns
        grace_ns = min(self._keep_ns if known_ns is None else known_ns, LAST_NS - state.resume_ns)
        self._db.executemany(
            "UPDATE origin SET until_ns = max(until_ns, ?) WHERE account = ? AND origin = ?",
            self._db.execute(_ENDED_HOLDS, (grace_ns, state.account)),
        )
        self._db.execute(
            "DELETE FROM origin WHERE account = ? AND (until_ns OR is_over) AND until_ns < ?",
            (state.account, state.resume_ns),
        )

    def compact(self) -> None:
        """Returns free pages to the file system, and empties the WAL unless it is in use."""
        db = self._db
        if db.execute("PRAGMA auto_vacuum").fetchone()[0] != _INCREMENTAL_VACUUM:
            db.executescript(
                f"PRAGMA temp_store = FILE; PRAGMA auto_vacuum = {_INCREMENTAL_VACUUM}; VACUUM; "
                "PRAGMA temp_store = MEMORY"
            )
        elif db.execute("PRAGMA freelist_count").fetchone()[0]:
            db.executescript("PRAGMA incremental_vacuum")
        db.execute("PRAGMA busy_timeout = 0")
        try:
            db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        finally:
            db.execute(f"PRAGMA busy_timeout = {_BUSY_S * 1_000}")

    # -- restores --------------------------------------------------------------------------------

    def time_after(self, account: AccountId, sequence: int) -> int:
        """Returns the time just after the last posting or charge up to a sequence number, or 0."""
        tables = Tables(self._db, account)
        query = "SELECT start_ns + 1 FROM charge WHERE account = ? AND sequence <= ?"
        row = self._db.execute(f"{query} ORDER BY sequence DESC", (tables.key, sequence)).fetchone()
        trimmed_ns = tables.charges_from_ns if sequence >= tables.trimmed_sequence else 0
        return max(super().time_after(account, sequence), row[0] if row else trimmed_ns)

    def rewind(self, state: Followed, from_ns: int) -> None:
        """Removes an account's charges from `from_ns` on, and makes it stale."""
        account = state.account
        with self._transaction():
            if self._require(account).resume_ns != state.resume_ns:
                return
            lost_ns = _sums.next_charge_ns(Tables(self._db, account), from_ns)
            if self._remove_from(account, from_ns):
                latest_ns = min(lost_ns, state.resume_ns - 1)
                self._execute(_MARK_STALE, account, ns=from_ns, latest=latest_ns)
            else:
                self._start_over(state)

    def resume(self, state: Followed) -> None:
        """Returns a stale account to its last resume point, or else to its first entry."""
        account = state.account
        with self._transaction():
            if not self.kept(account).is_stale:  # another process was first
                return
            resume_ns, columns = self.last_resume_point(account)
            if columns and self._remove_from(account, resume_ns):
                self._execute(_RESUME, account, ns=resume_ns, columns=columns)
            else:
                self._start_over(state)

    def last_resume_point(self, account: AccountId) -> tuple[int, bytes]:
        """Returns the time and the balances of the point, or 0 and no bytes if none is usable."""
        query = "SELECT max(resume_ns), columns, next_ns FROM resume_point WHERE account = ?"
        resume_ns, columns, next_ns = self._db.execute(query, (account,)).fetchone()
        kept_ns = Tables(self._db, account).charges_from_ns
        # The corrections that are booked again need the charges that they cite.
        is_usable = next_ns and (not kept_ns or next_ns - CORRECTION_WINDOW_NS >= kept_ns)
        return (resume_ns, columns) if is_usable else (0, b"")

    def _remove_from(self, account: AccountId, from_ns: int) -> bool:
        """Removes all postings, and the charges from `from_ns` on. Returns False instead if that
        would change a month whose charges are no longer complete.
        """
        tables = Tables(self._db, account)
        first_ns = _sums.next_charge_ns(tables, from_ns)
        if min(from_ns, month_of(first_ns, self.zone)[0]) < tables.charges_from_ns:
            return False
        if self._is_for_bills:
            self._db.execute(
                "DELETE FROM grant_posting WHERE account = ? AND timestamp_ns >= ?",
                (account, from_ns),
            )
        if first_ns < LAST_NS:
            _sums.remove_from(tables, first_ns)
        self._execute(_DROP_POSTINGS, account, ns=LAST_NS)
        return True

    def _start_over(self, state: Followed) -> None:
        self.forget(state.account)
        self.add(state.account, state.owner, state.unit)

    # -- reading ---------------------------------------------------------------------------------

    def kept(self, account: AccountId) -> Tables:
        return Tables(self._db, account)

    def data_version(self) -> int:
        """Returns a number that changes whenever another connection writes to the file."""
        return int(self._db.execute("PRAGMA data_version").fetchone()[0])

    def given(self, account: AccountId) -> set[AccountId]:
        if not self._is_for_bills:
            return super().given(account)
        query = "SELECT counterparty FROM grant_posting WHERE account = ? AND side = 'debit'"
        return {AccountId(grant) for (grant,) in self._db.execute(query, (account,))}

    def holds(self, account: AccountId, first: int, last: int) -> dict[int, bytes]:
        """Returns the hold or mandate of each charge in an inclusive range of sequence numbers."""
        query = "SELECT sequence, hold FROM charge WHERE account = ? AND sequence BETWEEN ? AND ?"
        return dict(
            self._db.execute(f"{query} AND NOT line", (self.kept(account).key, first, last))
        )

    def charge_of_hold(self, accounts: Iterable[AccountId], hold: bytes) -> int | None:
        """Returns the sequence number of a hold's last kept charge in one of the accounts."""
        query = (
            "SELECT max(sequence) FROM charge INDEXED BY charge_by_hold WHERE account = ?1 "
            "AND substr(hold, 1, 4) = substr(?2, 1, 4) AND hold = ?2 AND hold != x''"
        )
        found = (self._db.execute(query, (self.kept(x).key, hold)).fetchone()[0] for x in accounts)
        return max(filter(None, found), default=None)

    def day_of(self, account: AccountId, sequence: int) -> tuple[int, int]:
        """Returns the bounds of the day of the last charge up to a sequence number, or zeros."""
        query = "SELECT max(start_ns) FROM daily_model WHERE account = ? AND sequence <= ?"
        (found,) = self._db.execute(query, (self.kept(account).key, sequence)).fetchone()
        return (0, 0) if found is None else _sums.day_span(in_zone(found).date(), self.zone)


@dataclass(frozen=True, slots=True)
class SlimSync(Sync):
    """Trims while it reads, compares without postings, and resumes stale accounts."""

    projection: SlimProjection

    def _differing(
        self, accounts: Sequence[AccountId]
    ) -> Generator[None, None, tuple[AccountId, ...]]:
        awaited, version = self.projection.awaited, self.projection.data_version()
        yield from self._await_balances(accounts)
        has_other_writer = self.projection.data_version() != version
        for account in [each for each in accounts if each in awaited and has_other_writer]:
            # Another process may have booked the matching entry, so repeat as the only writer.
            with self.projection._transaction():  # noqa: SLF001
                for _ in self._await_balances([account]):
                    pass
        return tuple(each for each in accounts if each in awaited)

    def _await_balances(self, accounts: Sequence[AccountId]) -> Iterator[None]:
        """Books until each account has had the ledger's present balances, or its history ends."""
        awaited = self.projection.awaited
        before = [self.projection.followed(account) for account in accounts]
        for row, state in zip(self._rows(accounts), before, strict=True):
            if state and state.columns == _columns(row):
                awaited.pop(row.account, None)
                continue
            awaited[row.account] = _columns(row)
            for _ in self._sync_account(row.account):
                if row.account not in awaited:
                    break
                yield

    def _sync_account(self, account: AccountId) -> Iterator[None]:
        for _ in Sync._sync_account(self, account):  # noqa: SLF001 - slots break `super()`
            self.projection.trim(account)
            yield
        self.projection.trim(account)

    def _bookable_state(self, account: AccountId) -> Followed | None:
        projection = self.projection
        while True:
            with projection.snapshot():
                state, is_stale = projection.followed(account), projection.kept(account).is_stale
            if state is None or not is_stale:
                return state
            self._require_history(account, projection.last_resume_point(account)[0])
            projection.resume(state)

    def _require_history(self, account: AccountId, from_ns: int) -> None:
        """Raises unless the key and the archive allow reading again what `resume` removes."""
        self._rows([account])
        token = b""
        while True:
            page = self.client.history.page(
                account,
                wanted=HistoryFilter(since_ns=from_ns),
                oldest_first=True,
                page_size=1,
                page_token=token,
                signer=self.signer,
                deadline_s=self.deadline_s,
            )
            if page.records or not (token := page.page_token):
                return

    def _matches(self, account: AccountId, entry: HistoryRecord) -> list[bool]:
        with self.projection.snapshot():
            tables, at_ns = self.projection.kept(account), entry.timestamp_ns
            if at_ns >= tables.postings_from_ns:
                return Sync._matches(self, account, entry)  # noqa: SLF001
            is_charge = _sums.next_charge_ns(tables, at_ns) == at_ns
            return [_sums.next_sequence(tables, at_ns) == entry.sequence] if is_charge else []


def sync_of(client: Client, projection: Projection, signer: Signer | None = None) -> Sync:
    """Returns the `Sync` for the kind of projection."""
    if isinstance(projection, SlimProjection):
        return SlimSync(client, projection, signer)
    return Sync(client, projection, signer)
