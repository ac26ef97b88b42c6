"""Keeps the projection current for the providers' accounts, and runs queries on it.

Each account is read with its owner's METER key, so the console needs no AUDIT key.

One thread makes *rounds*, in which it reads one small page of each account. An account that has
more, or whose read times out, joins the *backlog*. A second thread reads those accounts in turn, a
page at a time, so that no account delays another.
"""

import logging
import sqlite3
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from enum import StrEnum
from itertools import islice
from pathlib import Path
from queue import SimpleQueue
from typing import Final, TypeVar

from tallystick import (
    AccessDenied,
    AccountId,
    Client,
    ConnectionFailed,
    HistoryFilter,
    InvalidArgument,
    Kind,
    Outcome,
    Signer,
    TallystickError,
)
from tallystick.statements import reports
from tallystick.statements.cache.sqlite_projection import Followed, Projection, ProjectionDamaged
from tallystick.statements.internal import ChargeReader, Retention, SlimProjection, SlimSync
from tallystick.statements.reports import EntryKind, Selection
from tallystick_console import limits
from tallystick_gateway.problems.errors import log_bug
from tallystick_proto.clock import MonotonicEvent

_LOG: Final = logging.getLogger("tallystick.console")
_T = TypeVar("_T")
FILE_NAME: Final = "console.sqlite"
_KINDS: Final = {
    EntryKind.CHARGE: (Kind.CAPTURE, Kind.METER, Kind.VOUCHER, Kind.CHANNEL_CLOSE, Kind.PAY_CLAIM),
    EntryKind.CORRECTION: (Kind.REFUND, Kind.REPRICE, Kind.DISPUTE_ANSWER),
}


class BalanceCheck(StrEnum):
    """Whether sums agree with the ledger's balances. Listed from the best to the worst."""

    AGREES = "agrees"
    PARTIAL = "partial"  # a provider has revoked its key, so its account cannot be compared
    BEHIND = "behind"
    DIFFERS = "differs"


