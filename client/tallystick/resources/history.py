"""Account history: `client.history`.

async for record in client.history("alice.usd"): ...
async for record in client.history.watch("alice.usd"): ...
async for page in client.history.changes(["alice.usd", "alice.eur"], cursor): ...
paid_twice = await client.history.repeated("alice.usd", "alice.eur")
async for record in client.history.of_ledger(signer=auditor): ...  # all accounts
"""

from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing
from dataclasses import replace

import tallystick.reading.changes  # noqa: F401 - or the event loop would import it
from tallystick import limits
from tallystick.errors import InvalidArgument, LookupFailed
from tallystick.keys.keyfile import Signer
from tallystick.reading.change_pages import ChangePage, ChangeQuery, CursorPage
from tallystick.reading.cursors import Cursor, Restore, combine, parse_cursor
from tallystick.reading.history import (
    HistoryFilter,
    HistoryRecord,
    Outcome,
    RecordPage,
    decode_page,
)
from tallystick.reading.ledger_records import creator_keys, record_pages, with_created_id
from tallystick.reading.pagination import Paged
from tallystick.reading.reused_references import ReferenceUses, RepeatedReference, reference_filter
from tallystick.reading.stream_postings import StreamPostings
from tallystick.resources.accounts import Accounts
from tallystick.resources.base import Resource
from tallystick.resources.rows import Rows
from tallystick.transport.nodes import GET_BLOCKS, LIST_RECORDS
from tallystick_ledger.ids import AccountId, PrincipalId, PublicKey
from tallystick_ledger.limits import ID_BYTES, MAX_U64
from tallystick_ledger.records import Kind
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import AccountRow
from tallystick_proto.v1 import ledger_pb2


