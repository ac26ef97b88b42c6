"""Reads single charges from a slim projection, and those that it has deleted from the ledger.

The daily sums tell which days to read. Their entries are booked into a projection in memory,
together with the earlier entries of their holds and the payments that they cite. The results are
therefore those that the file would have given. A failed read raises, and never shortens a result.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from operator import attrgetter
from typing import Any, Final, Protocol, TypeVar

from tallystick.client import Client
from tallystick.errors import AccessDenied, LookupFailed, ProtocolError, TallystickError, UnknownKey
from tallystick.keys.keyfile import Signer
from tallystick.limits import DEFAULT_PAGE_RECORDS, MAX_PAGE_RECORDS
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.statements import reports
from tallystick.statements.cache._booking import Batch
from tallystick.statements.cache._slim import SlimProjection
from tallystick.statements.cache._sums import day_span
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.exports.invoice import Sum
from tallystick.statements.reports import Charge, Dimension, Selection, _read, _trimmed
from tallystick.texts.timestamps import LAST_NS, format_instant, in_zone
from tallystick_ledger.ids import AccountId
from tallystick_ledger.limits import CORRECTION_WINDOW_NS
from tallystick_ledger.records import Kind
from tallystick_ledger.results import Cause

MAX_READ_RECORDS: Final = 200_000  # for one page of charges, or one search
_DEADLINE_S: Final = 10  # for a page of history, which a node may have to fetch from the archive
_CORRECTIONS: Final = (Kind.REFUND, Kind.REPRICE, Kind.DISPUTE_ANSWER)
_HOLD: Final = slice(8, 24)  # the hold ID in a CAPTURE
_T = TypeVar("_T")
_Day = tuple[int, int, AccountId | None]  # its bounds, and the only payer of the selected charges


class OldChargesUnreadable(TallystickError):  # noqa: N818 - as the other errors
    """An account's key was revoked, or a search would read too much of its history."""

    code = "OLD_CHARGES_UNREADABLE"


class Read(Protocol):
    def __call__(self, query: Callable[[SlimProjection], _T], /) -> _T: ...


