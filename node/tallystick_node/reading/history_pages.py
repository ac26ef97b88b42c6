"""Builds pages of an account's history from the history index and the log.

The index yields sequence numbers with a tag each, and the tags decide most filters. The remaining
candidates are read from the log's blocks and checked against the rest of the filter. A page ends at
the first of five limits: records, response bytes, log bytes read, postings scanned or time. Its
position tells the next page where to resume.

The core builds the rows, and hides what does not concern the account (`core/src/history/rows.rs`).
"""

import hashlib
import math
import struct
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Final, NamedTuple, TypeAlias

from tallystick_core import (
    HistoryRows,
    HistorySearch,
    Kernel,
    cut_records,
    history_tag_of_kind,
)

from tallystick_ledger.ids import LedgerId
from tallystick_ledger.limits import MAX_U64, RECORD_BYTES
from tallystick_ledger.records import Account, AccountOperation, Kind, decode
from tallystick_ledger.state_rows import KeyRow, Table
from tallystick_node.applying.history_index import HistoryIndex
from tallystick_node.errors import DamagedLogError, NodeError
from tallystick_node.limits import (
    ACCOUNT_STARTS_KEPT,
    CACHED_READERS,
    HISTORY_READERS,
    MAX_MERGED_SEARCH,
    MAX_PAGE_BLOCK_BYTES,
    MAX_PAGE_BYTES,
    MAX_PAGE_CANDIDATES,
    MAX_PAGE_COMPARED,
    MAX_PAGE_EPOCHS,
    MAX_PAGE_S,
    MAX_SEARCHED_HOLDS,
)
from tallystick_node.reading.block_cache import BlockCache
from tallystick_node.reading.shared_threads import Batching, FairThreadPool
from tallystick_node.storage import Store
from tallystick_node.storage.old_log import SearchPausedError

