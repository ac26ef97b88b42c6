"""Reads pages of the change stream from nodes up to release 0.5.0, which lack its service.

Their ListRecords starts at a sequence number only through a page token, so this module builds the
token. All releases use the same format.
"""

import asyncio
import hashlib
import struct
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final, Protocol

from google.protobuf.message import Message

from tallystick import limits
from tallystick.errors import ProtocolError
from tallystick.reading.change_pages import ChangeQuery, Entry, EntryPage
from tallystick.reading.cursors import Cursor
from tallystick.reading.history import HistoryFilter, Outcome, RecordPage, decode_page
from tallystick.reading.row_codec import decode_rows
from tallystick.transport.nodes import GET_ACCOUNTS, GET_STATUS, LIST_RECORDS, ReadMethod, Response
from tallystick_ledger.ids import AccountId
from tallystick_ledger.state_rows import AccountRow
from tallystick_proto.v1 import ledger_pb2

_TOKEN: Final = struct.Struct("<BQ16s")  # version, position, hash of the query


class Ask(Protocol):
    def __call__(
        self, method: ReadMethod[Response], request: Message, /
    ) -> Awaitable[Response]: ...


async def read_page(ask: Ask, query: ChangeQuery, cursor: Cursor) -> EntryPage:
    """Merges a page of each account. The caller must check the restore epoch afterwards."""
    state = await ask(GET_ACCOUNTS, ledger_pb2.GetAccountsRequest(ids=b"".join(query.accounts)))
    rows = decode_rows(AccountRow, state.rows, len(query.accounts))
    unreadable = tuple(each for each, row in zip(query.accounts, rows, strict=True) if row is None)
    end, entries = state.next_sequence, list[Entry]()
    accounts = query.accounts if end > cursor.next_sequence else ()
    for first in range(0, len(accounts), limits.MAX_CHANGE_READS):
        batch = accounts[first : first + limits.MAX_CHANGE_READS]
        if len(entries) >= limits.MAX_MERGED_RECORDS:
            query = replace(query, page_size=min(query.page_size, limits.DEFAULT_PAGE_RECORDS))
        pages = await asyncio.gather(*(_read_account(ask, query, each, cursor) for each in batch))
        for account, page in zip(batch, pages, strict=True):
            end = min(end, _end_of(page))
            entries += [(account, record) for record in page.records]
        entries = [each for each in entries if cursor.next_sequence <= each[1].sequence < end]
    entries.sort(key=lambda each: each[1].sequence)
    return EntryPage(tuple(entries), cursor.moved_to(end), end < state.next_sequence, unreadable)


async def read_end(ask: Ask) -> int:
    return (await ask(GET_STATUS, ledger_pb2.GetStatusRequest(linearizable=True))).next_sequence


async def read_position(
    ask: Ask, account: AccountId, since_ns: int, now_ns: Callable[[], int]
) -> int:
    """Returns the sequence number of an account's first record since a time, or the log's end."""
    status = await ask(GET_STATUS, ledger_pb2.GetStatusRequest(linearizable=True))
    if status.log_time_ns <= since_ns:
        return status.next_sequence
    since_ns += max(0, status.log_time_ns - now_ns())  # the local clock is at least this far behind
    wanted = HistoryFilter(since_ns=since_ns).message()
    request = ledger_pb2.ListRecordsRequest(
        account=account, filter=wanted, oldest_first=True, page_size=1
    )
    page = decode_page(await ask(LIST_RECORDS, request), with_conts=False)
    return page.records[0].sequence if page.records else _end_of(page)


async def _read_account(
    ask: Ask, query: ChangeQuery, account: AccountId, cursor: Cursor
) -> RecordPage:
    request = ledger_pb2.ListRecordsRequest(
        account=account,
        filter=query.wanted.message(),
        oldest_first=True,
        page_size=query.page_size,
        page_token=_page_token(account, query.wanted, cursor.next_sequence),
        with_conts=query.with_conts,
    )
    return decode_page(await ask(LIST_RECORDS, request), with_conts=query.with_conts)


def _page_token(account: AccountId, wanted: HistoryFilter, sequence: int) -> bytes:
    message = wanted.message()
    listing = (
        "tallystick/page",
        bytes(account),
        False,  # newest first
        sorted(set(message.kinds)),
        wanted.outcome is not Outcome.REFUSED and not message.code,
        wanted.outcome is not Outcome.EXECUTED,
        message.code,
        message.counterparty,
        message.since_ns,
        message.until_ns,
    )
    return _TOKEN.pack(1, sequence, hashlib.sha256(repr(listing).encode()).digest()[:16])


def _end_of(page: RecordPage) -> int:
    """Returns the first sequence number that a page does not cover."""
    if not page.page_token:
        return page.next_sequence
    if len(page.page_token) != _TOKEN.size:
        raise ProtocolError("A node returned an invalid page token.")
    return int(_TOKEN.unpack(page.page_token)[1])
