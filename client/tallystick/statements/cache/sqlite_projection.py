"""The projection: a local SQLite cache of accounts' postings and usage, built from their histories.

Each history entry is applied exactly once. One transaction writes its postings, usage, sums, hold
details, the account's new balances, the balances of its UTC day, and the resume point. The file is
therefore consistent after a crash, and reapplying a page has no effect. All data derives from the
history, so the same rows are rebuilt after `forget`.

A statement reads only the last daily balance before its period, and the postings since.

Amounts (u128) and signed quantities do not fit SQLite's integers, so they are stored as 16
big-endian bytes and summed in Python. Times and sequence numbers above 2^63 (the year 2262) are
rejected. The files of earlier releases are converted when they are opened. Reading what a slim
file has deleted raises `ConfigurationError`.

The file is in WAL mode, so readers and the writer never wait for each other.
"""

import sqlite3
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import astuple, dataclass
from datetime import timedelta
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from tallystick.errors import ConfigurationError, TallystickError
from tallystick.reading.history import AnyRecord, HistoryRecord
from tallystick.reading.posting import Posting, Side
from tallystick.statements.cache import _corrections, _layouts, _migrations, _sums
from tallystick.statements.cache._booking import Batch
from tallystick.statements.cache._postings import PeriodRows
from tallystick.statements.cache._tables import Tables, not_kept
from tallystick.statements.cache._third_parties import read_third_parties
from tallystick.statements.statement import Columns, Statement, break_down, sum_up
from tallystick.statements.usage import Usage
from tallystick_ledger.ids import (
    AccountId,
    LedgerId,
    PrincipalId,
    SequenceNumber,
    TimestampNs,
    UnitId,
)
from tallystick_ledger.limits import MAX_AMOUNT

DAY_NS: Final = 86_400 * 1_000_000_000
_MAX_INTEGER: Final = 2**63 - 1
_BUSY_S: Final = 120  # long enough for another process to migrate a large file
_BUSY_RETRY: Final = timedelta(milliseconds=10)
# In WAL mode, NORMAL can lose the last pages in a power failure, and they are then read again.
# The page count is SQLite's maximum, which gives 17.6 TB.
_PRAGMAS: Final = """
PRAGMA synchronous = NORMAL; PRAGMA temp_store = MEMORY;
PRAGMA wal_autocheckpoint = 16384; PRAGMA journal_size_limit = 67108864;
PRAGMA max_page_count = 4294967294;
"""
_BOOKING_CACHE: Final = "PRAGMA cache_size = -16384"  # in KiB; readers keep the default of 2 MB
_AMOUNT_BYTES: Final = 16

_REWIND: Final = """
DELETE FROM posting WHERE account = :account AND timestamp_ns >= :ns;
DELETE FROM usage WHERE account = :account AND timestamp_ns >= :ns;
DELETE FROM day WHERE account = :account AND day > :day;
UPDATE day SET columns = :columns WHERE account = :account AND day = :day;
UPDATE account SET resume_ns = :ns, next_sequence = 0, columns = :columns, checked_ns = 0
WHERE account = :account
"""
_SELECT_GIVEN: Final = """
SELECT DISTINCT counterparty FROM posting INDEXED BY posting_of_grant
WHERE account = ? AND cause = 'GRANT' AND side = 'debit'
"""


class ProjectionDamaged(TallystickError):  # noqa: N818 - a public name
    """The local cache of postings (the projection) is inconsistent with itself or with the
    ledger.
    """

    code = "PROJECTION_DAMAGED"
    default_advice = "Rebuild it from the ledger with --rebuild."


@dataclass(frozen=True, slots=True)
class Followed:
    """An account that the local cache tracks, with its balances and how far its history has been
    applied.

    Entries before `next_sequence` have been applied, and those from `resume_ns` on have not.
    """

    account: AccountId
    owner: PrincipalId
    unit: UnitId
    resume_ns: TimestampNs
    next_sequence: SequenceNumber
    columns: Columns