_PRINCIPAL: Final = KeyRow.LAYOUT.slice_of("principal")
_ROW: Final = struct.Struct("<QQQHHI16s32s16s128s16s")
_TOKEN: Final = struct.Struct("<BQ16s")
_TOKEN_VERSION: Final = 1
_TAGS: Final = 256
_ANY_TAG: Final = b"\xff" * (_TAGS // 8)
_NO_TAG: Final = bytes(_TAGS // 8)
_KIND_MASK: Final = 0x3F
_REFUSED: Final = 0x40
_SWEPT: Final = 0x80

# A record that may match: its sequence number, the number of its query, and its tag.
_Candidate: TypeAlias = tuple[int, int, int]

ONLY_EXPIRED: Final = 2


class BadPageTokenError(NodeError):
    """A page token is malformed or belongs to a different listing."""


@dataclass(frozen=True, slots=True)
class HistoryQuery:
    """A history query: the account, the order and the filters.

    Attributes:
        account: The account's id (16 bytes).
        newest_first: The sort order.
        kinds: The record kinds to include. Empty includes all, and also hold expiries.
        executed: Whether to include executed records and expiries.
        refused: Whether to include rejected records.
        code: Include only records rejected with this code. 0 matches any.
        counterparty: Include only records also in this account's history. Empty matches any.
        since_ns: The earliest timestamp, inclusive.
        until_ns: The latest timestamp, exclusive. 0 means no limit.
        with_conts: Whether to include CONT records. Does not affect page tokens.
    """

    account: bytes
    newest_first: bool
    kinds: frozenset[int] = frozenset()
    executed: bool = True
    refused: bool = True
    code: int = 0
    counterparty: bytes = b""
    since_ns: int = 0
    until_ns: int = 0
    with_conts: bool = False

    def tags(self) -> bytes:
        """Returns a bitmap of the record tags in the history index that can match this query."""
        return _matching_tags(self.kinds, executed=self.executed, refused=self.refused)

    @property
    def is_filtered(self) -> bool:
        """Whether the query has filters that cannot be evaluated from the history index alone."""
        return bool(self.kinds or self.code or self.counterparty)

    def token(self, position: int) -> bytes:
        """Returns a page token for `position`, valid only for this query."""
        return _TOKEN.pack(_TOKEN_VERSION, position, self._digest())

    def position(self, token: bytes) -> int:
        """Returns the position in a page token, or raises BadPageTokenError."""
        if len(token) != _TOKEN.size:
            raise BadPageTokenError("invalid page token")
        version, position, digest = _TOKEN.unpack(token)
        if version != _TOKEN_VERSION or digest != self._digest():
            raise BadPageTokenError(
                "the page token belongs to a different listing: use the same account, filter and "
                "order for all pages"
            )
        return int(position)

    def _digest(self) -> bytes:
        said = repr(
            (
                "tallystick/page",
                self.account,
                self.newest_first,
                sorted(self.kinds),
                self.executed,
                self.refused,
                self.code,
                self.counterparty,
                self.since_ns,
                self.until_ns,
            )
        )
        return hashlib.sha256(said.encode()).digest()[:16]


@dataclass(frozen=True, slots=True)
class Page:
    """One page of an account's history, in wire format (ledger.proto).

    Records have 240 bytes each, and effects and CONT records (if requested) 128. `position` is
    where the next page starts (exclusive if newest first), or None at the end. `accounts` and
    `unreadable` are as in changes.proto.
    """

    records: bytes = b""
    effects: bytes = b""
    conts: bytes = b""
    position: int | None = None
    accounts: bytes = b""
    unreadable: bytes = b""


class HistoryReads:
    """Runs history queries on a thread pool with a fair queue per principal."""

    def __init__(
        self,
        *,
        kernel: Kernel,
        store: Store,
        history: HistoryIndex,
        blocks: BlockCache,
        monotonic_s: Callable[[], float],
    ) -> None:
        self._monotonic_s = monotonic_s
        self._ledger_id = LedgerId(kernel.ledger_id)
        self._store = store
        self._history = history
        self._blocks = blocks
        batching = Batching(monotonic_s, lambda: store.last_index)
        self._turns = FairThreadPool(HISTORY_READERS, "history-reads", batching)
        self._key_row = lru_cache(CACHED_READERS)(partial(kernel.row, Table.KEY))
        self._opened_at = lru_cache(ACCOUNT_STARTS_KEPT)(self._find_opening)

    def close(self) -> None:
        self._turns.close()

    async def page(
        self, listing: HistoryQuery, low: int, high: int, limit: int, party: bytes = b""
    ) -> Page:
        """Returns up to `limit` matching records with sequence numbers in [low, high).

        `high` must not exceed the next sequence number. `party` identifies the caller for fair
        queuing.
        """
        return await self.merged_page([listing], low, high, limit, party)

    async def merged_page(
        self, listings: Sequence[HistoryQuery], low: int, high: int, limit: int, party: bytes
    ) -> Page:
        """Returns a page like `page`, for oldest-first queries that differ only in the account."""
        if not listings or low >= high:
            return Page()
        return await self._turns.run(party, lambda: self._read_page(listings, low, high, limit))

    async def sequence_at(self, time_ns: int, end: int, party: bytes) -> int:
        """Returns the first sequence number at or after a time, at most `end`."""
        return await self._turns.run(party, lambda: self._store.sequence_of_time(time_ns, end))

    async def find_hold(
        self, account: bytes, counterparty: bytes, hold: bytes, before: int, party: bytes
    ) -> int:
        """Returns the sequence number of a hold's RESERVE, even if the hold is pruned, or 0.

        The search is bounded by a count instead of a time, so that all nodes give the same result.
        """
        kinds = frozenset({Kind.RESERVE})
        listing = HistoryQuery(
            account, newest_first=True, kinds=kinds, refused=False, counterparty=counterparty
        )
        position: int | None = before
        searched = 0
        while position is not None and searched < MAX_SEARCHED_HOLDS:
            limit = min(searched + 1, 1_000, MAX_SEARCHED_HOLDS - searched)
            page = await self.page(listing, 1, position, limit, party)
            for sequence, *_, made in _ROW.iter_unpack(page.records):
                if made == hold:
                    return int(sequence)
            position, searched = page.position, searched + len(page.records) // _ROW.size
        return 0

    def _first_opening(
        self, listings: Sequence[HistoryQuery], low: int, until_s: float
    ) -> int | None:
        """Returns `low`, or the first record of the accounts if they are all recent.

        Returns None once the page's time is up. The cache then lets the next page get further.
        """
        first_local, openings = self._store.first_local_sequence, list[int]()
        for listing in listings if max(low, 1) < first_local else ():
            if openings and self._monotonic_s() >= until_s:
                return None
            openings.append(self._opened_at(listing.account, first_local))
            if not openings[-1]:
                return low
        return min(openings, default=low)

    def _narrow_to_period(self, listing: HistoryQuery, low: int, high: int) -> tuple[int, int]:
        if listing.since_ns:
            low = max(low, self._store.sequence_of_time(listing.since_ns, high))
        if listing.until_ns:
            high = min(high, self._store.sequence_of_time(listing.until_ns, high))
        return low, high

    def _find_opening(self, account: bytes, low: int) -> int:
        """Returns the record from `low` on that opened an account, or 0 if none is found soon.

        The history of a recent account thus never needs the archive.
        """
        listing, base = HistoryQuery(account, newest_first=False), self._store.base
        until_s = self._monotonic_s() + MAX_PAGE_S
        for start in (base.next_sequence, low) if base else ():
            search, _ = self._search(
                listing, account, (start, MAX_U64), 1, always=_ANY_TAG, until_s=until_s
            )
            for sequence, tag in zip(_unpack_integers(search.sequences), search.tags, strict=True):
                if tag & ~_SWEPT == history_tag_of_kind(Kind.ACCOUNT):
                    block = self._blocks.block_of(sequence)
                    record = decode(cut_records(block.content, search.sequences)[-RECORD_BYTES:])
                    if isinstance(record, Account) and record.operation is AccountOperation.OPEN:
                        return sequence
        return 0

    def _read_page(self, listings: Sequence[HistoryQuery], low: int, high: int, limit: int) -> Page:
        until_s = self._monotonic_s() + MAX_PAGE_S
        if (first := self._first_opening(listings, low, until_s)) is None:
            return Page(position=low)
        low, high = self._narrow_to_period(listings[0], first, high)
        if low >= high:
            return Page()
        most = MAX_PAGE_CANDIDATES if listings[0].is_filtered else limit
        if len(listings) == 1:
            found, end = self._matches(listings[0], low, high, most, until_s)
            wanted = [(sequence, 0, tag) for sequence, tag in found]
        else:
            wanted, end = self._merged_matches(listings, low, high, most, until_s)
        rows = self._read_rows(listings, wanted, limit)
        last = wanted[rows.done_count - 1][0] if rows.done_count < len(wanted) else end
        position = None if last is None else last + (not listings[0].newest_first)
        records, effects, conts, accounts = rows.fields()
        return Page(records, effects, conts, position, accounts)

    def _merged_matches(
        self, listings: Sequence[HistoryQuery], low: int, high: int, most: int, until_s: float
    ) -> tuple[list[_Candidate], int | None]:
        """Merges the results of `_matches`, as far as every account has been searched."""
        reached = min(high, low + MAX_MERGED_SEARCH // len(listings))
        merged: list[_Candidate] = []
        for number, listing in enumerate(listings):
            found, end = self._matches(listing, low, reached, most, until_s)
            reached = reached if end is None else min(reached, end + 1)
            merged += [(sequence, number, tag) for sequence, tag in found]
            if found and len(merged) > 2 * most:
                merged.sort()
                reached = min(reached, merged[most][0] + 1)
                del merged[bisect_left(merged, (reached, 0, 0)) :]
        wanted = sorted(each for each in merged if each[0] < reached)
        return wanted, None if reached == high else reached - 1

    def _matches(
        self, listing: HistoryQuery, low: int, high: int, most: int, until_s: float
    ) -> tuple[list[tuple[int, int]], int | None]:
        if listing.counterparty:
            return self._counterparty_matches(listing, low, high, until_s)
        return self._account_matches(listing, low, high, most, until_s)

    def _account_matches(
        self, listing: HistoryQuery, low: int, high: int, most: int, until_s: float
    ) -> tuple[list[tuple[int, int]], int | None]:
        """Returns the (sequence number, tag) of the account's records that may match, and the last
        sequence number that was searched if more remain.
        """
        search, end = self._search(
            listing, listing.account, (low, high), most + 1, always=listing.tags(), until_s=until_s
        )
        found = list(zip(_unpack_integers(search.sequences), search.tags, strict=True))
        return found[:most], end if len(found) <= most else found[most - 1][0]

    def _counterparty_matches(
        self, listing: HistoryQuery, low: int, high: int, until_s: float
    ) -> tuple[list[tuple[int, int]], int | None]:
        """Returns the account's records that may match and also involve the counterparty, in the
        same form as `_account_matches`.

        The page ends at one of the caller's own records, or with an epoch. An end that depended on
        the other account would leak the number and timing of that account's records.
        """
        account, other, most = listing.account, listing.counterparty, MAX_PAGE_COMPARED
        search, end = self._search(
            listing, account, (low, high), most, always=listing.tags(), until_s=until_s
        )
        own, tags = _unpack_integers(search.sequences), search.tags
        if not own:
            return [], end
        if listing.newest_first:
            own, tags = own[::-1], tags[::-1]
        spans = self._spans_by_epoch(own)
        if listing.newest_first:
            spans.reverse()
        shared: list[tuple[int, int]] = []
        numbers = own.tobytes()
        for span in spans[:MAX_PAGE_EPOCHS]:
            room = MAX_PAGE_CANDIDATES - len(shared)
            search, _ = self._search(listing, other, span, room, listed=numbers)
            for sequence, other_tag in zip(
                _unpack_integers(search.sequences), search.tags, strict=True
            ):
                tag = tags[bisect_left(own, sequence)]
                # If either account was only touched by a sweep, the effects decide.
                shared.append((sequence, tag if other_tag & _KIND_MASK else tag & ~_KIND_MASK))
            if len(shared) == MAX_PAGE_CANDIDATES:
                return shared, shared[-1][0]
        if len(own) < most and len(spans) <= MAX_PAGE_EPOCHS:
            return shared, end
        return shared, span[0] if listing.newest_first else span[1] - 1

    def _spans_by_epoch(self, sequences: Sequence[int]) -> list[tuple[int, int]]:
        """Covers ascending sequence numbers with ranges [low, high) that skip the other epochs."""
        base = self._store.base
        spans = []
        start = 0
        while start < len(sequences):
            first = sequences[start]
            if base and first < base.next_sequence:
                start = bisect_left(sequences, self._store.old_log().epoch_end(first))
            else:
                start = len(sequences)
            spans.append((first, sequences[start - 1] + 1))
        return spans

    def _search(
        self,
        listing: HistoryQuery,
        account: bytes,
        within: tuple[int, int],
        limit: int,
        *,
        always: bytes = _NO_TAG,
        listed: bytes = b"",
        until_s: float = math.inf,
    ) -> tuple[HistorySearch, int | None]:
        """Searches an account's history index for records whose tag is in `always` or whose
        sequence number is in `listed`.

        With `until_s`, the search may pause between two epochs, and then also returns the last
        sequence number that it has covered. A filtered search looks far ahead, so it pauses before
        slower storage if it has found anything.
        """
        search = HistorySearch(
            account,
            *within,
            newest_first=listing.newest_first,
            limit=limit,
            always=always,
            if_listed=_ANY_TAG,
            listed=listed,
        )
        newest_first, first = listing.newest_first, (max(within[0], 1), within[1])

        def should_pause(is_slower: bool) -> bool:
            if until_s == math.inf or (max(search.low, 1), search.high) == first:
                return False
            is_enough = is_slower and listing.is_filtered and bool(search.tags)
            return is_enough or self._monotonic_s() >= until_s

        try:
            self._history.search(
                search, account=account, newest_first=newest_first, should_pause=should_pause
            )
        except SearchPausedError:
            return search, search.high if newest_first else search.low - 1
        return search, None

    def _read_rows(
        self, listings: Sequence[HistoryQuery], wanted: Sequence[_Candidate], limit: int
    ) -> HistoryRows:
        """Reads the candidates' blocks until the page is full, or has used up its reads or time."""
        until_s = self._monotonic_s() + MAX_PAGE_S  # or a slow search would yield one block
        rows = HistoryRows(
            self._ledger_id,
            b"".join(each.account for each in listings),
            wanted,
            listings[0],
            max_rows=limit,
            max_bytes=MAX_PAGE_BYTES,
            principal_of=self._principal_of,
        )
        sequence, read_bytes = wanted[0][0] if wanted else None, 0
        while sequence is not None:
            block = self._blocks.block_of(sequence)
            sequence = rows.add_block(block.for_history)
            read_bytes += len(block.content)
            if read_bytes >= MAX_PAGE_BLOCK_BYTES or self._monotonic_s() >= until_s:
                break
        return rows

    def _principal_of(self, signer: bytes, envelope_id: bytes, first_sequence: int) -> bytes:
        """Returns the principal of an executed envelope.

        A key never changes its principal, so the slower id index is needed only for evicted keys.
        """
        if key := self._key_row(signer):
            return key[_PRINCIPAL]
        principal = self._store.find_principal(envelope_id, first_sequence)
        if principal is None:
            raise DamagedLogError(f"the envelope at record {first_sequence} is not in the id index")
        return principal


@lru_cache(_TAGS)
def _matching_tags(kinds: frozenset[int], *, executed: bool, refused: bool) -> bytes:
    of_kinds = {history_tag_of_kind(kind) for kind in kinds}

    def is_wanted(tag: int) -> bool:
        if not kinds and executed and tag & _SWEPT:
            return True
        of_kind = not kinds or (tag & _KIND_MASK) in of_kinds
        return of_kind and (refused if tag & _REFUSED else executed)

    chosen = sum(1 << tag for tag in range(_TAGS) if is_wanted(tag))
    return chosen.to_bytes(_TAGS // 8, "little")


def shows_record(page: Page) -> bool:
    """Returns whether the page has a first row, and that row's record is not hidden from the
    reader.
    """
    return bool(page.records) and not _ROW.unpack_from(page.records)[3] & ONLY_EXPIRED


class BareRow(NamedTuple):
    """A row of a page. `encoded` is its wire format, without its envelope, signer and effects."""

    sequence: int
    record: bytes
    made: bytes
    encoded: bytes


def bare_rows(page: Page) -> Iterator[BareRow]:
    for sequence, time_ns, *_, result, record, made in _ROW.iter_unpack(page.records):
        encoded = _ROW.pack(sequence, time_ns, 0, 0, 0, 0, b"", b"", result, record, made)
        yield BareRow(sequence, record, made, encoded)


def _unpack_integers(packed: bytes) -> "memoryview[int]":
    return memoryview(packed).cast("Q")
