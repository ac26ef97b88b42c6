"""Updates the projection from the ledger in steps of a few pages, and repairs it after a restore.

Each step is stored with the change stream's cursor, so an idle account needs no old log, and no
page is ever applied on top of entries that a restore has lost. One node's word is not enough: only
what a restore decision of the operators discards is removed.
"""

import logging
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.base.blocking_calls import run
from tallystick.client import Client
from tallystick.errors import InvalidArgument, LedgerRestored
from tallystick.keys.keyfile import Signer
from tallystick.limits import (
    BOOKING_STEP_MS,
    DEFAULT_PAGE_RECORDS,
    MAX_BOOKED_PAGES,
    MAX_PAGE_RECORDS,
    READING_STEP_MS,
)
from tallystick.reading.change_pages import ChangeQuery
from tallystick.reading.cursors import Cursor, kept_by_all_restores, parse_cursor
from tallystick.reading.history import AnyRecord, HistoryFilter, HistoryRecord
from tallystick.statements.cache._cursors import StoredCursors
from tallystick.statements.cache.sqlite_projection import Followed, Projection
from tallystick.statements.statement import Columns
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.ids import AccountId
from tallystick_ledger.state_rows import AccountRow

_LOG: Final = logging.getLogger("tallystick")


@dataclass(frozen=True, slots=True)
class _Page:
    records: list[AnyRecord]
    cursor: Cursor
    has_more: bool


