"""Finds the holds that payers have placed for the relayer.

These results come from a single node. The payment worker confirms each hold before paying.
"""

from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Final

from tallystick import Cursor, HistoryFilter, HistoryRecord, HoldId, Kind, Outcome, Reserve
from tallystick_bridge import limits
from tallystick_bridge.ledger_connections import decoded_record
from tallystick_bridge.routes import Route

_RESERVES: Final = HistoryFilter((Kind.RESERVE,), Outcome.EXECUTED)


async def open_holds(route: Route) -> list[HistoryRecord]:
    """Returns the RESERVE records of the route's open holds, oldest first."""
    client, account = route.source.ledger.client, route.source.account
    rows = [row for row in await client.holds.list_open(account) if row.payee_account == account]
    if not rows:
        return []
    wanted, found = {row.hold for row in rows}, []
    since = replace(_RESERVES, since_ns=rows[0].created_at_ns, until_ns=rows[-1].created_at_ns + 1)
    size = limits.ROUND_PAYMENTS
    async for entry in client.history(account, wanted=since, oldest_first=True, page_size=size):
        if HoldId(entry.made) in wanted:
            found.append(entry)  # noqa: PERF401 - it is read page by page
    return found


async def new_holds(route: Route, cursor: Cursor) -> AsyncIterator[HistoryRecord]:
    """Streams the RESERVE records of the route's new holds, until a restore."""
    account = route.source.account
    async for entry in route.source.ledger.follow(account, _RESERVES, cursor):
        record, has_id = decoded_record(entry), len(entry.made) == len(account)
        if isinstance(record, Reserve) and record.payee_account == account and has_id:
            yield entry
