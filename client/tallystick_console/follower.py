"""Keeps the projection current for the providers' accounts, and runs queries on it.

Each account is read with its owner's METER key, so the console needs no AUDIT key.
"""

import logging
import sqlite3
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from enum import StrEnum
from pathlib import Path
from typing import Final, TypeVar

from tallystick import AccessDenied, AccountId, Client, Signer, TallystickError
from tallystick.statements import projection_sync, reports
from tallystick.statements.sqlite_projection import Projection, ProjectionDamaged
from tallystick_console import limits
from tallystick_gateway.errors import log_bug

_LOG: Final = logging.getLogger("tallystick.console")
_T = TypeVar("_T")
FILE_NAME: Final = "console.sqlite"


class Agreement(StrEnum):
    """Whether sums agree with the ledger's balances. Listed from the best to the worst."""

    AGREES = "agrees"
    PARTIAL = "partial"  # a provider has revoked its key, so its account cannot be compared
    BEHIND = "behind"
    DIFFERS = "differs"


class Follower:
    def __init__(
        self, client: Client, directory: Path, signers: Callable[[], Mapping[AccountId, Signer]]
    ) -> None:
        """`signers` returns the accounts to follow, each with a key that can read it."""
        self._client = client
        self._path = directory / FILE_NAME
        self.signers = signers
        self._local = threading.local()
        self._readers = ThreadPoolExecutor(limits.REPORT_THREADS, "report")
        self._exporter = ThreadPoolExecutor(1, "export")  # so that no page waits for an export
        self._checks: dict[AccountId, tuple[Agreement, float]] = {}
        self._problems: dict[AccountId | None, str] = {}
        self._wake = threading.Event()
        self._round = threading.Condition()
        self._current_at = 0.0  # when the last finished round started

    def run(self) -> None:
        """Follows the ledger until the process ends."""
        while True:
            self._wake.clear()
            started_at = time.monotonic()
            self._try(None, self._follow_all)
            with self._round:
                self._current_at = started_at
                self._round.notify_all()
            self._wake.wait(limits.FOLLOW_EVERY_S)

    def refresh(self, wait_s: float = limits.FRESH_WAIT_S) -> None:
        """Waits at most `wait_s` until the projection has what the ledger has now."""
        now = time.monotonic()
        self._wake.set()
        with self._round:
            self._round.wait_for(lambda: self._current_at >= now, wait_s)

    def submit(self, query: Callable[[Projection], _T], *, is_export: bool = False) -> Future[_T]:
        """Starts a query in one of the threads that own a connection."""
        threads = self._exporter if is_export else self._readers
        return threads.submit(lambda: query(self._projection()))

    def read(self, query: Callable[[Projection], _T], *, is_export: bool = False) -> _T:
        return self.submit(query, is_export=is_export).result()

    def agreement(self, accounts: Iterable[AccountId], since: float | None = None) -> Agreement:
        """Returns the worst result of the latest comparisons, which must be recent, or have started
        after the monotonic time `since`.
        """
        found, oldest = {Agreement.AGREES}, since or time.monotonic() - limits.STALE_AFTER_S
        for account in accounts:
            state, checked_at = self._checks.get(account, (Agreement.BEHIND, oldest))
            found |= {state, Agreement.BEHIND} if checked_at <= oldest else {state}
        return max(found, key=[*Agreement].index)

    def is_current(self, accounts: Iterable[AccountId], since: float | None = None) -> bool:
        """Waits for a comparison, and returns whether the sums are neither behind nor wrong."""
        self.refresh(limits.LEDGER_DEADLINE_S)
        return self.agreement(accounts, since) not in {Agreement.BEHIND, Agreement.DIFFERS}

    def _projection(self) -> Projection:
        if not hasattr(self._local, "projection"):
            self._local.projection = Projection(self._path, self._client.ledger_id)
        projection: Projection = self._local.projection
        return projection

    def _follow_all(self) -> None:
        for account, signer in self.signers().items():
            self._try(account, self._follow, account, signer)

    def _follow(self, account: AccountId, signer: Signer) -> None:
        projection, started_at = self._projection(), time.monotonic()
        try:
            compared = projection_sync.compare(self._client, projection, [account], signer)
        except AccessDenied:
            if signer is self._client.signer:
                raise
            differed = self.agreement([account]) is Agreement.DIFFERS
            state = Agreement.DIFFERS if differed else Agreement.PARTIAL
        except (sqlite3.IntegrityError, ProjectionDamaged):  # a restored ledger reuses numbers
            state = Agreement.DIFFERS
        else:
            # The stored check can be from a log time that a restored ledger has not yet reached.
            agrees = not compared.differing and reports.check(projection, account).agrees
            state = Agreement.AGREES if agrees else Agreement.DIFFERS
        self._checks[account] = state, started_at

    def _try(self, account: AccountId | None, work: Callable[..., None], *values: object) -> None:
        problem = ""
        try:
            work(*values)
        except TallystickError as error:
            problem = error.code
            if problem != self._problems.get(account):
                _LOG.warning("The console's reports are not current: %s", error)
        except Exception as error:  # noqa: BLE001 - such as a full disk; the next round retries
            problem = type(error).__name__
            if problem != self._problems.get(account):
                log_bug(error)
        self._problems[account] = problem
