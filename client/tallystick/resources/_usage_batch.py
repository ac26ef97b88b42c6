"""One call of `payments.meter_many`: charges each event once, and gives each its own outcome.

Invariants:

1. A row is PAID only if a record has charged its usage, or if that usage costs nothing.
2. A row that is not sent has its key looked up. An event may have been paid while it still had a
   price.
3. Once anything is sent, the call does not raise. Every record has a key, so the cure for an
   unknown outcome is to send the event again.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from tallystick import limits
from tallystick.base.batches import send_batch
from tallystick.base.connection import Connection
from tallystick.base.repeated_requests import key_used_error
from tallystick.building.usage_events import UsageEvent
from tallystick.errors import (
    BatchInterrupted,
    FundsRefused,
    InvalidArgument,
    OutcomeUnknown,
    RecordRefused,
    ReferenceUsed,
    TallystickError,
)
from tallystick.errors.batches import BatchResult, RowOutcome, RowStatus
from tallystick.errors.key_lookups import KeyLookup
from tallystick.keys.keyfile import Signer
from tallystick.prices.errors import PriceError
from tallystick.resources._seller_prices import ReadArguments, Seller, mandated_cards, read_card
from tallystick.resources._stated_usage import read_texts, wait_for_clock_s
from tallystick.resources._usage_rows import (
    BatchPrices,
    EventReader,
    UsageRow,
    encode_envelopes,
    unsent_refusal,
)
from tallystick.results import Receipt
from tallystick_ledger.code_messages import UPGRADE_ADVICE
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID, AccountId
from tallystick_ledger.limits import MAX_NAME_BYTES
from tallystick_ledger.records import Meter

_FREE: Final = RowOutcome(RowStatus.PAID)
# How many rows are handled before the client's other calls get a turn.
_ROWS_PER_TURN: Final = 1_000
# The refusals that the same event will always get. Any other has a cause that somebody can remove.
_FINAL: Final = frozenset(
    {
        Code.ACCOUNT_CLOSED,
        Code.DEBIT_NOT_FOUND,
        Code.GRANT_ACCOUNT,
        Code.ISSUANCE_ACCOUNT,
        Code.MANDATE_NOT_FOUND,
        Code.UNIT_MISMATCH,
        Code.USAGE_TOO_OLD,
    }
)
_SEND_AGAIN: Final = "Send the same event again later, with the same key."
_KEEP_KEY: Final = "A mere retry will not help. If you remove the cause, keep the event's key."


class UsageBatch:
    def __init__(
        self,
        connection: Connection,
        payee: AccountId,
        signer: Signer | None,
        deadline_s: float | None,
    ) -> None:
        self._connection = connection
        self._payee = payee
        self._signer = connection.signers.get(signer)
        self._deadline_s = deadline_s
        self._reading: ReadArguments = {"signer": signer, "deadline_s": deadline_s}
        self._outcomes: dict[int, RowOutcome] = {}
        self._receipts: list[Receipt] = []

    async def charge(self, events: Sequence[UsageEvent]) -> BatchResult:
        rows = await self._read(events)
        priced, unsent = await self._price(rows) if rows else ([], [])
        await self._send(priced)
        await self._send_early_rows_again(priced)
        used = [row for row in priced if self._outcomes[row.index].status is RowStatus.KEY_USED]
        await self._find_repeats(unsent + used)
        outcomes = tuple(self._outcomes[index] for index in range(len(events)))
        for error in {each.error for each in outcomes if each.error is not None}:
            _add_verdict(error)
        return BatchResult(self._receipts, rows=outcomes)

    def _fail(self, index: int, error: TallystickError) -> None:
        # A traceback would keep the whole batch alive for as long as one row's error is kept.
        self._outcomes[index] = RowOutcome(RowStatus.NOT_PAID, error=error.with_traceback(None))

    async def _read(self, events: Sequence[UsageEvent]) -> list[UsageRow]:
        reader, rows = EventReader(self._connection.ids, self._payee), []
        for index, event in enumerate(events):
            try:
                rows.append(reader.read(index, event))
            except InvalidArgument as error:
                self._fail(index, error)
            if index % _ROWS_PER_TURN == 0:
                await asyncio.sleep(0)
        return rows

    async def _price(self, rows: Sequence[UsageRow]) -> tuple[list[UsageRow], list[UsageRow]]:
        """Returns the rows that have something to pay, and the others, which get an outcome."""
        prices = await self._read_prices(rows)
        for row in rows:
            try:
                prices.price(row)
            except (InvalidArgument, PriceError, RecordRefused) as error:
                self._fail(row.index, error)
            if row.index % _ROWS_PER_TURN == 0:
                await asyncio.sleep(0)
        unsent = [row for row in rows if not row.amount]
        known_until_ns = self._connection.time_in(limits.MAX_EARLY_USAGE_S)
        for row in unsent:
            if row.dated_at_ns > known_until_ns:  # a later card may yet give it a price
                self._fail(row.index, unsent_refusal(Code.USAGE_TOO_EARLY))
            self._outcomes.setdefault(row.index, _FREE)
        return [row for row in rows if row.amount], unsent

    async def _read_prices(self, rows: Sequence[UsageRow]) -> BatchPrices:
        connection, reading = self._connection, self._reading
        seller = await Seller.of(connection, rows[0].payer, self._payee, reading)
        since_ns = min(row.dated_at_ns for row in rows)
        by_model = {
            model: await seller.cards(model, since_ns, reading) if _is_name(model) else []
            for model in dict.fromkeys(row.model for row in rows)
        }
        mandates = sorted({row.mandate for row in rows} - {NO_ID})
        by_mandate = {
            mandate: await read_card(connection, card, reading)
            for mandate, card in (await mandated_cards(connection, mandates, reading)).items()
        }
        return BatchPrices(seller, by_model, by_mandate)

    async def _send(self, rows: Sequence[UsageRow]) -> None:
        """Submits rows and keeps their outcomes. It raises only if it has paid nothing."""
        envelopes = []
        for records in encode_envelopes(rows, self._connection.environment.random_bytes):
            envelopes.append(records)
            await asyncio.sleep(0)
        try:
            result = await send_batch(
                self._connection, envelopes, self._signer, self._deadline_s, finds_repeats=False
            )
            outcomes, receipts = result.rows, [*result]
        except BatchInterrupted as error:
            outcomes = error.rows
            receipts = [part.outcome for part in error.parts if isinstance(part.outcome, Receipt)]
        self._receipts += receipts
        for row, outcome in zip(rows, outcomes, strict=True):
            self._outcomes[row.index] = outcome
            if isinstance(outcome.error, FundsRefused):
                outcome.error.needed, outcome.error.account = row.amount, row.payer

    async def _send_early_rows_again(self, rows: Sequence[UsageRow]) -> None:
        early = [
            (row, wait_s)
            for row in rows
            if isinstance(error := self._outcomes[row.index].error, RecordRefused)
            and (wait_s := wait_for_clock_s(error, row.dated_at_ns, self._deadline_s))
        ]
        if early:
            await asyncio.sleep(max(wait_s for _, wait_s in early))
            with suppress(TallystickError):  # the rows keep their first refusal
                await self._send([row for row, _ in early])

    async def _find_repeats(self, rows: Sequence[UsageRow]) -> None:
        """Compares each row with the record that has used its key, if there is one."""
        signer = self._signer
        finder = self._connection.key_finder(signer.principal, signer, self._deadline_s)
        try:
            originals = await finder.find(Meter.GROUP, [row.key for row in rows])
            charges = (each.record for each in originals if isinstance(each.record, Meter))
            texts = await read_texts(self._connection, charges, self._reading)
        except TallystickError as error:
            for row in rows:
                if self._outcomes[row.index].status is RowStatus.NOT_PAID:
                    self._fail(row.index, error)
            return
        for row, original in zip(rows, originals, strict=True):
            record = original.record
            if isinstance(record, Meter) and row.matches(record, texts):
                self._outcomes[row.index] = RowOutcome(RowStatus.PAID, original.sequence, original)
            elif original:
                self._outcomes[row.index] = _unmatched(original)


def _is_name(model: str) -> bool:
    return 0 < len(model.encode()) <= MAX_NAME_BYTES


def _unmatched(original: KeyLookup) -> RowOutcome:
    """Returns the outcome of a row whose key another request has used, or an unreadable one."""
    is_same = None if original.record is None else False
    error = key_used_error(unsent_refusal(Code.REFERENCE_USED), original, is_same, is_usage=True)
    return RowOutcome(RowStatus.KEY_USED if is_same is None else RowStatus.NOT_PAID, error=error)


def _add_verdict(error: TallystickError) -> None:
    """Makes a row's error say whether to send the event again, in `retryable` and in words."""
    if isinstance(error, RecordRefused):
        error.say(error.reason, is_alone=True)
    if isinstance(error, ReferenceUsed):
        error.retryable = error.same_request is None
        if error.retryable:
            error.advice = f"The event is probably paid. To be sure: {_SEND_AGAIN}"
    elif isinstance(error, RecordRefused):
        error.retryable = error.refusal not in _FINAL
        if error.refusal is Code.UNKNOWN_FLAGS:
            error.advice = UPGRADE_ADVICE
        error.advice += f" {_SEND_AGAIN if error.retryable else _KEEP_KEY}"
    elif isinstance(error, InvalidArgument | PriceError):
        error.advice += f" {_KEEP_KEY}"
    else:  # no fault of the event, such as an outage
        cure = "" if isinstance(error, OutcomeUnknown) else f"{error.advice} "
        error.retryable, error.advice = True, cure + _SEND_AGAIN
