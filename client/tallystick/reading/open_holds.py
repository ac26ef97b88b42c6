"""Finds an account's open holds.

Nodes list them from an index, in pages that are sorted by ID. Nodes of earlier releases return
holds only by ID, so `find` scans the account's history, in which each RESERVE record carries its
hold's ID. The scan starts at the newest RESERVE. It stops when no older hold can still be open, or
when the holds found add up to the account's pending amounts.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

from tallystick import limits
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick_ledger.ids import AccountId, HoldId
from tallystick_ledger.records import Kind
from tallystick_ledger.results import Cause
from tallystick_ledger.state_rows import AccountRow, HoldRow, Table
from tallystick_proto.v1.ledger_pb2 import GetRowsRequest

# The number of holds per lookup.
BATCH: Final = 500
RESERVES: Final = HistoryFilter((Kind.RESERVE,), Outcome.EXECUTED)

ReadHolds = Callable[[list[HoldId]], Awaitable[list[HoldRow | None]]]


def list_request(account: AccountId) -> GetRowsRequest:
    return GetRowsRequest(
        table=Table.HOLD, of=Table.ACCOUNT, id=account, limit=limits.MAX_PAGE_RECORDS
    )


def oldest_first(holds: list[HoldRow]) -> list[HoldRow]:
    return sorted(holds, key=lambda row: (row.created_at_ns, row.hold))


async def find(
    records: AsyncGenerator[HistoryRecord, None], account: AccountRow, read: ReadHolds
) -> list[HoldRow]:
    """Returns the open holds in which an account is payer or payee, oldest first.

    `records` are the account's RESERVE records, newest first.
    """
    found: list[HoldRow] = []
    waiting: list[HoldId] = []
    shared: set[bytes] = set()  # holds partly funded by a grant
    pinned = promised = 0
    async for record in records:
        waiting.append(HoldId(record.made))
        if any(effect.cause is Cause.PIN for effect in record.effects):
            shared.add(record.made)
        if len(waiting) == BATCH:
            found += _open(await read(waiting))
            waiting.clear()
            paid = [row for row in found if row.payer_account == account.account]
            pinned = sum(row.rest for row in paid if row.hold not in shared)
            promised = sum(row.rest for row in found) - sum(row.rest for row in paid)
        if pinned >= account.debits_pending and promised >= account.credits_pending:
            break
    if waiting:
        found += _open(await read(waiting))
    return oldest_first(found)


def _open(rows: list[HoldRow | None]) -> list[HoldRow]:
    return [row for row in rows if row is not None and row.is_open]
