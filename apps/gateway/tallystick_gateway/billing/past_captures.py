"""Finds out whether a hold was captured, also after the ledger has pruned its row."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Final, TypeVar

from tallystick import (
    AsyncClient,
    Cause,
    HistoryFilter,
    HistoryRecord,
    HoldId,
    HoldRow,
    Kind,
    Outcome,
    Signer,
    TallystickError,
)
from tallystick_gateway import limits
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.billing.payer import Payee

_LOG: Final = logging.getLogger("tallystick.gateway")
_T = TypeVar("_T")
_HOLD: Final = slice(8, 24)  # in a CAPTURE and in an EXTEND
_EXPIRY: Final = slice(72, 80)  # in a RESERVE and in an EXTEND
_KINDS: Final = (Kind.RESERVE, Kind.EXTEND, Kind.CAPTURE)
_PAGE_RECORDS: Final = 1_000
_HOLD_LIFE_NS: Final = int((limits.HOLD_LIFE_S + limits.CLOCK_MARGIN_S) * 10**9)
# A hold's RESERVE is at most this much earlier than its `until_ns`.
_EARLIER_NS: Final = int((limits.RESERVE_VALID_S + 2 * limits.CLOCK_MARGIN_S) * 10**9)


async def read_late_amount(client: AsyncClient, row: HoldRow, signer: Signer) -> int:
    """Returns what was captured after a hold's expiry, which the hold's own row does not count."""
    if not row.has_expired:
        return 0
    (terms,) = await client.holds.get_terms([row.hold], signer=signer)
    return terms.beyond if terms else 0


class PastCaptures:
    """Searches a payee's history once for all of the journal's pruned holds."""

    def __init__(self, client: AsyncClient, journal: Journal) -> None:
        self._client, self._journal = client, journal
        self._searching = asyncio.Lock()
        self._results: dict[HoldId, bool] = {}
        self._late: set[HoldId] = set()

    def was_late(self, hold: HoldId) -> bool:
        """Whether the capture that `was_captured` has found came after the hold's expiry."""
        return hold in self._late

    async def was_captured(self, hold: HoldId, payee: Payee) -> bool:
        """Whether an earlier attempt or process has charged a journaled hold. Waits out an outage.

        A capture after the hold's expiry is also noted for `was_late`.

        Raises:
            TallystickError: The hold or the history cannot be read, and retrying would not help.
            LookupError: The hold is pruned, and the journal does not have its time.
        """
        (row,) = await _retrying(partial(self._client.holds.get, [hold], signer=payee.signer))
        if row is not None:
            read = partial(read_late_amount, self._client, row, payee.signer)
            if late_amount := await _retrying(read):
                self._late.add(hold)
            # A hold that is still open does not count as charged, because it can still be captured.
            return not row.is_open and row.captured + late_amount > 0
        if not self._journal.open_holds[hold].until_ns:
            raise LookupError("the journal does not have the time of the call.")
        # The row is pruned, so the history decides. One search also answers for the payee's other
        # pruned holds, whose results wait in `_results` until they are asked for.
        async with self._searching:
            if hold not in self._results and (pruned := await self._pruned_with(hold, payee)):
                captured = await self._search(pruned, payee)
                self._results |= {each: each in captured for each in pruned}
        return self._results.pop(hold, False)

    async def _pruned_with(self, hold: HoldId, payee: Payee) -> dict[HoldId, int]:
        """Returns the pruned holds for which one search can answer, each with its `until_ns`.

        They are `hold` and the payee's other journaled holds that have usage.
        """
        entries = self._journal.open_holds
        times = {
            each: entry.until_ns
            for each, entry in entries.items()
            if entry.until_ns
            and entry.account == entries[hold].account
            and (entry.used or each == hold)
        }
        rows = await _retrying(partial(self._client.holds.get, [*times], signer=payee.signer))
        return {each: times[each] for each, row in zip(times, rows, strict=True) if row is None}

    async def _search(self, holds: dict[HoldId, int], payee: Payee) -> set[HoldId]:
        """Returns those of `holds` that the payee's history shows as captured, and notes late ones.

        `holds` maps each hold to its `until_ns`. The search stops once all are found, or at the
        time after which the ledger would no longer have accepted even a late capture.
        """
        genesis, captured = self._client.genesis, set[HoldId]()
        since_ns = max(0, min(holds.values()) - _EARLIER_NS)
        expiry_ns = max(holds.values()) + _HOLD_LIFE_NS
        async for each in self._records(payee, since_ns):
            # A RESERVE has the hold's ID in `made`. An EXTEND or a CAPTURE has it in its data.
            if (hold := HoldId(each.made or bytes(each.data[_HOLD]))) in holds:
                if each.kind is Kind.CAPTURE:
                    captured.add(hold)
                    # With the overrun policy CAP, only a late capture charges what is not on hold:
                    # from the payer's balance (`beyond`), or as a claim.
                    if any(x.beyond or x.cause is Cause.CLAIM for x in each.effects):
                        self._late.add(hold)
                else:
                    # A RESERVE or an EXTEND can set a later expiry than the usual one, because a
                    # long call renews its hold, and an x402 payer chooses the expiry.
                    expiry_ns = max(expiry_ns, int.from_bytes(each.data[_EXPIRY], "little"))
            expired_for_ns = each.timestamp_ns - expiry_ns
            # Without the genesis, the grace period is unknown, so time does not end the search.
            is_too_late = genesis is not None and expired_for_ns > genesis.hold_retention_ns
            if is_too_late or len(captured) == len(holds):
                break
        return captured

    async def _records(self, payee: Payee, since_ns: int) -> AsyncIterator[HistoryRecord]:
        """Yields the payee's executed RESERVE, EXTEND and CAPTURE records, oldest first."""
        read = partial(
            self._client.history.page,
            payee.account,
            wanted=HistoryFilter(_KINDS, Outcome.EXECUTED, since_ns=since_ns),
            oldest_first=True,
            page_size=_PAGE_RECORDS,
            signer=payee.signer,
        )
        token = b""
        while True:
            page = await _retrying(partial(read, page_token=token))
            for each in page.records:
                yield each
            if not (token := page.page_token):
                return


async def _retrying(read: Callable[[], Awaitable[_T]]) -> _T:
    """Returns the result of `read`, which is repeated for as long as its error is retryable."""
    while True:
        try:
            return await read()
        except TallystickError as error:
            if not error.retryable:
                raise
            _LOG.warning("Failed to check whether a call was charged, retrying: %s", error)
        await asyncio.sleep(limits.LONGEST_PAUSE_S)
