"""Converts the change stream's records to postings that do not depend on where the stream began.

An EXTEND or a TOP_UP names no account, so its posting needs the hold or channel. That comes from an
earlier record of the stream, from the ledger's state, or else from the account's history.
"""

from collections.abc import Sequence

from cachetools import FIFOCache

from tallystick import limits
from tallystick.errors import ArchiveUnavailable, ConnectionFailed
from tallystick.reading.change_pages import Change, Entry
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome, decode_page
from tallystick.reading.posting import _ORIGIN, _UNIT, Origin, Side, is_split, postings_of
from tallystick.reading.read_requests import Reader
from tallystick_ledger.ids import AccountId, ChannelId, HoldId
from tallystick_ledger.records import Kind
from tallystick_ledger.results import Cause
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2


class StreamPostings:
    """Computes the postings of one stream."""

    def __init__(self, reader: Reader, key: SigningKey, deadline_s: float) -> None:
        self._reader, self._context = reader, (key, deadline_s)
        self._origins = FIFOCache[tuple[AccountId, bytes], Origin](limits.MAX_STREAM_ORIGINS)

    async def changes(self, entries: Sequence[Entry]) -> tuple[Change, ...]:
        changes: list[Change] = []
        for account, record in entries:
            step = postings_of(record, account, await self._needed_origins(account, record))
            changes += [Change(account, posting, record) for posting in step.postings]
            if record.made in step.learned:
                self._origins[account, record.made] = step.learned[record.made]
        return tuple(changes)

    async def _needed_origins(
        self, account: AccountId, record: HistoryRecord
    ) -> dict[bytes, Origin]:
        if record.kind is Kind.FAIL:
            return {each.origin: _UNIT for each in record.effects if each.cause is Cause.RELEASE}
        if not record.ok or record.kind not in (Kind.EXTEND, Kind.TOP_UP) or is_split(record):
            return {}
        named = bytes(record.data[_ORIGIN])
        origin = (
            self._origins.get((account, named))
            or await self._from_state(account, record, named)
            or await self._from_history(account, record, named)
        )
        self._origins[account, named] = origin
        return {named: origin}

    async def _from_state(
        self, account: AccountId, record: HistoryRecord, named: bytes
    ) -> Origin | None:
        options = ledger_pb2.ReadOptions()
        row = (
            (await self._reader.holds([HoldId(named)], options, *self._context))[0]
            if record.kind is Kind.EXTEND
            else (await self._reader.channels([ChannelId(named)], options, *self._context))[0]
        )
        if row is None:
            return None
        if row.payee_account == account:
            return Origin(Side.CREDIT, row.payer_account)
        return Origin(Side.DEBIT, row.payee_account)

    async def _from_history(
        self, account: AccountId, record: HistoryRecord, named: bytes
    ) -> Origin:
        kind = Kind.RESERVE if record.kind is Kind.EXTEND else Kind.CHANNEL
        wanted = HistoryFilter((kind,), Outcome.EXECUTED, until_ns=record.timestamp_ns)
        request = ledger_pb2.ListRecordsRequest(account=account, filter=wanted.message())
        try:
            origin = await self._search(request, named)
        except ArchiveUnavailable:  # the effects that ended it name both accounts too
            later = HistoryFilter(since_ns=record.timestamp_ns).message()
            request = ledger_pb2.ListRecordsRequest(
                account=account, filter=later, oldest_first=True
            )
            if (origin := await self._search(request, named)) is None:
                raise
        if origin is None:
            raise ConnectionFailed(
                f"No node returned the {kind.name} that record {record.sequence:,} refers to.",
                advice="The ledger may just have been restored. Resume from your cursor.",
            )
        return origin

    async def _search(self, request: ledger_pb2.ListRecordsRequest, named: bytes) -> Origin | None:
        while True:
            page = decode_page(
                await self._reader.records(request, *self._context), with_conts=False
            )
            for each in page.records:
                if origin := postings_of(each, AccountId(request.account), {}).learned.get(named):
                    return origin
            if not page.page_token:
                return None
            request.page_token, request.page_size = page.page_token, limits.MAX_PAGE_RECORDS