@dataclass
class ChargeReader:
    """Serves one request. Its methods raise `OldChargesUnreadable`, or the client's errors.

    Attributes:
        read: Runs a query on the projection. The ledger is read in the caller's thread.
        signers: A key that can read each account.
    """

    client: Client
    read: Read
    signers: Mapping[AccountId, Signer]
    _records: int = field(init=False, default=0)

    def charges(self, selection: Selection, before: int | None, limit: int) -> list[Charge]:
        """Like `reports.charges`. The period must consist of whole days."""
        end = LAST_NS if before is None else min(before, LAST_NS)

        def cached(file: SlimProjection) -> tuple[list[Charge], dict[AccountId, int]]:
            with file.snapshot():
                found = _read(file, selection, range(end), limit)
                lacking = _trimmed(file, selection, found[-1].sequence if found[limit - 1 :] else 0)
                return found, {account: each.trimmed_sequence for account, each in lacking.items()}

        found, lacking = self.read(cached)
        for account, last in lacking.items():
            own = replace(selection, accounts=[account])
            if found[limit - 1 :]:  # earlier days cannot be on the page
                day_ns, _ = self._day_of(account, found[limit - 1].sequence)
                own = replace(own, from_ns=max(own.from_ns, day_ns))
            found += islice(self._old_charges(account, own, min(end, last + 1), limit), limit)
            found.sort(key=attrgetter("sequence"), reverse=True)
        return [x for x in found if not found[limit:] or x.sequence >= found[limit - 1].sequence]

    def charge(self, selection: Selection, sequence: int) -> Charge | None:
        """Like `reports.charge`."""

        def cached(file: SlimProjection) -> tuple[Charge | None, list[AccountId]]:
            with file.snapshot():
                if _read(file, selection, range(sequence, sequence + 1), 1):
                    return reports.charge(file, selection, sequence), []
                return None, [*_trimmed(file, selection, sequence)]

        found, lacking = self.read(cached)
        unreadable = None
        for account in lacking:
            try:
                found = found or self._old_charge(account, selection, sequence)
            except OldChargesUnreadable as error:  # it may still be another account's
                unreadable = error
        if unreadable and not found:
            raise unreadable
        return found

    def charge_of_hold(self, selection: Selection, hold: bytes, *, is_recent: bool) -> int | None:
        """Returns the sequence number of a hold's last selected charge. The ledger has no index by
        hold, so unless the hold `is_recent`, the older captures are searched.
        """
        if number := self.read(lambda file: file.charge_of_hold(selection.accounts, hold)):
            return number if self.charge(selection, number) else None
        customers = [*(selection.customers or ())]
        payer = AccountId(customers[0]) if len(customers) == 1 else None
        lacking = {} if is_recent else self.read(lambda file: _trimmed(file, selection, 0))
        unreadable = None
        for account, kept in lacking.items():
            own = replace(selection, accounts=[account])
            wanted = HistoryFilter(
                (Kind.CAPTURE,), Outcome.EXECUTED, None, payer, 0, kept.charges_from_ns
            )
            try:
                if self._days(own, kept.charges_from_ns):
                    for entry in self._history(account, wanted, MAX_PAGE_RECORDS):
                        if entry.data[_HOLD] == hold and self.charge(own, entry.sequence):
                            return entry.sequence
            except OldChargesUnreadable as error:
                unreadable = error
        if unreadable:
            raise unreadable
        return None

    def _old_charges(
        self, account: AccountId, selection: Selection, before: int, limit: int
    ) -> Iterator[Charge]:
        start_ns, end_ns = self._day_of(account, before - 1)
        size = min(3 * limit, MAX_PAGE_RECORDS)  # a call has two entries
        for from_ns, to_ns, payer in self._days(selection, end_ns):
            until_ns = self._seek(account, before, from_ns, to_ns) if from_ns == start_ns else to_ns
            wanted = HistoryFilter((), Outcome.EXECUTED, None, payer, from_ns, until_ns)
            history, total = self._history(account, wanted, size), Sum()
            while entries := [*islice(history, size)]:
                span = range(entries[-1].sequence, entries[0].sequence + 1)
                with self._booked(account, entries, payer) as booked:
                    found = _read(booked, selection, span, size)
                for each in found:
                    total.add(each.total)
                    yield each
            if from_ns != start_ns:  # the whole day was read
                self._require_total(replace(selection, from_ns=from_ns, to_ns=to_ns), total)

    def _require_total(self, day: Selection, total: Sum) -> None:
        if [total] != [*self.read(lambda file: reports.sums(file, day)).values()]:
            raise ProtocolError(
                f"A node's history of the day from {format_instant(day.from_ns)} UTC differs from "
                "the cached sums.",
                advice="Check the nodes with `tallystick audit`, or rebuild the cache.",
            )

    def _old_charge(self, account: AccountId, selection: Selection, sequence: int) -> Charge | None:
        start_ns, end_ns = self._day_of(account, sequence)
        own = replace(selection, accounts=[account], from_ns=max(selection.from_ns, start_ns))
        if not self._days(own, end_ns) or (entry := self._entry(account, sequence)) is None:
            return None
        span_ns = entry.timestamp_ns, entry.timestamp_ns + CORRECTION_WINDOW_NS + 1
        wanted = HistoryFilter(_CORRECTIONS, Outcome.EXECUTED, None, None, *span_ns)
        later = self._history(account, wanted, MAX_PAGE_RECORDS)
        with self._booked(account, [entry, *(x for x in later if _cited(x) == sequence)]) as booked:
            return reports.charge(booked, own, sequence)

    def _day_of(self, account: AccountId, sequence: int) -> tuple[int, int]:
        return self.read(lambda file: file.day_of(account, sequence))

    def _days(self, selection: Selection, to_ns: int) -> list[_Day]:
        """Returns the days with selected charges that start before `to_ns`, newest first."""

        def query(file: SlimProjection) -> list[_Day]:
            zone, payers = file.zone, dict[Any, set[Any]]()
            _, end_ns = day_span(in_zone(max(1, to_ns) - 1, zone).date(), zone)
            own = replace(selection, to_ns=min(selection.to_ns, end_ns))
            by = (Dimension.COUNTERPARTY,) if len(own.customers or ()) == 1 else ()
            for group in reports.sums(file, own, Dimension.DAY, *by, zone=zone):
                payers.setdefault(group.day, set()).add(group.counterparty)
            # What only a grant paid or got back may be missing from the customer's history.
            return [
                (*day_span(day, zone), ids.pop() if ids == {*(own.customers or ())} else None)
                for day, ids in sorted(payers.items(), reverse=True)
            ]

        return self.read(query) if to_ns else []

    def _booked(
        self, account: AccountId, entries: Sequence[HistoryRecord], payer: AccountId | None = None
    ) -> Projection:
        """Returns a projection of some entries, and of the earlier ones that they depend on."""
        known = {each.sequence: each for each in entries}
        cited = (self._entry(account, x) for x in {*map(_cited, entries)} - {0, *known})
        for group in [entries, *([each] for each in cited if each)]:
            known |= {
                each.sequence: each for each in (*group, *self._earlier(account, group, payer))
            }
        state = self.read(lambda file: file.followed(account))
        booked = Projection(":memory:", self.client.ledger_id)
        if state:
            booked.add(account, state.owner, state.unit)
            with booked.snapshot() as db:  # not `book`, because the opening balances are unknown
                batch = Batch(db, account)
                for sequence in sorted(known):
                    batch.add(known[sequence])
                batch.write()
        return booked

    def _earlier(
        self, account: AccountId, entries: Sequence[HistoryRecord], payer: AccountId | None
    ) -> Iterator[HistoryRecord]:
        """Yields the earlier entries of the holds that consecutive entries charge."""
        holds = {bytes(x.data[_HOLD]) for x in entries if x.ok and x.kind is Kind.CAPTURE}
        holds |= {y.origin for x in entries for y in x.effects if y.cause is Cause.PAY_CLAIM}
        holds -= {each.made for each in entries}
        until_ns = min(each.timestamp_ns for each in entries)
        wanted = HistoryFilter((), Outcome.EXECUTED, None, payer, 0, until_ns)
        history = self._history(account, wanted, DEFAULT_PAGE_RECORDS)
        while holds and (entry := next(history, None)):
            if holds & {entry.made, bytes(entry.data[_HOLD]), *(x.origin for x in entry.effects)}:
                holds.discard(entry.made)
                yield entry

    def _entry(self, account: AccountId, sequence: int) -> HistoryRecord | None:
        """Returns the entry of one of the account's charges."""
        start_ns, end_ns = self._day_of(account, sequence)
        wanted = HistoryFilter(
            (), since_ns=self._seek(account, sequence, start_ns, end_ns), until_ns=end_ns
        )
        found = next(self._history(account, wanted, 1, oldest_first=True), None)
        return found if found and found.sequence == sequence else None

    def _seek(self, account: AccountId, sequence: int, low_ns: int, high_ns: int) -> int:
        """Returns a time in a period that separates the entries before `sequence` from the rest."""
        at_ns, size = low_ns, DEFAULT_PAGE_RECORDS
        while low_ns < high_ns:
            wanted = HistoryFilter(since_ns=at_ns, until_ns=high_ns)
            page = islice(self._history(account, wanted, size, oldest_first=True), size)
            earlier = [each.timestamp_ns for each in page if each.sequence < sequence]
            if 0 < len(earlier) < size:
                return earlier[-1] + 1
            low_ns, high_ns = (earlier[-1] + 1, high_ns) if earlier else (low_ns, at_ns)
            at_ns = (low_ns + high_ns) // 2
        return low_ns

    def _history(
        self, account: AccountId, wanted: HistoryFilter, size: int, *, oldest_first: bool = False
    ) -> Iterator[HistoryRecord]:
        token = b""
        while wanted.since_ns < wanted.until_ns:
            if self._records >= MAX_READ_RECORDS:
                raise OldChargesUnreadable(f"Stopped after {self._records:,} records of history.")
            signer = self.signers[account]
            try:
                page = self.client.history.page(
                    account,
                    wanted=wanted,
                    oldest_first=oldest_first,
                    page_size=size,
                    page_token=token,
                    with_conts=True,
                    signer=signer,
                    deadline_s=_DEADLINE_S,
                )
            except (AccessDenied, LookupFailed, UnknownKey) as error:
                reason = f"The key of account {account.hex()} cannot read it."
                raise OldChargesUnreadable(reason) from error
            self._records += max(len(page.records), 1)
            yield from page.records
            if not (token := page.page_token):
                return


def _cited(entry: HistoryRecord) -> int:
    return getattr(entry.record, "cited", 0) if entry.ok and entry.kind in _CORRECTIONS else 0
