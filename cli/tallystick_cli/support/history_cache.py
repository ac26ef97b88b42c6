"""Chooses, opens and updates the local caches of account history."""

import gc
import logging
import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from enum import Enum
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import typer

from tallystick.errors import ArchiveUnavailable, ConfigurationError
from tallystick.limits import LOCAL_LOG_NS
from tallystick.statements import reports
from tallystick.statements.cache.projection_sync import Compared
from tallystick.statements.cache.sqlite_projection import DAY_NS, Projection, ProjectionDamaged
from tallystick.statements.internal import RecentProjection, Retention, SlimProjection, sync_of
from tallystick.texts.escaping import for_terminal
from tallystick.texts.text_files import locked
from tallystick_cli.support.collector import without_gc
from tallystick_cli.support.progress import progress
from tallystick_cli.support.report_period import FILE_NAME, SLIM_FILE_NAME
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId
from tallystick_ledger.state_rows import AccountFlags

# Each step rewrites most pages of the indexes with random keys, so a command takes long steps.
_STEP_MS: Final = 3_000
_DAMAGE_CODES: Final = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


class Cache(Enum):
    """A cache beside the profile, by its file name. Only the full cache has postings."""

    FULL = FILE_NAME
    SLIM = SLIM_FILE_NAME

    def path(self, opened: Session) -> Path:
        return opened.directory / self.value

    def is_writable(self, opened: Session) -> bool:
        paths = opened.directory, self.path(opened)
        return all(os.access(each, os.W_OK) for each in paths if each.exists())

    def open(self, opened: Session, path: Path | None = None) -> Projection:
        """Opens or creates this cache at `path`, or by default beside the profile."""
        path = path or self.path(opened)
        ledger_id, genesis = opened.client.ledger_id, opened.client.genesis
        if self is Cache.FULL:
            return Projection(path, ledger_id)
        # The first None keeps charges of any age. The slim cache stores sums by day, and the time
        # zone of those days is fixed, because a change would sum all charges again.
        retention = Retention(None, "UTC", genesis.hold_retention_ns if genesis else None)
        return SlimProjection(path, ledger_id, retention)


def caches_for_bills(opened: Session, accounts: list[AccountId]) -> list[Cache]:
    """Returns the cache for a report that needs no postings, and then any alternative.

    That is the full cache if it tracks all accounts, unless the slim one is further ahead. Grants'
    accounts do not count, because they come and go.
    """
    full, slim = (_resume_times(each.path(opened), accounts) for each in (Cache.FULL, Cache.SLIM))
    if not full:
        return [Cache.SLIM]
    rows = opened.client.accounts.get_many(accounts)
    own = [row.account for row in rows if row and not row.flags & AccountFlags.GRANT] or accounts
    if all(each in full for each in own) and sum(full[x] - slim.get(x, 0) for x in own) >= 0:
        return [Cache.FULL, Cache.SLIM] if slim else [Cache.FULL]
    return [Cache.SLIM, Cache.FULL]


def _resume_times(path: Path, accounts: list[AccountId]) -> dict[AccountId, int]:
    """Returns how far a cache has read each of the accounts that it tracks, without locking or
    upgrading it. A missing or unreadable file tracks none.
    """
    try:
        # A read-only connection would leave the WAL's files behind.
        with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=rw", uri=True)) as db:
            times = dict(db.execute("SELECT account, resume_ns FROM account"))
    except sqlite3.Error:
        return {}
    return {each: times[each] for each in accounts if each in times}


@contextmanager
def open_projection(
    opened: Session, accounts: list[AccountId], cache: Cache = Cache.FULL, *, rebuild: bool
) -> Iterator[Projection]:
    """Opens and locks a cache. If `rebuild` is true, first clears the data of `accounts`.

    Commands share the lock. A rebuild takes it exclusively, so that other commands never see a
    partly rebuilt cache. A rebuild also replaces a damaged file. If the cache cannot be written, an
    empty temporary cache is opened instead.
    """
    with ExitStack() as stack:
        path = cache.path(opened)
        if not cache.is_writable(opened):
            note = f"Cannot write {path}, so the whole history is read into a temporary cache."
            typer.echo(for_terminal(note), err=True)
            path = Path(stack.enter_context(TemporaryDirectory()), path.name)
        stack.enter_context(explaining_errors(path))
        stack.enter_context(locked(path, is_shared=not rebuild))
        if rebuild and path.exists() and _is_damaged(path):
            for suffix in ("-wal", "-shm", ""):
                Path(f"{path}{suffix}").unlink(missing_ok=True)
        made = stack.enter_context(cache.open(opened, path))
        for account in accounts if rebuild else ():
            made.forget(account)
        yield made