@dataclass(frozen=True, slots=True)
class Sync:
    """The generators yield between an account's steps. They can be abandoned there, because each
    step is stored with the point at which to resume.

    Attributes:
        before_rewind: Gets an account's state, and the time from which its entries are lost.
        deadline_s: The timeout for a page, in place of the client's.
        on_progress: Gets an account that has more to read, and its next sequence number.
        step_ms: The processor time that a step should take, for which other writers wait.
    """

    client: Client
    projection: Projection
    signer: Signer | None = None
    before_rewind: Callable[[Projection, Followed, int], None] | None = None
    deadline_s: int | None = None
    on_progress: Callable[[AccountId, int], None] | None = None
    step_ms: int = BOOKING_STEP_MS

    def catch_up(self, accounts: Sequence[AccountId]) -> Iterator[None]:
        if unknown := [each for each in accounts if self.projection.followed(each) is None]:
            for row in self._rows(unknown):
                self.projection.add(row.account, row.owner, row.unit)
        for account in accounts:
            yield from self._sync_account(account)

    def compare(
        self, accounts: Sequence[AccountId]
    ) -> Generator[None, None, tuple[int, tuple[AccountId, ...]]]:
        """Returns the fields of `projection_sync.Compared`."""
        log_time_ns = self.client.status(linearizable=True, signer=self.signer).log_time_ns
        yield from self.catch_up(accounts)
        differing = yield from self._differing(accounts)
        for account in accounts:
            self.projection.note_check(account, log_time_ns, agrees=account not in differing)
        return log_time_ns, differing

    def finish_comparison(self, accounts: Sequence[AccountId]) -> tuple[int, tuple[AccountId, ...]]:
        """Runs all steps of `compare`, and returns its result."""
        steps = self.compare(accounts)
        try:
            while True:
                next(steps)
        except StopIteration as end:
            log_time_ns, differing = end.value
            return log_time_ns, differing

    def _differing(
        self, accounts: Sequence[AccountId]
    ) -> Generator[None, None, tuple[AccountId, ...]]:
        """Returns the accounts that never have the ledger's present balances from here on."""
        projection = self.projection
        before = [projection.followed(account) for account in accounts]
        rows = self._rows(accounts)
        yield from self.catch_up(accounts)
        return tuple(
            row.account
            for row, state in zip(rows, before, strict=True)
            if state is None
            or _columns(row) not in projection.passed(row.account, state.columns, state.resume_ns)
        )

    def discarded_from_ns(self, state: Followed) -> int:
        """Returns the time from which the restores that were decided after an account's last entry
        discard its entries, or `resume_ns` if there are none. Needs no key for the account.
        """
        decisions = (Restoration.parse(x.text) for x in self.client.proofs.restorations())
        kept = [each.last_sequence for each in decisions if each.time_ns >= state.resume_ns]
        return self.projection.time_after(state.account, min(kept)) if kept else state.resume_ns

    def rewind(self, state: Followed, from_ns: int) -> None:
        if self.before_rewind is not None:
            self.before_rewind(self.projection, state, from_ns)
        self.projection.rewind(state, from_ns)
        _LOG.warning(
            "The ledger was restored. Removed the lost records of account %s from the cache.",
            state.account.hex(),
        )

    def _sync_account(self, account: AccountId) -> Iterator[None]:
        # The first page is small, so that every attempt makes progress even on a slow node.
        size, page_count, cursors = DEFAULT_PAGE_RECORDS, 1, StoredCursors(self.projection)
        while state := self._bookable_state(account):
            cursor, began_ns = cursors.get(state), time.thread_time_ns()
            page = self._next_page(state, cursor, size)
            if isinstance(page, _Page):
                page = self._extended(state, page, page_count - 1)
                if cursors.advance(state, cursor, page.cursor, page.records) and not page.has_more:
                    return
                if size == MAX_PAGE_RECORDS:
                    spent_ns = time.thread_time_ns() - began_ns
                    page_count = _next_page_count(page_count, spent_ns, self.step_ms)
                size = MAX_PAGE_RECORDS
                if self.on_progress and page.has_more:
                    self.on_progress(account, page.cursor.next_sequence)
            elif resumed := self._repair(state, page):
                cursors.advance(state, cursor, resumed)
                continue
            del page  # many accounts can be waiting here
            yield

    def _bookable_state(self, account: AccountId) -> Followed | None:
        return self.projection.followed(account)

    def _extended(self, state: Followed, page: _Page, count: int) -> _Page:
        """Appends up to `count` further pages. A restore is left to the next step."""
        until_ns = time.monotonic_ns() + READING_STEP_MS * 10**6
        for _ in range(count):
            more = page.has_more and self._next_page(state, page.cursor, MAX_PAGE_RECORDS)
            if not isinstance(more, _Page):
                break
            page = _Page(page.records + more.records, more.cursor, more.has_more)
            if time.monotonic_ns() > until_ns:
                break
        return page

    def _next_page(self, state: Followed, cursor: Cursor | None, size: int) -> _Page | Cursor:
        """Returns the next page or, if entries may be lost, the end of the surviving log."""
        if cursor is None and state.resume_ns:
            return self._end_of_original_log()
        is_by_time = cursor is not None and cursor.next_sequence == 1
        wanted = HistoryFilter(since_ns=state.resume_ns if is_by_time else 0)
        connection = self.client._connection  # noqa: SLF001 - `history.since` decodes every record
        key, deadline_s = connection.read_context(self.signer, self.deadline_s)
        query = ChangeQuery(
            (state.account,), wanted, with_conts=True, key=key, page_size=size, is_raw=True
        )
        start = parse_cursor(cursor, connection.ledger_id)
        try:
            page = run(connection.changes.page(query, start, deadline_s))
        except LedgerRestored as restored:
            return Cursor(restored.cursor)
        page.require_readable()
        if is_by_time and cursor and cursor.epoch != page.cursor.epoch:
            return self._end_of_original_log()
        return _Page([*page.raw, *(each for _, each in page.entries)], page.cursor, page.has_more)

    def _end_of_original_log(self) -> Cursor:
        """Returns the cursor after the records that no restore has ever discarded."""
        end = self.client.history.cursor(signer=self.signer)
        return end.moved_to(kept_by_all_restores(end) + 1) if end.epoch else end

    def _repair(self, state: Followed, survived: Cursor) -> Cursor | None:
        """Returns where an account resumes, or else removes its lost entries and returns None.

        A cursor at the first record means that only the time to resume from is known.
        """
        account, first = state.account, min(state.next_sequence, survived.next_sequence)
        earliest_ns = self.projection.time_after(account, survived.next_sequence - 1)
        if survived.epoch and earliest_ns < state.resume_ns:
            last = self._last_surviving_entry(state, earliest_ns)
            if last is None or last.timestamp_ns + 1 < state.resume_ns:
                self.rewind(state, earliest_ns if last is None else last.timestamp_ns + 1)
                return None
            first = max(first, last.sequence + 1)
        return survived.moved_to(
            max(first, self.projection.last_sequence(account, state.resume_ns) + 1)
        )

    def _last_surviving_entry(self, state: Followed, from_ns: int) -> HistoryRecord | None:
        self._rows([state.account])  # a key that may not read the account sees no history either
        wanted = HistoryFilter(since_ns=from_ns, until_ns=state.resume_ns)
        # The newest entry usually matches, and a longer page could need the archive.
        entries = self.client.history(state.account, wanted=wanted, page_size=1, signer=self.signer)
        for entry in entries:
            matches = self._matches(state.account, entry)
            if all(matches) and (matches or entry.timestamp_ns + 1 == state.resume_ns):
                return entry
        return None

    def _matches(self, account: AccountId, entry: HistoryRecord) -> list[bool]:
        """Returns, for each posting with an entry's timestamp, whether it came from that entry."""
        postings = self.projection.postings(account, entry.timestamp_ns, entry.timestamp_ns + 1)
        envelopes = {b"", entry.envelope_id}
        return [x.sequence == entry.sequence and x.envelope_id in envelopes for x in postings]

    def _rows(self, accounts: Sequence[AccountId]) -> list[AccountRow]:
        rows = self.client.accounts.get_many(accounts, signer=self.signer)
        if None in rows:
            account = accounts[rows.index(None)]
            raise InvalidArgument(
                f"Account {account.hex()} not found, or not visible to this key.",
                advice="Pass a key of its owner, or an AUDIT key, with --key.",
            )
        return [each for each in rows if each is not None]


def _next_page_count(count: int, spent_ns: int, step_ms: int) -> int:
    """Returns how many pages fit in a step, given the processor time that `count` pages took."""
    fitting = count * step_ms * 10**6 // max(1, spent_ns)
    return max(1, min(fitting, 2 * count, MAX_BOOKED_PAGES))


def _columns(row: AccountRow) -> Columns:
    return Columns(row.debits_pending, row.debits_posted, row.credits_pending, row.credits_posted)
