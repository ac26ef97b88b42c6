"""An open hold: observes usage, grows, renews itself and captures the cost.

`observe` accepts amounts, for flat holds. `observe_usage` accepts counts, for holds with a rate
card, and prices them exactly as the ledger does.

`Hold` is the handle: it checks its caller's arguments, and leaves the decisions to its parts.

- `UsageMeter` keeps and prices the usage. It is recorded before the first `await`, so it is charged
  even if its caller is cancelled.
- `Extender` decides when the hold grows or is renewed, and when the call is out of time.
- `Charger` decides what is captured, released or refunded, in the order that `CaptureQueue` keeps.
- `HoldRenewer` has the timers.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property
from typing import Final, Protocol, TypeAlias

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.base.rate_card_reader import CardReader
from tallystick.base.refusal_details import format_amount
from tallystick.building.draft import build, require_amount
from tallystick.errors import (
    ConnectionFailed,
    HoldExhausted,
    HoldRefused,
    InvalidArgument,
    LookupFailed,
    TallystickError,
)
from tallystick.errors._combined import combine
from tallystick.holding._captures import CaptureQueue
from tallystick.holding._charging import Charger, is_below_periodic_total
from tallystick.holding._extension import WORST_CASE, Extender
from tallystick.holding._meter import Report, UsageMeter
from tallystick.holding._prices_fast_path import ModelPrices, PriceCache
from tallystick.holding._records_fast_path import ReserveRecord
from tallystick.holding._renewal import HoldRenewer, charging
from tallystick.holding._settlement import (
    refuse_excess,
    require_served_usage,
    require_source,
)
from tallystick.holding._state import hold_state
from tallystick.holding.sizing import Sizing
from tallystick.keys.keyfile import Signer
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.usage import Usage, parse_usage
from tallystick.results import Receipt
from tallystick.transport.fork_safety import process_id
from tallystick_ledger.ids import NO_ID, NS_PER_S, HoldId, TimestampNs
from tallystick_ledger.records import (
    Capture,
    CaptureSource,
    CardTerms,
    Release,
    ServedUsage,
)

# Asks the payer to extend a hold; the payer may refuse, or add less.
AskPayer: TypeAlias = Callable[[HoldId, int], Awaitable[None]]
_FindPayee: TypeAlias = Callable[[], Awaitable[Signer | None]]
_REPORTED: Final = CaptureSource.PROVIDER_REPORTED
_LOG: Final = logging.getLogger("tallystick")


class HoldRecords(Protocol):
    """The operations of `client.holds` that a `Hold` needs."""

    _connection: Connection
    _prices: PriceCache

    async def extend(
        self,
        hold: HoldId,
        additional: int,
        *,
        expires_at_ns: TimestampNs | None,
        under_mandate: bool,
        signer: Signer | None,
    ) -> Receipt:
        """Increases a hold's amount or extends its expiry."""

    async def capture(
        self,
        hold: HoldId,
        amount: int,
        *,
        final: bool,
        source: CaptureSource,
        usage: ServedUsage | None,
        signer: Signer | None,
    ) -> Receipt:
        """Captures a cumulative amount from a hold."""

    async def release(self, hold: HoldId, *, signer: Signer | None) -> Receipt:
        """Closes a hold and returns the uncaptured funds to the payer."""