class History(Resource):
    """Lists and watches the records of accounts.

    Requires a key of the account's owner, or an AUDIT key. With any other key, reading raises an
    error, as if the account did not exist. `wanted` is an optional filter.
    """

    def __call__(
        self,
        account: AccountId | str,
        *,
        wanted: HistoryFilter | None = None,
        oldest_first: bool = False,
        page_size: int = limits.DEFAULT_PAGE_RECORDS,
        with_conts: bool = False,
        signer: Signer | SigningKey | None = None,
    ) -> AsyncGenerator[HistoryRecord, None]:
        """Iterates over an account's records, newest first by default.

        Pages are fetched on demand. Records committed during the iteration may be missed. See
        `page` for arguments and errors.
        """
        account = self._ids.account(account)
        return Paged(
            self._pages(account, wanted, oldest_first, page_size, signer, with_conts=with_conts)
        )

    async def _pages(
        self,
        account: AccountId,
        wanted: HistoryFilter | None,
        oldest_first: bool,
        page_size: int,
        signer: Signer | SigningKey | None,
        *,
        with_conts: bool,
    ) -> AsyncGenerator[Sequence[HistoryRecord], None]:
        token = b""
        while True:
            page = await self.page(
                account,
                wanted=wanted,
                oldest_first=oldest_first,
                page_size=page_size,
                page_token=token,
                with_conts=with_conts,
                signer=signer,
            )
            yield page.records
            token = page.page_token
            if not token:
                return

    async def page(
        self,
        account: AccountId | str,
        *,
        wanted: HistoryFilter | None = None,
        oldest_first: bool = False,
        page_size: int = limits.DEFAULT_PAGE_RECORDS,
        page_token: bytes = b"",
        with_conts: bool = False,
        stale: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> RecordPage:
        """Returns one page of an account's history.

        Args:
            account: The account's ID or name.
            wanted: An optional filter.
            oldest_first: Whether to sort oldest first instead of newest first.
            page_size: The maximum number of records, from 1 to 1,000. A page may be short or empty
                even if more follow.
            page_token: The previous page's token. The account, filter and order must be the same.
            with_conts: Whether to include CONT records, such as a METER's usage. May change page
                boundaries.
            stale: Whether to accept one node's possibly outdated response.
            signer: Signs the request.
            deadline_s: Timeout in seconds.

        Raises:
            AccessDenied: The key is not registered, not active, or not allowed to read accounts.
            LookupFailed: The account does not exist, or the key cannot read it.
            ProtocolError: A node rejected the request, for example because of an invalid page
                token.
            ConnectionFailed: No node responded.
            InvalidArgument: An argument is out of range.
        """
        account = self._ids.account(account)
        request = ledger_pb2.ListRecordsRequest(
            account=_validate_account(account),
            filter=(wanted or HistoryFilter()).message(),
            oldest_first=oldest_first,
            page_size=_validate_page_size(page_size),
            page_token=page_token,
            options=ledger_pb2.ReadOptions(stale=stale),
            with_conts=with_conts,
        )
        answer = await self._connection.call(LIST_RECORDS, request, signer, deadline_s)
        # A payee may look for its mandates in an account that it cannot read.
        is_for_mandate = wanted is not None and {*wanted.kinds} == {Kind.MANDATE, Kind.MANDATE_END}
        if not (answer.records or answer.page_token or page_token or is_for_mandate):
            # Nodes answer alike for an empty history and for a hidden one.
            accounts = Accounts(self._connection)
            row = await accounts.get(account, stale=stale, signer=signer, deadline_s=deadline_s)
            if row is None:
                raise LookupFailed(
                    f"Account {account.hex()} not found, or not visible to this key."
                )
        return decode_page(answer, with_conts=with_conts)

    def of_ledger(
        self,
        from_sequence: int = 1,
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> AsyncGenerator[HistoryRecord, None]:
        """Iterates over the records of the whole ledger, oldest first.

        Includes all effects and CONT records, up to what the responding node has applied. To resume
        later, pass the last record's `sequence + 1` as `from_sequence`. The data is not verified:
        use `tallystick audit` for that.

        Args:
            from_sequence: The first sequence number to return.
            signer: An AUDIT key that signs the requests.
            deadline_s: Timeout in seconds for each request.

        Raises:
            AccessDenied: The key is not an AUDIT key.
            ConnectionFailed, ProtocolError: The read failed.
            InvalidArgument: `from_sequence` is less than 1.
        """
        return Paged(self._ledger_pages(from_sequence, signer, deadline_s))

    async def _ledger_pages(
        self, from_sequence: int, signer: Signer | SigningKey | None, deadline_s: float | None
    ) -> AsyncGenerator[Sequence[HistoryRecord], None]:
        if from_sequence < 1:
            raise InvalidArgument("from_sequence must be at least 1.")
        rows, principals = Rows(self._connection), dict[PublicKey, PrincipalId | None]()
        next_sequence, ledger_id = from_sequence, self._connection.ledger_id
        while True:
            request = ledger_pb2.GetBlocksRequest(first_sequence=next_sequence)
            answer = await self._connection.call(GET_BLOCKS, request, signer, deadline_s)
            if not answer.blocks:
                return
            for behind, records in record_pages(answer.blocks):
                next_sequence = behind
                unknown = creator_keys(records, principals)
                accounts = await rows.get(
                    AccountRow, [*unknown.values()], signer=signer, deadline_s=deadline_s
                )
                owners = [None if row is None else row.owner for row in accounts]
                principals |= zip(unknown, owners, strict=True)
                yield [
                    with_created_id(record, ledger_id, principals)
                    for record in records
                    if record.sequence >= from_sequence
                ]

    async def repeated(
        self,
        *accounts: AccountId | str,
        since_ns: int = 0,
        until_ns: int = 0,
        signer: Signer | SigningKey | None = None,
    ) -> list[RepeatedReference]:
        """Finds idempotency keys that the given accounts used more than once.

        The ledger rejects a repeated key only while it remembers the first use. This scans the
        accounts' full history for references that were used repeatedly, at least once with
        `unique`.

        Args:
            accounts: Accounts of one owner. Pass all of them to find repeats across accounts.
            since_ns: The inclusive start time, in Unix nanoseconds.
            until_ns: The exclusive end time, or 0 for none.
            signer: Signs the requests.

        Returns:
            Each repeated reference with all of its uses, oldest first.

        Raises:
            AccessDenied, LookupFailed, ProtocolError, ConnectionFailed, InvalidArgument: See
                `page`.
        """
        found = [self._ids.account(account) for account in accounts]
        uses, part = ReferenceUses(found), reference_filter(since_ns, until_ns)
        for account in found:
            size = limits.MAX_PAGE_RECORDS
            async for record in self(
                account, wanted=part, oldest_first=True, page_size=size, signer=signer
            ):
                uses.add(account, record)
        return uses.repeated()

    def watch(
        self,
        account: AccountId | str,
        *,
        wanted: HistoryFilter | None = None,
        from_sequence: int = 0,
        with_conts: bool = False,
        signer: Signer | SigningKey | None = None,
    ) -> AsyncGenerator[HistoryRecord, None]:
        """Streams an account's records as they are committed.

        The stream never ends. If a node stops responding, it continues on another without repeating
        or skipping records. A client's watches share their calls, so it can have thousands.

        To resume after a restart of your program, use `changes`. A bare sequence number cannot
        reveal that the ledger was restored in the meantime.

        Args:
            account: The account's ID or name.
            wanted: An optional filter.
            from_sequence: The first sequence number to return, or 0 for the records that are
                committed after this call, however late the iteration starts.
            with_conts: Whether to include CONT records.
            signer: Signs the request.

        Raises:
            AccessDenied: The key is not, or is no longer, allowed to read.
            ConnectionFailed: No majority was reachable within the client's `read_deadline_s`.
            LedgerRestored: A restore discarded log that the watch had passed. Undo what came after
                the error's `last_sequence`, and watch from `last_sequence + 1`.
            InvalidArgument: An argument is invalid, or the key cannot read the account.
        """
        called_ns = self._connection.environment.now_ns()
        if not 0 <= from_sequence <= MAX_U64:
            raise InvalidArgument(f"Invalid from_sequence: {from_sequence}. Expected 0 or more.")
        query = self._query([account], wanted, with_conts, signer)
        return Paged(self._watch_pages(query, from_sequence, called_ns))

    async def _watch_pages(
        self, query: ChangeQuery, from_sequence: int, called_ns: int
    ) -> AsyncGenerator[Sequence[HistoryRecord], None]:
        changes, deadline_s = self._connection.changes, self._connection.read_deadline_s
        async with changes.read_slot(deadline_s):
            if from_sequence:
                end = await changes.end(query.key, deadline_s)
                cursor = end.moved_to(min(from_sequence, end.next_sequence))
            else:
                cursor = await changes.end_at(called_ns, query.key, deadline_s)
        async with aclosing(changes.follow(query, cursor, deadline_s)) as pages:
            async for page in pages:
                page.require_readable()
                if records := [each for _, each in page.entries if each.sequence >= from_sequence]:
                    yield records

    def changes(
        self,
        accounts: AccountId | str | Iterable[AccountId | str],
        cursor: str | None = None,
        *,
        follow: bool = True,
        signer: Signer | SigningKey | None = None,
    ) -> AsyncGenerator[ChangePage, None]:
        """Streams the postings of accounts in pages: each posting once and in order, or an error.

        Store each page's changes and its cursor in one transaction. Empty pages arrive every few
        seconds. Store their cursors too, so that an idle account never needs the archive.

        Args:
            accounts: One account's ID or name, or up to 4,096 of them.
            cursor: Where to resume, or None for the first record. For new postings only, pass the
                result of `cursor()`.
            follow: Whether to wait for new postings. If false, the stream ends once it has
                everything that was committed before it began.
            signer: Signs the requests.

        Raises:
            LedgerRestored: A restore discarded log before the cursor. Undo what came after the
                error's `last_sequence`, and resume from the error's `cursor`.
            InvalidArgument: The cursor is invalid, or an account does not exist or is not visible.
            AccessDenied: The key is not, or is no longer, allowed to read.
            ConnectionFailed: No majority was reachable within the client's `read_deadline_s`.
                Resume from the last cursor.
        """
        names = [accounts] if isinstance(accounts, str | bytes) else accounts
        query = self._query(names, HistoryFilter(outcome=Outcome.EXECUTED), True, signer)
        return self._change_pages(query, parse_cursor(cursor, self._connection.ledger_id), follow)

    async def _change_pages(
        self, query: ChangeQuery, cursor: Cursor, follow: bool
    ) -> AsyncGenerator[ChangePage, None]:
        changes, deadline_s = self._connection.changes, self._connection.read_deadline_s
        postings = StreamPostings(self._connection.reader, query.key, deadline_s)
        async with aclosing(changes.follow(query, cursor, deadline_s, forever=follow)) as pages:
            async for page in pages:
                page.require_readable()
                yield ChangePage(await postings.changes(page.entries), page.cursor, page.has_more)

    async def since(
        self,
        account: AccountId | str,
        cursor: str | None,
        *,
        wanted: HistoryFilter | None = None,
        page_size: int = limits.MAX_PAGE_RECORDS,
        with_conts: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> CursorPage:
        """Returns one page of an account's records after a cursor, without waiting for new ones.

        See `changes` for the cursor and the errors, and `page` for the other arguments.
        """
        connection, query = self._connection, self._query([account], wanted, with_conts, signer)
        page = await connection.changes.page(
            replace(query, page_size=_validate_page_size(page_size)),
            parse_cursor(cursor, connection.ledger_id),
            connection.read_timeout_s(deadline_s),
        )
        page.require_readable()
        return CursorPage(tuple(each for _, each in page.entries), page.cursor, page.has_more)

    async def cursor(
        self, *, signer: Signer | SigningKey | None = None, deadline_s: float | None = None
    ) -> Cursor:
        """Returns the cursor after everything that has been committed so far.

        Raises:
            AccessDenied, ConnectionFailed, ProtocolError: The read failed.
        """
        connection = self._connection
        return await connection.changes.end(*connection.read_context(signer, deadline_s))

    async def restore_since(self, epoch: int, *, deadline_s: float | None = None) -> Restore | None:
        """Returns the combined effect of the restores after an epoch, or None if there was none.

        A record of that epoch was discarded if its sequence number is above the result's
        `last_sequence`. Store the epoch with data that you derive from the ledger, and read it
        before that data, so that the next call notices a restore between the two reads. One node
        responds, and needs no key. `proofs.restorations` returns the verified decisions.

        Args:
            epoch: The `epoch` of a cursor or of an earlier result. The first epoch is 0.
            deadline_s: Timeout in seconds.

        Raises:
            InvalidArgument: The epoch is not an integer of 0 or more.
            ConnectionFailed, ProtocolError: The read failed.
        """
        if type(epoch) is not int or epoch < 0:
            raise InvalidArgument(
                f"Invalid restore epoch: {epoch!r}.", advice="Pass a cursor's `epoch`, or 0."
            )
        restores = await self._connection.changes.restores(
            self._connection.read_timeout_s(deadline_s)
        )
        return combine(restores.decisions, epoch)

    def _query(
        self,
        accounts: Iterable[AccountId | str],
        wanted: HistoryFilter | None,
        with_conts: bool,
        signer: Signer | SigningKey | None,
    ) -> ChangeQuery:
        ids = sorted({_validate_account(self._ids.account(each)) for each in accounts})
        if not 1 <= len(ids) <= limits.MAX_STREAM_ACCOUNTS:
            raise InvalidArgument(
                f"Invalid number of accounts: {len(ids):,}. "
                f"Expected 1 to {limits.MAX_STREAM_ACCOUNTS:,} in one stream."
            )
        wanted = wanted or HistoryFilter()
        wanted.message()  # validates the filter before the iteration starts
        key = self._connection.signers.key_to_read(signer)
        return ChangeQuery(tuple(ids), wanted, with_conts, key)


def _validate_page_size(page_size: int) -> int:
    if not 1 <= page_size <= limits.MAX_PAGE_RECORDS:
        raise InvalidArgument(f"page_size must be from 1 to {limits.MAX_PAGE_RECORDS}.")
    return page_size


def _validate_account(account: AccountId) -> AccountId:
    if len(account) != ID_BYTES:
        raise InvalidArgument(f"Invalid account id: {account.hex()}. Expected 16 bytes.")
    return account