def _is_damaged(path: Path) -> bool:
    """Returns whether the file is corrupt or no SQLite database. Other SQLite errors are raised.

    The integrity check stops at the first problem that it finds.
    """
    try:
        with closing(sqlite3.connect(path)) as db:
            return db.execute("PRAGMA integrity_check(1)").fetchall() != [("ok",)]
    except sqlite3.DatabaseError as error:
        if _primary_code(error) not in _DAMAGE_CODES:
            raise
        return True


def _primary_code(error: BaseException | None) -> int:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


@contextmanager
def explaining_errors(path: Path) -> Iterator[None]:
    """Converts the errors of a damaged cache or a full disk to errors with advice."""
    try:
        yield
    except (sqlite3.DatabaseError, ConfigurationError) as error:
        # The cache wraps some SQLite errors in a ConfigurationError, which has them as its cause.
        cause = error if isinstance(error, sqlite3.DatabaseError) else error.__cause__
        if _primary_code(cause) in _DAMAGE_CODES:
            raise ProjectionDamaged(
                f"The cache {path} is damaged: {cause}.",
                advice="Run a report with --rebuild, or delete the file.",
            ) from error
        if _primary_code(cause) in {sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR}:
            raise ConfigurationError(
                f"Failed to write the cache {path}: {cause}.",
                advice="Free some space on its disk, and run the command again. It will resume.",
            ) from error
        raise


@contextmanager
def current_projection(
    opened: Session,
    accounts: list[AccountId],
    from_ns: int,
    caches: Sequence[Cache] = (Cache.FULL,),
    *,
    rebuild: bool,
) -> Iterator[tuple[Projection, Compared]]:
    """Yields an updated cache and its comparison with the ledger, for a report from `from_ns` on.

    If the update needs an unreachable archive, the next of `caches` is tried, and finally a
    temporary cache of the recent log. A rebuild uses only the first.

    Raises:
        ArchiveUnavailable: The report itself needs the archive.
    """
    for other in caches[1:] if rebuild else ():
        note = f"Later bills may use {other.value}, which is not rebuilt. If in doubt, delete it."
        typer.echo(note, err=True)
    for cache in caches[:1] if rebuild else caches:
        with open_projection(opened, accounts, cache, rebuild=rebuild) as kept:
            try:
                compared = _update(opened, kept, accounts)
            except ArchiveUnavailable as error:
                unavailable = error
                continue
            yield kept, compared
            return
    now_ns = opened.client.now_ns()
    since_ns = max(now_ns - LOCAL_LOG_NS, opened.client.status().first_local_ns)
    report_ns = min(from_ns, now_ns)
    if from_ns < since_ns + DAY_NS:
        raise unavailable
    with (
        TemporaryDirectory() as directory,
        RecentProjection(Path(directory) / FILE_NAME, opened.client, since_ns, report_ns) as recent,
    ):
        if not recent.load(accounts):
            raise unavailable
        logging.getLogger("tallystick").warning(
            "The ledger's archive is unreachable. The opening balances are derived from the "
            "present ones, so the comparison with the ledger cannot reveal a missing record."
        )
        yield recent, _update(opened, recent, accounts)


def _update(opened: Session, kept: Projection, accounts: list[AccountId]) -> Compared:
    def on_progress(account: AccountId, next_sequence: int) -> None:
        bar.show(account, next_sequence)
        gc.collect()  # or a reference cycle would keep every page in memory

    with ExitStack() as stack, without_gc():
        bar = _ProgressBar(opened, stack)
        sync = replace(sync_of(opened.client, kept), on_progress=on_progress, step_ms=_STEP_MS)
        log_time_ns, differing = sync.finish_comparison(accounts)
    if isinstance(kept, SlimProjection):  # no statement can check its sums
        differing = tuple(
            x for x in accounts if x in differing or not reports.check(kept, x).agrees
        )
    return Compared(log_time_ns, differing)


class _ProgressBar:
    """Shows how much of the log has been read for the current account, and the time left."""

    def __init__(self, opened: Session, stack: ExitStack) -> None:
        self._opened, self._stack = opened, stack
        self._account: AccountId | None = None
        self._first = self._end = 0

    def show(self, account: AccountId, next_sequence: int) -> None:
        if account != self._account or not self._first <= next_sequence < self._end:
            self._stack.close()
            self._account, self._first = account, next_sequence
            self._end = self._opened.client.history.cursor().next_sequence
            label = f"reading {self._opened.book.account_name(account)}"
            self._update = self._stack.enter_context(progress(label))
        self._update(next_sequence - self._first, self._end - self._first)
