"""Shows a mandate's payee how the mandate began and ended, also after its row was pruned.

Those two records are only in the payer's history. The payee selects them with a filter that has
exactly their two kinds, and the mandate's `created_at_ns` as its start. It sees no other record of
the payer, and no effects.
"""

from dataclasses import replace
from typing import Final

from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.records import Kind, Mandate, MandateEnd, decode_head
from tallystick_node.limits import MAX_PAGE_RECORDS
from tallystick_node.reading.history_pages import HistoryQuery, HistoryReads, Page, bare_rows

_KINDS: Final = frozenset({Kind.MANDATE, Kind.MANDATE_END})


def selects_mandate(query: HistoryQuery) -> bool:
    is_plain = not (query.counterparty or query.with_conts or query.refused)
    return is_plain and query.kinds == _KINDS and 0 < query.since_ns < MAX_U64


async def payee_page(
    history: HistoryReads, query: HistoryQuery, within: tuple[int, int], end: int, payee: bytes
) -> Page:
    """Returns the mandate's next record. `end` is the ledger's next sequence number."""
    mandate = await _mandate_given(history, query, end, payee)
    if mandate is None:
        return Page()
    # The positions of small pages would reveal the payer's other mandates.
    page = await history.page(query, *within, MAX_PAGE_RECORDS, payee)
    for row in bare_rows(page):
        record = decode_head(row.record)
        subject = record.mandate if isinstance(record, MandateEnd) else row.made
        if subject == mandate:
            return Page(row.encoded, position=row.sequence + (not query.newest_first))
    return Page(position=page.position)


async def _mandate_given(
    history: HistoryReads, query: HistoryQuery, end: int, payee: bytes
) -> bytes | None:
    """Returns the mandate that the account gave to `payee` at the query's start time."""
    at_start = replace(query, until_ns=query.since_ns + 1)
    for row in bare_rows(await history.page(at_start, 0, end, 1, payee)):
        record = decode_head(row.record)
        if isinstance(record, Mandate) and record.payee == payee:
            return row.made
    return None
