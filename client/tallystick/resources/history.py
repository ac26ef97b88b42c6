"""`client.history`: reads an account's history, page by page, as an iterator, and as it grows.

async for record in client.history("alice.usd"): ...
async for record in client.history.watch("alice.usd"): ...
paid_twice = await client.history.repeated("alice.usd", "alice.eur")
async for record in client.history.of_ledger(signer=auditor): ...  # what happened to anybody
"""

from collections.abc import AsyncGenerator, Sequence

from tallystick import limits
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.reading.history import HistoryFilter, HistoryRecord, RecordPage, decode_page
from tallystick.reading.ledger_records import makers, parts_of, with_made
from tallystick.reading.pagination import Paged
from tallystick.reading.reused_references import RepeatedReference, Uses, wanted_uses
from tallystick.resources.base import Resource
from tallystick.resources.rows import Rows
from tallystick.transport.nodes import GET_BLOCKS, LIST_RECORDS
from tallystick_ledger.ids import AccountId, PrincipalId, PublicKey
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import KeyRow
from tallystick_proto.v1 import ledger_pb2


class History(Resource):
    """Reads histories, with keys of the account's owner or AUDIT keys.

    For all other keys the history is empty, like that of an account that does not exist. `wanted`
    selects a part of it; None stands for all.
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
        """Iterates over an account's history, and reads a page when it needs one.

        Arguments and errors are those of `page`. Records that are ordered meanwhile may be missing.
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
        """Reads one page of an account's history.

        Args:
            account: Its id, 16 bytes.
            wanted: Which part to read.
            oldest_first: Whether the oldest record comes first, and not the newest.
            page_size: The most records on the page, 1 to 1,000. A page can have fewer, even none,
                although more follow.
            page_token: That of the page before, read with the same account, filter and order.
            with_conts: Also return CONTs, such as the usage of a METER. Pages may then differ.
            stale: Accept the answer of one node, which may be out of date.
            signer: Whose key signs the request.
            deadline_s: When to give up, seconds from now.

        Raises:
            AccessDenied: The key is not registered, not active, or reads no accounts at all.
            ProtocolError: A node refused the request, for example the token of another list.
            ConnectionFailed: No node answered the question.
            InvalidArgument: No request can say this.
        """
        account = self._ids.account(account)
        if not 1 <= page_size <= limits.MAX_PAGE_RECORDS:
            raise InvalidArgument(f"A page has 1 to {limits.MAX_PAGE_RECORDS} records.")
        request = ledger_pb2.ListRecordsRequest(
            account=_checked(account),
            filter=(wanted or HistoryFilter()).message(),
            oldest_first=oldest_first,
            page_size=page_size,
            page_token=page_token,
            options=ledger_pb2.ReadOptions(stale=stale),
            with_conts=with_conts,
        )
        answer = await self._connection.ask(LIST_RECORDS, request, signer, deadline_s)
        return decode_page(answer, with_conts=with_conts)

    def of_ledger(
        self,
        from_sequence: int = 1,
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> AsyncGenerator[HistoryRecord, None]:
        """Iterates over the records of all accounts, with all effects and CONTs, oldest first.

        Ends with what one node has applied: to go on later, pass `from_sequence=sequence + 1` for
        the last record. Nothing is verified: `tallystick audit` does that.

        Args:
            from_sequence: Where to begin.
            signer: Whose key signs the requests: an auditor's.
            deadline_s: When to give up a request, seconds from its start.

        Raises:
            AccessDenied: The key is no AUDIT key.
            ConnectionFailed, ProtocolError: No node answered the question.
            InvalidArgument: Records count from 1.
        """
        return Paged(self._parts_of_ledger(from_sequence, signer, deadline_s))

    async def _parts_of_ledger(
        self, from_sequence: int, signer: Signer | SigningKey | None, deadline_s: float | None
    ) -> AsyncGenerator[Sequence[HistoryRecord], None]:
        if from_sequence < 1:
            raise InvalidArgument("Records count from 1.")
        rows, principals = Rows(self._connection), dict[PublicKey, PrincipalId | None]()
        next_sequence, ledger_id = from_sequence, self._connection.ledger_id
        while True:
            request = ledger_pb2.GetBlocksRequest(first_sequence=next_sequence)
            answer = await self._connection.ask(GET_BLOCKS, request, signer, deadline_s)
            if not answer.blocks:
                return
            for behind, records in parts_of(answer.blocks):
                next_sequence = behind
                unknown = list(makers(records) - principals.keys())
                keys = await rows.get(KeyRow, unknown, signer=signer, deadline_s=deadline_s)
                owners = [None if key is None else key.principal for key in keys]
                principals |= zip(unknown, owners, strict=True)
                yield [
                    with_made(record, ledger_id, principals)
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
        """Finds references that were used more than once, one of them with `unique`.

        The ledger refuses a repeated reference only as long as it remembers the first one. This
        reads the whole history of the accounts, a page at a time.

        Args:
            accounts: All accounts of one owner, to find references that two of them used.
            since_ns: Ignore older records; nanoseconds since 1970.
            until_ns: Ignore records from then on; 0 for no end.
            signer: Whose key signs the requests.

        Returns:
            Each such reference with all its uses, oldest first.

        Raises:
            AccessDenied, ProtocolError, ConnectionFailed, InvalidArgument: As `page`.
        """
        found = [self._ids.account(account) for account in accounts]
        uses, part = Uses(found), wanted_uses(since_ns, until_ns)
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
        """Iterates over an account's history as it grows, oldest first, without end.

        If a node falls silent, another one continues; no record is repeated or missing. To go on
        after a restart, pass `from_sequence=sequence + 1` for the last record that you handled.

        Args:
            account: Its id, 16 bytes.
            wanted: Which part to read.
            from_sequence: Where to begin; 0 for records from now on.
            with_conts: Also return CONTs.
            signer: Whose key signs the request.

        Raises:
            AccessDenied: The key may not, or no longer, read.
            ConnectionFailed: No node has answered for the client's `read_deadline_s`.
        """
        account = self._ids.account(account)
        request = ledger_pb2.WatchRequest(
            account=_checked(account),
            filter=(wanted or HistoryFilter()).message(),
            from_sequence=from_sequence,
            with_conts=with_conts,
        )
        return self._connection.reader.watch(
            request, self._connection.signers.key_to_read(signer), self._connection.read_deadline_s
        )


def _checked(account: AccountId) -> AccountId:
    if len(account) != ID_BYTES:
        raise InvalidArgument(f"Invalid account id: {account.hex()}. Expected 16 bytes.")
    return account