class Hold:
    """Funds reserved for a payee, from which usage is captured.

    Only one task at a time may use a hold.

    Attributes:
        id: The hold's 16-byte ID.
        payer_account: The account to debit.
        payee_account: The account to credit.
        maximum: The most that can be captured, including extensions by this process.
        expires_at_ns: When the hold expires.
        life_s: The initial lifetime in seconds, which is also the length of each renewal.
    """

    def __init__(
        self,
        client: HoldRecords,
        hold: HoldId,
        record: ReserveRecord,
        receipt: Receipt | None,
        *,
        payer: Signer | None,
        payee: Signer | None,
    ) -> None:
        """Wraps an existing hold. Use `client.holds.reserve` or `client.holds.accept`."""
        self.id = hold
        self.payer_account = record.payer_account
        self.payee_account = record.payee_account
        self.maximum = record.maximum
        self.expires_at_ns = record.expires_at_ns
        self._record = record
        self._receipt = receipt
        self._meter = UsageMeter(record.terms, 0 if receipt is None else receipt.timestamp_ns)
        self._captures = CaptureQueue(hold)
        self._holds = client
        self._connection = client._connection  # noqa: SLF001 - its own part
        self._payer = payer
        self._payee = payee
        self._find_payee: _FindPayee | None = None  # until it has answered
        self._is_observed = False
        self._extender = Extender(self._connection, record.maximum)
        self._is_cut = False
        self._renewer: HoldRenewer | None = None  # once it tracks this hold
        self._process_id = process_id()  # of the process that last used the hold
        self.life_s = self.left_s()

    @cached_property
    def _extension_lock(self) -> asyncio.Lock:
        return asyncio.Lock()

    def sized_by(self, sizing: Sizing, ceiling: int) -> None:
        """Sets the sizing strategy that increases the hold, and the largest amount that the hold
        may reach.
        """
        self._extender.sizing, self._extender.ceiling = sizing, ceiling

    def paid_to(self, find_payee: _FindPayee) -> None:
        """Sets how to find the payee's key among the client's own, once usage is observed."""
        self._find_payee = find_payee

    def captured_before(self, amount: int) -> None:
        """Records the amount that was captured before this object was created."""
        self._captures.total = self._captures.floor = self._meter.observed = amount
        if self.replayed:
            self._meter.replayed = amount

    @property
    def receipt(self) -> Receipt:
        """The receipt of the envelope that created the hold.

        Raises:
            LookupFailed: Another process created the hold.
        """
        if self._receipt is None:
            raise LookupFailed(
                "The hold's receipt is not available, because another process created the hold."
            )
        return self._receipt

    @property
    def replayed(self) -> bool:
        """Whether an earlier call placed the hold, under the same idempotency key."""
        return self._receipt is not None and self._receipt.replayed

    @property
    def capture_receipt(self) -> Receipt | None:
        """The receipt of this process's latest capture, or None if there has been none."""
        return self._captures.receipt

    @property
    def captured(self) -> int:
        """The total amount captured so far, as known to this process, less a refund by `end`."""
        return self._captures.total

    @property
    def observed(self) -> int:
        """The cost reported so far, capped at the hold's maximum. Closing the hold captures this
        amount.
        """
        return self._meter.observed

    @property
    def room(self) -> int:
        """How much more usage the hold can cover before it must be increased."""
        return self.maximum - self._meter.observed

    @property
    def is_open(self) -> bool:
        """True until this process closes the hold, even if the hold has expired."""
        return self._captures.is_open

    @property
    def is_cut(self) -> bool:
        """Whether usage exceeded the hold and `HoldExhausted` was raised."""
        return self._is_cut

    async def observe(
        self, amount: int, *, source: CaptureSource = CaptureSource.PROVIDER_REPORTED
    ) -> None:
        """Records the total cost so far, and increases the hold if necessary.

        The cost is captured when the block exits, even after an error, and periodically during a
        long stream. If the hold cannot grow, the amount already reserved remains usable. This call
        also starts a renewal once half of the hold's lifetime has passed, and waits for it only in
        the last five seconds.

        Args:
            amount: The cumulative cost, in minor units. It can decrease only from an estimate to
                PROVIDER_REPORTED.
            source: The party that counted the usage.

        Raises:
            HoldExhausted: The cost exceeds the hold, which could not grow and will be captured in
                full. Stop serving and end the stream ("finish_reason": "length"). Or the hold
                cannot be renewed: see `observe_usage`.
            InvalidArgument: The amount decreased, the hold is closed, or the hold is priced by a
                rate card and needs `observe_usage`.
            HoldExpired: The hold has expired, so nothing more can be captured.
            HoldRefused: The hold is closed or cannot be extended further.
        """
        if self._record.destination is not None:
            raise InvalidArgument(
                "Cannot report usage with observe() on a cross-ledger hold.",
                advice="The payee must call client.holds.capture(..., destination=, delivered=).",
            )
        if self._record.terms is not None:
            raise InvalidArgument(
                "This hold is priced by a rate card, so it requires usage instead of an amount.",
                advice="Call observe_usage(...), or capture(amount, usage=...).",
            )
        meter, earlier = self._meter, self._meter.latest
        report = Report(source, self._connection.ledger_time.now_ns(), cost=require_amount(amount))
        is_correction = report.corrects(earlier)
        if report.cost < self.captured and self.replayed and self.is_open and not is_correction:
            return  # an earlier attempt has paid for this much
        if (report.cost < meter.observed and not is_correction) or not self.is_open:
            raise InvalidArgument(
                "Cannot observe this amount: it is below the previous one (amounts are "
                "cumulative), or the hold is already closed."
            )
        self._begin_observing(source)
        meter.store(report, self.maximum)
        await self._cover_or_cut(report, earlier)

    async def observe_usage(
        self,
        usage: Usage | str,
        *,
        tier: str = STANDARD,
        region: str = "",
        source: CaptureSource = CaptureSource.PROVIDER_REPORTED,
    ) -> None:
        """Records and prices the total usage so far, and increases the hold if necessary.

        Like `observe`, but for holds with a rate card or quote. The client fetches the prices once,
        and then computes the same cost as the ledger locally. To detect a disallowed tier or region
        before serving, observe the prompt first.

        The last usage is what the payer pays, even if it costs less than an earlier one. A usage
        with output that does not state its input keeps the earlier input, and logs a warning. State
        `input=0` to charge no prompt.

        Args:
            usage: The cumulative usage, such as `input=1500,output=200`.
            tier: The service tier.
            region: The serving region. Leave it empty if the card has no regional prices.
            source: The party that counted the usage. Use GATEWAY_COUNTED for your own count, for
                example if the stream ended before the provider reported usage.

        Raises:
            HoldExhausted: The cost exceeds the hold, which could not grow. Earlier usage will be
                captured. Stop serving. Not raised if the terms state `overrun=CAP`: the payee then
                absorbs the excess. Or the hold cannot be renewed: the error then also has the class
                of the ledger's refusal, and this usage is charged unless it is a stream's next
                chunk: a higher report from the same source, within five seconds of the previous
                one, that is an estimate or adds at most twice as much as that one added.
            Unpriced: The card has no price for part of the usage.
            InvalidArgument: The hold is closed or has no rate card, or its terms do not allow the
                tier or region (PRICE_NOT_AGREED). This usage will not be charged.
            HoldExpired: The hold has expired. Stop serving: only a late capture is left.
        """
        terms = self._record.terms
        if terms is None or (terms.card == NO_ID and self._record.quote is None):
            raise InvalidArgument(
                "Cannot price the usage: this hold is not priced by a rate card.",
                advice="Call observe(amount). For a hold priced by a quote, pass "
                "reserve(quote=...), or call capture(amount, usage=...).",
            )
        if not self._captures.is_open:
            raise InvalidArgument("The hold is already closed.")
        counted = parse_usage(usage) if isinstance(usage, str) else usage
        self._begin_observing(source)
        meter = self._meter
        report = Report(source, self._connection.ledger_time.now_ns(), counted, tier, region)
        earlier = meter.unpriced or meter.latest
        if earlier and report.keep_input(earlier) and earlier.input_source is None:
            _LOG.warning(
                "The usage %s of hold %s has no input, so the earlier input was kept. Pass the "
                "call's total usage to observe_usage().",
                counted,
                self.id.hex(),
            )
        prices = self._holds._prices.get((terms.priced_by, terms.model))  # noqa: SLF001
        if prices is None:
            meter.unpriced = report
            try:
                prices = await self._read_prices(terms)
            except ConnectionFailed as error:  # the card is fetched again when the hold closes
                self._extender.error = error
                if self._extender.is_out_of_time(self):
                    raise self._cut_for_time() from error
                return
        meter.unpriced, earlier = None, meter.latest
        meter.price(report, prices, terms)
        is_covered = meter.store(report, self.maximum)
        is_young = self.expires_at_ns - report.at_ns >= self.life_s * NS_PER_S / 2
        extender = self._extender
        # The fast path skips this: the hold is this process's to extend, and needs nothing yet.
        if not (is_covered and is_young and extender.sizing is WORST_CASE) or extender.is_by_payer:
            await self._cover_or_cut(report, earlier)

    async def _cover_or_cut(self, report: Report, earlier: Report | None) -> None:
        """Increases or renews the hold for a report, or raises `HoldExhausted`."""
        extender = self._extender
        refusal = await extender.cover(self, report.cost)
        # The report is stored again, because the hold may have grown enough to cover it.
        is_covered = self._meter.store(report, self.maximum)
        if refusal is None and not extender.is_out_of_time(self):
            if not is_covered:
                raise self._cut() from extender.error
            return
        # The call ends here. If this process has failed to renew the hold, so that a renewal is
        # still due, the stream's next chunk will not be sent and must not be charged. A report is
        # kept after a refused increase or an earlier cut, because it may be the final usage.
        has_renewal_failed = extender.is_renewal_due(self) and not extender.is_by_payer
        if has_renewal_failed and not self._is_cut:
            self._meter.drop_unsent_chunk(report, earlier, self.maximum)
        if refusal is not None:
            raise combine(refusal, self._cut()) from refusal
        raise self._cut_for_time() from extender.error

    def _begin_observing(self, source: CaptureSource) -> None:
        """Ensures that usage is captured even if the hold's `with` statement never exits."""
        adopt(self)
        if source is not _REPORTED:
            require_source(source)
        if self._payee is not None:
            self._renewer = hold_state(self._connection).renewer
            self._renewer.record_use(self)
        elif self._find_payee is not None and not self._is_observed:
            self._connection.background_tasks.start(self._take_own_key_early(), charging(self.id))
        self._is_observed = True

    async def _take_own_key_early(self) -> None:
        """Starts the periodic captures of a hold whose payee turns out to be this client."""
        with suppress(TallystickError):  # `end` asks again
            await self._take_own_key()
        if self._payee is not None and self.is_open:
            self._begin_observing(_REPORTED)

    async def _take_own_key(self) -> None:
        if self._find_payee is not None:
            self._payee, self._find_payee = await self._find_payee(), None

    async def _read_prices(self, terms: CardTerms) -> ModelPrices:
        if prices := self._holds._prices.get((terms.priced_by, terms.model)):  # noqa: SLF001
            return prices
        card = await CardReader(self._connection).card_for_model(
            terms.priced_by, terms.model, self._payee or self._payer, None, quote=self._record.quote
        )
        return self._holds._prices.add(terms, card)  # noqa: SLF001

    def _cut(self) -> HoldExhausted:
        """Marks the stream as cut, and returns the error that ends it."""
        self._is_cut = True
        terms = self._record.terms
        covered = self.maximum + (terms.debt_limit if terms else 0)
        return HoldExhausted(self.observed, self._format(covered) or str(covered))

    def _cut_for_time(self) -> HoldExhausted:
        error = self._cut()
        error.message = error.details = "The hold is about to expire."
        return error

    def _format(self, amount: int) -> str:
        """Returns an amount with its unit, or "" if the unit is unknown."""
        own = self._connection
        return format_amount(amount, self._record.to_record(), own.ids, own.card_cache)

    def keep_open(self) -> None:
        """Starts renewing the hold automatically, if this process is the payer."""
        if self._captures.is_open and self._record.destination is None:
            self._renewer = hold_state(self._connection).renewer
            self._renewer.renew(self)

    def left_s(self) -> float:
        return (self.expires_at_ns - self._connection.ledger_time.now_ns()) / NS_PER_S

    async def prolong(self) -> None:
        """Extends the hold to expire one full lifetime from now."""
        await self.extend(expires_in_s=self.life_s)

    async def charge_so_far(self) -> None:
        """Makes a periodic capture of all usage so far, if the payee's key is available."""
        if self._payee is not None:
            await self._charger(self._payee).capture_all()

    async def _charge_settled_part(self) -> None:
        if self._payee is not None:
            await self._charger(self._payee).capture_settled_part()

    async def extend(self, additional: int = 0, *, expires_in_s: float | None = None) -> Receipt:
        """Increases the reserved amount, extends the expiry, or both.

        See `client.holds.extend`.

        Args:
            additional: The amount to add, in minor units. May be 0.
            expires_in_s: The new expiry in seconds from now, or None to keep the current one.
        """
        additional = require_amount(additional)
        adopt(self)
        place = self._captures.join() if additional else None
        try:
            return await self._extend(additional, expires_in_s)
        finally:
            self._captures.leave(place)

    async def _extend(self, additional: int, expires_in_s: float | None) -> Receipt:
        async with self._extension_lock:
            expires_at_ns = self.expires_at_ns
            if expires_in_s is not None:
                expires_at_ns = self._connection.time_in(expires_in_s)
            receipt = await self._holds.extend(
                self.id,
                additional,
                expires_at_ns=expires_at_ns,
                under_mandate=self._record.mandate != NO_ID,
                signer=self._payer,
            )
            self.maximum += additional
            self.expires_at_ns = expires_at_ns
        return receipt

    async def capture(
        self,
        amount: int,
        *,
        final: bool = False,
        usage: ServedUsage | None = None,
        source: CaptureSource = CaptureSource.PROVIDER_REPORTED,
        signer: Signer | None = None,
    ) -> Receipt:
        """Captures a cumulative amount from the hold.

        See `client.holds.capture`.

        Args:
            amount: The total so far, including earlier captures.
            final: Whether to close the hold and release the remainder. Like `end`, that refunds
                what periodic captures took beyond `amount`.
            usage: The cumulative usage, for a hold with `terms`.
            source: The party that counted the usage.
            signer: The payee's signer. Defaults to the `payee` passed to `reserve`.
        """
        payee = self._signer_or_payee(signer)
        require_source(source)
        amount, usage = require_amount(amount), require_served_usage(usage)
        record = build(Capture, self.id, amount, source, final, usage=usage)
        if amount > self.maximum and (terms := self._record.terms) and terms.refuses_excess:
            await self._require_covered(amount, payee)
        try:
            return await self._send_in_order(record, payee)
        except HoldRefused as error:
            last_receipt = self._captures.receipt
            if last_receipt is None or not is_below_periodic_total(record, error, self._captures):
                raise
        # The amount becomes the last usage, so that `end` refunds the rest.
        report = Report(source, 0, cost=amount, encoded=usage.encode() if usage else b"")
        self._meter.store(report, self.maximum)
        return await self.end() or last_receipt

    async def _require_covered(self, amount: int, payee: Signer) -> None:
        """Refuses an amount above the hold, unless an increase that is unknown here covers it."""
        await self._captures.wait(self._captures.join())
        reader = CardReader(self._connection)
        ((row, terms),) = await reader.holds_with_terms([self.id], payee, None)
        refuse_excess(amount, row, terms)

    async def release(self, *, signer: Signer | None = None) -> Receipt:
        """Closes the hold and returns the uncaptured funds to the payer.

        Periodic captures stay paid. If they have left out a reported prompt to wait for its cache
        count, and no explicit `capture` has followed, it is captured first, up to the last usage's
        cost. If that capture fails, its error is logged and the hold is released anyway.
        """
        return await self._send_in_order(Release(self.id), self._signer_or_payee(signer))

    async def end(self, *, is_complete: bool = True) -> Receipt | None:
        """Captures observed usage and releases the rest, if the payee's key is available.

        This happens automatically when the block exits. Call it earlier to include the receipt in
        the last chunk of a response.

        If this handle's periodic captures took more than the last usage costs, it refunds the
        excess. It never refunds an explicit capture, or that of another handle.

        Args:
            is_complete: Whether the request was served in full, so that the sizing strategy should
                record its cost.

        Returns:
            The value of `capture_receipt`.

        Raises:
            HoldExpired: The hold can no longer be charged, and some observed usage is unpaid.
            TallystickError: The capture or the refund failed. The error names a refund's amount.
                After an outage, the client repeats the capture for as long as the hold allows.
        """
        if is_complete and not self._is_cut and self._meter.observed:
            self._extender.record_cost(self, self._meter.observed)
        try:
            if self._find_payee is not None and self._is_observed and self.is_open:
                await self._take_own_key()
        finally:
            payee = self._payee if self._record.destination is None else None
            if payee is None and self._renewer is not None:
                self._renewer.forget(self)
        if payee is not None:
            await self._finish(payee)
        return self._captures.receipt

    def _charger(self, payee: Signer) -> Charger:
        """Returns a charger for one operation. Storing it would create a reference cycle."""
        return Charger(self, self._connection, self._meter, self._captures, payee)

    def _finish(self, payee: Signer) -> Awaitable[None]:
        return self._charger(payee).finish()

    async def _send_in_order(self, record: Capture | Release, payee: Signer) -> Receipt:
        adopt(self)
        return await self._charger(payee).send_in_order(record)

    def _on_close_failed(self, error: Exception) -> None:
        is_unpaid = self.observed > self.captured or self._meter.unpriced is not None
        terms, genesis = self._record.terms, self._connection.genesis
        grace_s = 0.0
        if terms is not None and terms.allows_late_capture:
            grace_s = genesis.hold_retention_ns / NS_PER_S if genesis else limits.HOLD_GRACE_S
        self._renewer = hold_state(self._connection).renewer
        self._renewer.on_close_failed(self, error, grace_s, is_unpaid=is_unpaid)

    def _on_closed(self) -> None:
        self._captures.is_open = False
        if self._renewer is not None:
            self._renewer.forget(self)

    def _signer_or_payee(self, signer: Signer | None) -> Signer:
        chosen = signer or self._payee
        if chosen is None:
            raise InvalidArgument(
                "Only the payee can capture or release a hold.",
                advice="Pass reserve(payee=...) or signer=.... A payer must wait for the hold to "
                "expire.",
            )
        return chosen


def is_inherited(hold: Hold) -> bool:
    """Whether this is a forked child that has not used the hold, which its parent will end."""
    return hold._process_id != process_id()  # noqa: SLF001 - of this module


def adopt(hold: Hold) -> None:
    """Makes this process responsible for ending a hold that it may have inherited."""
    hold._process_id = process_id()  # noqa: SLF001 - of this module


def end_in_background(hold: Hold, *, is_complete: bool = False) -> None:
    """Has a task end the hold. Any thread may call this, also from the garbage collector."""
    connection = hold._connection  # noqa: SLF001 - of this module

    def start() -> None:
        connection.background_tasks.start(hold.end(is_complete=is_complete), charging(hold.id))

    if connection.loop is not None:
        with suppress(RuntimeError):  # the loop is closed
            connection.loop.call_soon_threadsafe(start)