class ProjectionSync:
    def __init__(
        self,
        client: Client,
        directory: Path,
        signers: Callable[[], Mapping[AccountId, Signer]],
        save_lost: Callable[[SlimProjection, Followed, int], None],
        retention: Retention | None = None,
    ) -> None:
        """`signers` returns the accounts to follow, each with a key that can read it. `save_lost`
        is `Sync.before_rewind`.
        """
        self._save_lost = save_lost
        self._client = client
        self._retention = retention or Retention()
        self._path = directory / FILE_NAME
        self.signers = signers
        self._local = threading.local()
        self._readers = ThreadPoolExecutor(limits.REPORT_THREADS, "report")
        self._exporter = ThreadPoolExecutor(1, "export")  # so that no page waits for an export
        self._lister = ThreadPoolExecutor(1, "list")  # so that no CSV file waits for an invoice
        self._backlog: set[AccountId] = set()
        self._queue = SimpleQueue[tuple[AccountId, Signer, Iterator[None] | None]]()
        self._epochs: dict[AccountId, int] = {}  # of unreadable accounts
        self._started_at = 0.0  # of the latest round
        self._checks: dict[AccountId, tuple[BalanceCheck, float]] = {}
        self._problems: dict[AccountId | None, str] = {}
        self._wake = MonotonicEvent()
        self._round = threading.Condition()
        self._current_at = 0.0  # when the last finished round started

    def run(self) -> None:
        """Makes rounds until the process ends."""
        while True:
            self._wake.clear()
            self.sync_all_accounts()
            self._wake.wait(limits.FOLLOW_EVERY_S)

    def sync_all_accounts(self) -> None:
        self._started_at = time.monotonic()
        self._step(None, self._compare_all())
        with self._round:
            self._current_at = self._started_at
            self._round.notify_all()
        if not self._backlog:
            with suppress(sqlite3.Error, TallystickError):  # the next round reports it
                self._projection().compact()

    def run_backlog(self) -> None:
        while True:
            self.read_backlog_page()

    def read_backlog_page(self) -> None:
        """Waits for an account in the backlog, and reads its next page."""
        account, signer, steps = self._queue.get()
        started_at = self._started_at
        with self._round:  # SQLite's lock is not fair, so a running round goes first
            self._round.wait_for(lambda: self._current_at >= started_at, limits.LEDGER_DEADLINE_S)
        steps = steps or self._compare(account, signer, limits.BACKLOG_DEADLINE_S)
        if not self._step(account, steps):
            with self._round:
                self._backlog.remove(account)
                self._round.notify_all()
        elif self._problems[account]:
            time.sleep(limits.BACKLOG_RETRY_S)
            self._queue.put((account, signer, None))
        else:
            self._queue.put((account, signer, steps))

    def refresh(self, wait_s: float = limits.FRESH_WAIT_S) -> None:
        """Waits at most `wait_s` until the projection has what the ledger has now."""
        now = time.monotonic()
        self._wake.set()
        with self._round:
            self._round.wait_for(lambda: self._current_at >= now, wait_s)

    def submit(
        self, query: Callable[[SlimProjection], _T], *, is_export: bool = False
    ) -> Future[_T]:
        """Starts a query in one of the threads that own a connection."""
        threads = self._exporter if is_export else self._readers
        return threads.submit(lambda: query(self._projection()))

    def read(self, query: Callable[[SlimProjection], _T], *, is_export: bool = False) -> _T:
        return self.submit(query, is_export=is_export).result()

    def charges(self, *, is_export: bool = False) -> ChargeReader:
        """Returns a reader of single charges, also of those that the projection has deleted."""
        read = self._read_export_page if is_export else self.read
        return ChargeReader(self._client, read, self.signers())

    def _read_export_page(self, query: Callable[[SlimProjection], _T]) -> _T:
        return self._lister.submit(lambda: query(self._projection())).result()

    def agreement(self, accounts: Iterable[AccountId], since: float | None = None) -> BalanceCheck:
        """Returns the worst result of the latest comparisons, which must be recent, or have started
        after the monotonic time `since`. Call it before reading sums: a later comparison does not
        vouch for them.
        """
        found, oldest = {BalanceCheck.AGREES}, since or time.monotonic() - limits.STALE_AFTER_S
        for account in accounts:
            state, checked_at = self._checks.get(account, (BalanceCheck.BEHIND, oldest))
            found |= {state, BalanceCheck.BEHIND} if checked_at <= oldest else {state}
        return max(found, key=[*BalanceCheck].index)

    def incomplete_reason(self, selection: Selection, since: float | None = None) -> str:
        """Waits for a comparison. Returns why the selected charges may be incomplete or wrong, or
        an empty string. `since` is as for `agreement`.
        """
        deadline = time.monotonic() + limits.LEDGER_DEADLINE_S
        self.refresh(limits.LEDGER_DEADLINE_S)
        busy = self._backlog.intersection(selection.accounts)
        complete = {each for each in busy if not self._has_unread(each, selection)}
        with self._round:
            awaited, left_s = busy - complete, deadline - time.monotonic()
            self._round.wait_for(lambda: self._backlog.isdisjoint(awaited), left_s)
        if awaited - self._backlog:  # their comparisons may have started too early
            self.refresh(limits.LEDGER_DEADLINE_S)
        for account in selection.accounts:
            state = self.agreement([account], since)
            if state is BalanceCheck.DIFFERS:
                return f"the sums of account {account.hex()} differ from the ledger"
            if state is BalanceCheck.BEHIND and account not in complete:
                cause = self._problems.get(account) or self._problems.get(None) or "still reading"
                return f"the sums of account {account.hex()} are behind the ledger ({cause})"
        return ""

    def _has_unread(self, account: AccountId, selection: Selection) -> bool:
        """Whether an account's backlog may have selected charges. Nodes skip other kinds of records
        by index, so a flood of transfers blocks neither refunds nor exports.
        """
        state = self.read(lambda projection: projection.followed(account))
        if state is None or self._problems.get(account):
            return True
        span_ns = max(state.resume_ns, selection.from_ns), selection.to_ns
        signer, customers = self.signers()[account], list(selection.customers or ())
        customer = AccountId(customers[0]) if len(customers) == 1 else None
        for kind in _KINDS.keys() & selection.kinds:
            # A refund that goes only to a grant is not in its customer's history.
            other = customer if kind is EntryKind.CHARGE else None
            wanted = HistoryFilter(_KINDS[kind], Outcome.EXECUTED, None, other, *span_ns)
            page = self._client.history.page(account, wanted=wanted, signer=signer)
            if page.page_token or (page.records and other == customer):
                return True
            effects = (effect for each in page.records for effect in each.effects)
            if any(each.credit_account == customer or any(each.grant) for each in effects):
                return True
        return False

    def _projection(self) -> SlimProjection:
        if not hasattr(self._local, "projection"):
            self._local.projection = SlimProjection(
                self._path, self._client.ledger_id, self._retention
            )
        projection: SlimProjection = self._local.projection
        return projection

    def _compare_all(self) -> Iterator[None]:
        for account, signer in self.signers().items():
            if account not in self._backlog and self._step(account, self._compare(account, signer)):
                self._backlog.add(account)
                self._queue.put((account, signer, None))
        yield

    def _compare(
        self, account: AccountId, signer: Signer, deadline_s: int | None = None
    ) -> Iterator[None]:
        projection, started_at = self._projection(), time.monotonic()
        sync = SlimSync(self._client, projection, signer, self._before_rewind, deadline_s)
        try:
            _, differing = yield from sync.compare([account])
        except (AccessDenied, InvalidArgument):  # a restore can lose the key or the account
            if signer is self._client.signer:
                raise
            self._rewind_unreadable(sync, account)
            differed = self.agreement([account]) is BalanceCheck.DIFFERS
            state = BalanceCheck.DIFFERS if differed else BalanceCheck.PARTIAL
        except (sqlite3.IntegrityError, ProjectionDamaged):
            state = BalanceCheck.DIFFERS
        else:
            agrees = not differing and reports.check(projection, account).agrees
            state = BalanceCheck.AGREES if agrees else BalanceCheck.DIFFERS
        self._checks[account] = state, started_at

    def _before_rewind(self, _: Projection, state: Followed, from_ns: int) -> None:
        self._checks.pop(state.account, None)
        self._save_lost(self._projection(), state, from_ns)

    def _rewind_unreadable(self, sync: SlimSync, account: AccountId) -> None:
        """Removes the entries that the operators' restore decisions have discarded."""
        restore = self._client.history.restore_since(self._epochs.get(account, 0))
        if restore is None or self._client.genesis is None:
            return
        state = sync.projection.followed(account)
        if state and (from_ns := sync.discarded_from_ns(state)) < state.resume_ns:
            sync.rewind(state, from_ns)
        self._epochs[account] = restore.epoch

    def _step(self, account: AccountId | None, steps: Iterator[None]) -> bool:
        """Runs one step, and returns whether the account belongs in the backlog."""
        problem, is_unfinished = "", False
        try:
            is_unfinished = bool([*islice(steps, 1)])
        except TallystickError as error:
            problem, is_unfinished = error.code, isinstance(error, ConnectionFailed)
            if problem != self._problems.get(account):
                _LOG.warning("The console's reports are not current: %s", error)
        except Exception as error:  # noqa: BLE001 - such as a full disk; the next round retries
            problem = type(error).__name__
            if problem != self._problems.get(account):
                log_bug(error)
        self._problems[account] = problem
        return is_unfinished
