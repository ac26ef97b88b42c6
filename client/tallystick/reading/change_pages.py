"""The queries and pages of the change stream."""

from collections.abc import Sequence
from dataclasses import dataclass
from operator import lt
from typing import TypeAlias

from tallystick import limits
from tallystick.errors import InvalidArgument, ProtocolError
from tallystick.reading.cursors import Cursor
from tallystick.reading.history import HistoryFilter, HistoryRecord, RawRecord, split_records
from tallystick.reading.posting import Posting
from tallystick_ledger.ids import AccountId
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import changes_pb2

Entry: TypeAlias = tuple[AccountId, HistoryRecord]


@dataclass(frozen=True, slots=True)
class Change:
    """One change to an account's balances.

    Attributes:
        account: The account's ID. With `posting.sequence` and `posting.part`, it is a unique key.
        posting: The change. Its `model` is set only for a METER: a hold's is in its RESERVE record.
        record: The history record that caused it.
    """

    account: AccountId
    posting: Posting
    record: HistoryRecord


@dataclass(frozen=True, slots=True)
class ChangePage:
    """The changes between two cursors. All changes of one record are in the same page.

    Attributes:
        changes: The changes, by sequence number, account ID and part. May be empty.
        cursor: Where to resume. Store it in the same transaction as the changes.
        has_more: Whether the stream is still catching up.
    """

    changes: tuple[Change, ...]
    cursor: Cursor
    has_more: bool


@dataclass(frozen=True, slots=True)
class CursorPage:
    """An account's records between two cursors.

    Attributes:
        records: The records, oldest first. May be empty even if more follow.
        cursor: Where to resume.
        has_more: False if the page reaches the end of the ledger.
    """

    records: tuple[HistoryRecord, ...]
    cursor: Cursor
    has_more: bool


@dataclass(frozen=True, slots=True)
class EntryPage:
    """The merged histories of a query's accounts between two cursors.

    For a query with `is_raw`, `raw` replaces `entries`, unless the node lacks the Changes service.
    """

    entries: tuple[Entry, ...]
    cursor: Cursor
    has_more: bool = False
    unreadable: tuple[AccountId, ...] = ()
    raw: Sequence[RawRecord] = ()

    def require_readable(self) -> None:
        if self.unreadable:
            shown = ", ".join(each.hex() for each in self.unreadable)
            raise InvalidArgument(
                f"Account {shown} not found, or not visible to this key.",
                advice="Use a key of its owner, or an AUDIT key. If a restore has lost the "
                "account, leave it out.",
            )


@dataclass(frozen=True, slots=True)
class ChangeQuery:
    """What to read, and the key that signs the requests. `accounts` are sorted and distinct."""

    accounts: tuple[AccountId, ...]
    wanted: HistoryFilter
    with_conts: bool
    key: SigningKey
    page_size: int = limits.MAX_PAGE_RECORDS
    is_raw: bool = False

    def request(self, cursor: Cursor) -> changes_pb2.ListChangesRequest:
        return changes_pb2.ListChangesRequest(
            accounts=b"".join(self.accounts),
            filter=self.wanted.message(),
            from_sequence=cursor.next_sequence,
            page_size=self.page_size,
            with_conts=self.with_conts,
        )

    def decode(self, response: changes_pb2.ListChangesResponse, start: Cursor) -> EntryPage:
        """Decodes the page after `start`, which must be in the response's restore epoch.

        Raises:
            ProtocolError: The response is invalid.
        """
        records = split_records(response, with_conts=self.with_conts)
        accounts, end = _split_ids(response.accounts), response.next_sequence
        keys = [(each.sequence, account) for each, account in zip(records, accounts, strict=False)]
        is_ordered = all(map(lt, [(start.next_sequence, b""), *keys], keys))
        last_sequence = records[-1].sequence if records else 0
        if len(accounts) != len(records) or not is_ordered or last_sequence >= end:
            raise ProtocolError("Invalid history response from a node: its rows are out of order.")
        if not set(accounts).issubset(self.accounts):
            raise ProtocolError("Invalid history response from a node: it has other accounts.")
        cursor, unreadable = start.moved_to(end), _split_ids(response.unreadable)
        if self.is_raw:
            return EntryPage((), cursor, response.has_more, unreadable, records)
        entries = tuple(zip(accounts, map(RawRecord.decode, records), strict=True))
        return EntryPage(entries, cursor, response.has_more, unreadable)


def _split_ids(ids: bytes) -> tuple[AccountId, ...]:
    return tuple(AccountId(ids[at : at + ID_BYTES]) for at in range(0, len(ids), ID_BYTES))
