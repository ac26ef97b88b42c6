"""Searches an account's history, with confirmation by a second node.

A payer pays again if its funds were returned, or if its idempotency key matches no payment, so a
single node must not be trusted with either claim. Each node's search runs to completion, because
the pages of a growing history differ between nodes.
"""

import asyncio
from collections.abc import Callable

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.errors import ConnectionFailed, ProtocolError
from tallystick.keys.keyfile import Signer
from tallystick.reading.history import HistoryFilter, HistoryRecord, decode_page
from tallystick.resources.confirmed_reads import agreed
from tallystick.transport.nodes import LIST_RECORDS
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import AccountId
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1.ledger_pb2 import ListRecordsRequest, ListRecordsResponse


async def first_confirmed(
    connection: Connection,
    account: AccountId,
    wanted: HistoryFilter,
    fits: Callable[[HistoryRecord], bool],
    signer: Signer | SigningKey | None,
) -> HistoryRecord | None:
    """Returns the newest matching record that two nodes agree on, or the oldest if
    `wanted.since_ns` is set.

    Raises:
        ConnectionFailed: No two nodes agree.
        AccessDenied, ProtocolError: The read failed.
    """

    def request(token: bytes) -> ListRecordsRequest:
        return ListRecordsRequest(
            account=account,
            filter=wanted.message(),
            oldest_first=bool(wanted.since_ns),
            page_size=limits.MAX_PAGE_RECORDS,
            page_token=token,
        )

    def read(answer: ListRecordsResponse) -> tuple[HistoryRecord | None] | ListRecordsRequest:
        try:
            found = next(filter(fits, decode_page(answer, with_conts=False).records), None)
        except LedgerError as error:
            raise ProtocolError(f"A node returned an invalid record: {error}.") from error
        return request(answer.page_token) if answer.page_token and not found else (found,)

    try:
        async with asyncio.timeout(limits.LONGEST_SEARCH_S):
            said: tuple[HistoryRecord | None] = await agreed(
                connection, LIST_RECORDS, request(b""), read, signer, None
            )
    except TimeoutError:
        raise ConnectionFailed(
            "Timed out waiting for two nodes to finish the history search."
        ) from None
    return said[0]