class Projection:
    """An SQLite database of postings and usage, built from account histories.

    Use an instance from one thread only. Several processes can open the same file.
    """

    def __init__(self, path: Path | str, ledger_id: LedgerId) -> None:
        """Opens or creates the projection database at `path`, which may be `:memory:`.

        Raises:
            ConfigurationError: The file cannot be opened, is for another ledger, or is too new.
        """
        self._ledger_id = ledger_id
        self.path: Final = path
        try:
            if str(path) != ":memory:" and not Path(path).exists():
                Path(path).touch(mode=0o600)
            self._db = sqlite3.connect(path, timeout=_BUSY_S, isolation_level=None)
            self._db.executescript(_PRAGMAS)
            with self.snapshot():
                version, has_fence = self._schema_version(), _migrations.has_fence(self._db)
            self._enable_wal()
            if has_fence:
                with self._transaction():
                    _migrations.drop_fence(self._db)
            if version <= _migrations.LAST_OLD_VERSION:
                with self._transaction():
                    self._upgrade()
            elif version == _layouts.CONSOLE.version:
                # Release 0.9.0 stored its slim files with the same version.
                self._rebook_returned_transfers()
        except (sqlite3.Error, OSError) as error:
            raise ConfigurationError(f"Failed to open {path}: {error}.") from error

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        self._db.close()

    def _schema_version(self) -> int:
        """Returns the file's schema version, or 0 if the file is empty."""
        tables = {name for (name,) in self._db.execute("SELECT name FROM sqlite_master")}
        if not tables:
            return 0
        if "meta" not in tables:
            raise ConfigurationError(
                f"{self.path} is not a projection database.", advice="Choose another file."
            )
        ((version, ledger),) = self._db.execute("SELECT version, ledger FROM meta").fetchall()
        if version > _layouts.FULL.version:
            advice = "Upgrade tallystick. Keep the file, which the newer version still uses."
            raise ConfigurationError(f"{self.path} was created by a newer version.", advice=advice)
        if ledger != self._ledger_id:
            raise ConfigurationError(
                f"{self.path} belongs to a different ledger, {ledger.hex()}.",
                advice="Choose another file.",
            )
        return int(version)

    def _enable_wal(self) -> None:
        """Switches to WAL mode, for which SQLite does not always wait for other connections."""
        deadline = time.monotonic() + _BUSY_S
        while True:
            try:
                self._db.execute("PRAGMA journal_mode = WAL").fetchall()
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode != sqlite3.SQLITE_BUSY or time.monotonic() > deadline:
                    raise
                time.sleep(_BUSY_RETRY.total_seconds())
            else:
                return

    def _create(self) -> None:
        _layouts.FULL.create(self._db, self._ledger_id)

    def _upgrade(self) -> None:
        version = self._schema_version()  # another process may have upgraded the file by now
        if version == 0:
            self._create()
        else:
            _migrations.upgrade_full_file(self._db, version, self._ledger_id, self)

    def _rebook_returned_transfers(self) -> None:
        """Corrects the refunds of transfers that releases up to 0.9.0 booked as refunds of charges.

        Each account is first checked by a read, so that a correct file needs no write lock.
        """
        for account in self.accounts():
            with self.snapshot():
                is_misbooked = _corrections.find_misbooked(Tables(self._db, account))
            if is_misbooked:
                with self._transaction():
                    _corrections.rebook(Tables(self._db, account))

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        if self._db.in_transaction:
            yield
            return
        self._db.execute("BEGIN IMMEDIATE")
        with self._db:  # commits, or rolls back on error
            yield

    @contextmanager
    def snapshot(self) -> Iterator[sqlite3.Connection]:
        """Makes all reads in the block see the same state, while other processes write.

        Blocks can be nested, and must not write. The tables behind the yielded connection are
        internal.
        """
        if self._db.in_transaction:
            yield self._db
            return
        self._db.execute("BEGIN")
        with self._db:
            yield self._db

    # -- booking ---------------------------------------------------------------------------------

    def add(self, account: AccountId, owner: PrincipalId, unit: UnitId) -> None:
        """Starts tracking an account, unless it is already tracked."""
        with self._transaction():
            self._db.execute(
                "INSERT OR IGNORE INTO account (account, owner, unit, resume_ns, next_sequence, "
                "columns) VALUES (?, ?, ?, 0, 0, ?)",
                (account, owner, unit, _pack_columns(Columns())),
            )
            Tables(self._db, account).encode(account, add=True)

    def forget(self, account: AccountId) -> None:
        """Deletes an account's cached data. The data can be rebuilt from the ledger."""
        with self._transaction():
            keys = account, Tables(self._db, account).key
            for table in self._tables():
                self._db.execute(f"DELETE FROM {table} WHERE account IN (?, ?)", keys)  # noqa: S608

    def _tables(self) -> list[str]:
        """Returns the tables that have rows of accounts."""
        query = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT IN ('meta', 'id')"
        return [name for (name,) in self._db.execute(query)]

    def _require_postings(self, account: AccountId, from_ns: int) -> None:
        if max(0, from_ns) < (kept_ns := Tables(self._db, account).postings_from_ns):
            raise not_kept("postings", kept_ns)

    def rewind(self, state: Followed, from_ns: int) -> None:
        """Undoes an account's entries from `from_ns` on, which a restore of the ledger has lost.

        Does nothing if another process has changed the account since `state` was read.
        """
        account = state.account
        with self._transaction():
            if self._require(account).resume_ns != state.resume_ns:
                return
            columns = _pack_columns(self.columns_at(account, from_ns))
            lost = account, from_ns, _MAX_INTEGER
            Batch(self._db, account).undo(self.postings(*lost), self.usages(*lost))
            _sums.remove_from(Tables(self._db, account), from_ns)
            values = {"account": account, "ns": from_ns, "day": from_ns // DAY_NS}
            for statement in _REWIND.split(";"):
                self._db.execute(statement, values | {"columns": columns})

    def followed(self, account: AccountId) -> Followed | None:
        row = self._db.execute("SELECT * FROM account WHERE account = ?", (account,)).fetchone()
        if row is None:
            return None
        _, owner, unit, resume_ns, next_sequence, columns, *_ = row
        return Followed(account, owner, unit, resume_ns, next_sequence, _unpack_columns(columns))

    def book(
        self, account: AccountId, entries: Iterable[HistoryRecord], next_sequence: int
    ) -> None:
        """Applies history entries in one transaction, skipping those already applied.

        Args:
            account: An account that was added with `add`.
            entries: The entries, oldest first, with no gaps from `resume_ns` on.
            next_sequence: The sequence number up to which the history is then complete.

        Raises:
            UnknownMovement: An entry is not supported.
            ProjectionDamaged: A balance would be out of range.
        """
        self._book(account, entries, next_sequence)

    def _book(self, account: AccountId, entries: Iterable[AnyRecord], next_sequence: int) -> None:
        self._db.execute(_BOOKING_CACHE)
        with self._transaction():
            state = self._require(account)
            resume_ns, new = int(state.resume_ns), []
            for entry in entries:
                if entry.timestamp_ns >= resume_ns:
                    resume_ns = entry.timestamp_ns + 1
                    new.append(entry)
            if new:
                _integer(max(resume_ns - 1, *(each.sequence for each in new)))
                self._apply(state, new)
            self._db.execute(
                "UPDATE account SET next_sequence = max(next_sequence, ?) WHERE account = ?",
                (next_sequence, account),
            )

    def _apply(self, state: Followed, entries: Sequence[AnyRecord]) -> None:
        """Books one or more new entries."""
        changes = self._write_entries(state, entries, postings_from_ns=0)
        days = {at_ns // DAY_NS: balances for at_ns, balances in changes.items()}
        self._db.executemany(
            "INSERT OR REPLACE INTO day VALUES (?, ?, ?)",
            [(state.account, day, _pack_columns(Columns(*last))) for day, last in days.items()],
        )

    def _write_entries(
        self, state: Followed, entries: Sequence[AnyRecord], postings_from_ns: int
    ) -> dict[int, tuple[int, ...]]:
        """Writes the entries' rows and the account's new state. Returns the balances after each
        entry that has postings, by its time.
        """
        batch, debit = Batch(self._db, state.account), Side.DEBIT
        balances = list(astuple(state.columns))
        changes: dict[int, tuple[int, ...]] = {}
        for entry in entries:
            at_ns = entry.timestamp_ns
            for side, pending, posted in batch.add(entry, needs_postings=at_ns >= postings_from_ns):
                at = 0 if side is debit else 2
                balances[at] += pending
                balances[at + 1] += posted
                changes[at_ns] = tuple(balances)
        batch.write()
        self._db.execute(
            "UPDATE account SET resume_ns = ?, columns = ? WHERE account = ?",
            (entries[-1].timestamp_ns + 1, _pack_columns(Columns(*balances)), state.account),
        )
        return changes

    def note_check(self, account: AccountId, log_time_ns: int, *, agrees: bool) -> None:
        """Stores the result of comparing an account's balances with the ledger's."""
        self._db.execute(
            "UPDATE account SET checked_ns = ?, agrees = ? WHERE account = ? AND checked_ns <= ?",
            (log_time_ns, agrees, account, log_time_ns),
        )

    def _require(self, account: AccountId) -> Followed:
        state = self.followed(account)
        if state is None:
            raise LookupError(f"account {account.hex()} is not in the SQLite projection database")
        return state

    # -- reading ---------------------------------------------------------------------------------

    def accounts(self) -> list[AccountId]:
        """Returns the IDs of all tracked accounts, sorted."""
        rows = self._db.execute("SELECT account FROM account ORDER BY account")
        return [AccountId(account) for (account,) in rows]

    def postings(self, account: AccountId, from_ns: int, to_ns: int) -> Iterator[Posting]:
        """Yields an account's postings in `[from_ns, to_ns)`, in order."""
        yield from self._period(account, from_ns, to_ns).postings()

    def usages(self, account: AccountId, from_ns: int, to_ns: int) -> Iterator[Usage]:
        """Yields an account's usage in `[from_ns, to_ns)`, in order."""
        yield from self._period(account, from_ns, to_ns).usages()

    def _period(self, account: AccountId, from_ns: int, to_ns: int) -> PeriodRows:
        self._require_postings(account, from_ns)
        return PeriodRows(self._db, account, min(from_ns, _MAX_INTEGER), min(to_ns, _MAX_INTEGER))

    def last_sequence(self, account: AccountId, before_ns: int) -> int:
        """Returns the sequence number of the last posting before a time, or 0."""
        row = self._db.execute(
            "SELECT sequence FROM posting WHERE account = ? AND timestamp_ns < ? "
            "ORDER BY timestamp_ns DESC LIMIT 1",
            (account, min(before_ns, _MAX_INTEGER)),
        ).fetchone()
        return 0 if row is None else int(row[0])

    def time_after(self, account: AccountId, sequence: int) -> int:
        """Returns the time just after the last posting up to a sequence number, or 0."""
        row = self._db.execute(
            "SELECT timestamp_ns + 1 FROM posting WHERE account = ? AND sequence <= ? "
            "ORDER BY timestamp_ns DESC LIMIT 1",
            (account, sequence),
        ).fetchone()
        return 0 if row is None else int(row[0])

    def counterparty(self, account: AccountId, origin: bytes) -> bytes:
        """Returns the other account of a hold or channel, or empty bytes if unknown."""
        row = self._db.execute(
            "SELECT counterparty FROM origin WHERE account = ? AND origin = ?", (account, origin)
        ).fetchone()
        return b"" if row is None else bytes(row[0])

    def sponsored(self, account: AccountId) -> dict[AccountId, AccountId]:
        """Maps each grant that paid this account to the first account that it paid for."""
        with self.snapshot():
            grants = read_third_parties(Tables(self._db, account)).grants
        return {AccountId(grant): AccountId(payer) for grant, payer in grants.items()}

    def returns_transfer(self, account: AccountId, sequence: int) -> bool:
        """Whether a record refunds one of the account's transfers, rather than a charge."""
        query = "SELECT kind FROM charge WHERE account = ? AND sequence = ? AND cited"
        row = self._db.execute(query, (Tables(self._db, account).key, sequence)).fetchone()
        return row is not None and row[0] == _sums.EntryKind.TRANSFER

    def given(self, account: AccountId) -> set[AccountId]:
        """Returns the accounts of the grants that this account funded."""
        self._require_postings(account, 0)
        rows = self._db.execute(_SELECT_GIVEN, (account,))
        return {AccountId(grant) for (grant,) in rows}

    def columns_at(self, account: AccountId, at_ns: int) -> Columns:
        """Returns an account's balances just before `at_ns`."""
        self._require_postings(account, 0)
        day = min(at_ns, _MAX_INTEGER) // DAY_NS
        row = self._db.execute(
            "SELECT columns FROM day WHERE account = ? AND day < ? ORDER BY day DESC LIMIT 1",
            (account, day),
        ).fetchone()
        columns = Columns() if row is None else _unpack_columns(row[0])
        for _, total in self._period(account, day * DAY_NS, at_ns).posting_totals():
            columns = columns.after(total)
        return columns

    def statement(
        self, account: AccountId, from_ns: int, to_ns: int, *, log_time_ns: int = 0
    ) -> Statement:
        """Returns a tracked account's statement for `[from_ns, to_ns)`.

        `log_time_ns` is the log time from GetStatus, read before the account was updated.
        """
        with self.snapshot():
            state = self._require(account)
            is_all = to_ns >= state.resume_ns
            rows = self._period(account, from_ns, to_ns)
            return Statement(
                account,
                state.owner,
                state.unit,
                from_ns,
                to_ns,
                log_time_ns >= to_ns,
                self.columns_at(account, from_ns),
                state.columns if is_all else self.columns_at(account, to_ns),
                break_down(rows.posting_totals()),
                sum_up(rows.usage_totals()),
            )

    def passed(self, account: AccountId, since: Columns, from_ns: int) -> Iterator[Columns]:
        """Yields the starting balances `since`, followed by the balances after each posting from
        `from_ns` on.
        """
        yield since
        for posting in self.postings(account, from_ns, _MAX_INTEGER):
            since = since.after(posting)
            yield since

    def rows(self) -> list[tuple[object, ...]]:
        """Returns every row of every table, for comparing projections."""
        found: list[tuple[object, ...]] = []
        for table in (*self._tables(), "meta"):
            rows = self._db.execute(f"SELECT * FROM {table}")  # noqa: S608 - one of ours
            found += [(table, *row) for row in rows]
        return found


def _integer(value: int) -> int:
    if value > _MAX_INTEGER:
        raise ProjectionDamaged(
            f"{value} is too large for the SQLite projection database, whose limit is 2^63."
        )
    return value


def _pack_columns(columns: Columns) -> bytes:
    values = (
        columns.debits_pending,
        columns.debits_posted,
        columns.credits_pending,
        columns.credits_posted,
    )
    if not all(0 <= value <= MAX_AMOUNT for value in values):
        raise ProjectionDamaged(
            "Balance out of range: the account's debit and credit totals would be between "
            f"{min(values)} and {max(values)}."
        )
    return b"".join(value.to_bytes(_AMOUNT_BYTES, "big") for value in values)


def _unpack_columns(data: bytes) -> Columns:
    starts = range(0, 4 * _AMOUNT_BYTES, _AMOUNT_BYTES)
    return Columns(*(int.from_bytes(data[at : at + _AMOUNT_BYTES], "big") for at in starts))
