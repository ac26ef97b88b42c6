"""An open hold: observes usage, grows, renews itself and captures the cost.

`observe` accepts amounts, for flat holds. `observe_usage` accepts counts, for holds with a rate
card, and prices them exactly as the ledger does.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol, TypeAlias

from tallystick.base.connection import Connection
from tallystick.base.hold_renewal import HoldRenewer
from tallystick.base.rate_card_reader import CardReader
from tallystick.base.refusal_details import format_amount
from tallystick.building.draft import require_amount
from tallystick.errors import (
    ConnectionFailed,
    FundsRefused,
    HoldExhausted,
    HoldExpired,
    InvalidArgument,
    LookupFailed,
    OutcomeUnknown,
    Refused,
    TallystickError,
)
from tallystick.holding.pricing import HoldPricing
from tallystick.holding.sizing import Sizing, WorstCase
from tallystick.keys.keyfile import Signer
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.usage import Usage, parse_usage
from tallystick.results import Receipt
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NS_PER_S, HoldId, TimestampNs
from tallystick_ledger.records import CaptureSource, Overrun, Reserve, ServedUsage

# Asks the payer to extend a hold; the payer may refuse, or add less.
AskPayer: TypeAlias = Callable[[HoldId, int], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class _UnpricedUsage:
    """Observed usage that has not been priced yet."""

    usage: Usage
    tier: str
    region: str


@dataclass(frozen=True, slots=True)
class _PricedUsage:
    usage: ServedUsage
    amount: int


class HoldRecords(Protocol):
    """The operations of `client.holds` that a `Hold` needs."""

    _connection: Connection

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
        record: Reserve,
        receipt: Receipt | None,
        *,
        payer: Signer | None,
        payee: Signer | None,
        ask_payer: AskPayer | None = None,
        tariff: HoldPricing | None = None,
    ) -> None:
        """Wraps an existing hold. Use `client.holds.reserve` or `client.holds.serve`."""
        self.id = hold
        self._record = record
        self.payer_account = record.payer_account
        self.payee_account = record.payee_account
        self.maximum = int(record.maximum)
        self.expires_at_ns = record.expires_at_ns
        self._receipt = receipt
        self._is_mandated = record.is_mandated
        self._holds = client
        self._connection = client._connection  # noqa: SLF001 - its own part
        self._payer = payer
        self._payee = payee
        self._ask_payer = ask_payer
        self._tariff = tariff
        self._sizing: Sizing = WorstCase()
        self._ceiling = self.maximum
        self.life_s = self.left_s()
        self._captured = 0
        self._observed = 0
        self._reading: _UnpricedUsage | None = None  # observed, and not priced yet
        self._bill: _PricedUsage | None = None  # the latest bill that the hold covers
        self._billed: _PricedUsage | None = None  # the latest captured bill
        self._capture_receipt: Receipt | None = None
        self._source = CaptureSource.PROVIDER_REPORTED
        self._is_open = True
        self._is_cut = False
        self._refusal: TallystickError | None = None
        self._turn = asyncio.Lock()  # serializes the caller's changes with renewals
        self._renewer: HoldRenewer | None = None

    @property
    def _upkeep(self) -> HoldRenewer:
        """Exists only from its first use until the hold closes, as it forms a reference cycle."""
        if self._renewer is None:
            self._renewer = HoldRenewer(self, self._connection.finisher)
        return self._renewer

    def sized_by(self, sizing: Sizing, ceiling: int) -> None:
        """Sets the sizing strategy that increases the hold, and the largest amount that the hold
        may reach.
        """
        self._sizing, self._ceiling = sizing, ceiling

    def captured_before(self, amount: int) -> None:
        """Records the amount that was captured before this object was created."""
        self._captured = self._observed = amount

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
        return self._capture_receipt

    @property
    def captured(self) -> int:
        """The total amount captured so far, as known to this process."""
        return self._captured

    @property
    def observed(self) -> int:
        """The cost reported so far, capped at the hold's maximum. Closing the hold captures this
        amount.
        """
        return self._observed

    @property
    def room(self) -> int:
        """How much more usage the hold can cover before it must be increased."""
        return self.maximum - self._observed

    @property
    def is_open(self) -> bool:
        """True until this process closes the hold, even if the hold has expired."""
        return self._is_open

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
        also renews the hold once half of its lifetime has passed.

        Args:
            amount: The cumulative cost, in minor units.
            source: The party that counted the usage.

        Raises:
            HoldExhausted: The cost exceeds the hold, which could not grow and will be captured in
                full. Stop serving and end the stream ("finish_reason": "length").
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
        if self._tariff is not None:
            raise InvalidArgument(
                "This hold is priced by a rate card, so it requires usage instead of an amount.",
                advice="Call observe_usage(...), or capture(amount, usage=...).",
            )
        if require_amount(amount) < self._captured and self.replayed and self._is_open:
            return  # an earlier attempt has paid for this much
        if amount < self._observed or not self._is_open:
            raise InvalidArgument(
                "Cannot observe this amount: it is below the previous one (amounts are "
                "cumulative), or the hold is already closed."
            )
        self._observed = min(amount, self.maximum)  # charged even if this is cancelled below
        self._source = source
        self._ensure_capture()
        await self._reserve_for(amount)
        self._observed = min(amount, self.maximum)
        if amount > self.maximum:
            self._is_cut = True
            raise self._exhausted_error(self.maximum) from self._refusal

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

        Args:
            usage: The cumulative usage, such as `input=1500,output=200`.
            tier: The service tier.
            region: The serving region. Leave it empty if the card has no regional prices.
            source: The party that counted the usage. Use GATEWAY_COUNTED for your own count, for
                example if the stream ended before the provider reported usage.

        Raises:
            HoldExhausted: The cost exceeds the hold, which could not grow. Earlier usage will be
                captured. Stop serving. Not raised with overrun CAP, where the payee absorbs the
                excess.
            Unpriced: The card has no price for part of the usage.
            InvalidArgument: The hold is closed or has no rate card, or its terms do not allow the
                tier or region (PRICE_NOT_AGREED). This usage will not be charged.
            HoldExpired: The hold has expired, so nothing more can be captured.
        """
        if self._tariff is None or not any(self._tariff.card):
            raise InvalidArgument(
                "Cannot price the usage: this hold is not priced by a rate card.",
                advice="Call observe(amount). For a hold priced by a quote, pass "
                "reserve(quote=...), or call capture(amount, usage=...).",
            )
        if not self._is_open:
            raise InvalidArgument("The hold is already closed.")
        counted = parse_usage(usage) if isinstance(usage, str) else usage
        self._reading = _UnpricedUsage(
            counted, tier, region
        )  # charged even if this is cancelled below
        self._source = source
        self._ensure_capture()
        try:
            bill = await self._price(self._tariff)
        except ConnectionFailed as error:  # the card is fetched again when the hold closes
            self._refusal = error
            return
        await self._reserve_for(bill.amount)
        if not self._store_priced(bill, self._tariff):
            self._is_cut = True
            raise self._exhausted_error(self._observed) from self._refusal

    async def _price(self, tariff: HoldPricing) -> _PricedUsage:
        """Prices the latest observed usage and, if the hold covers the cost, stores it for
        capture.
        """
        reading = self._reading
        if reading is None:
            raise InvalidArgument(
                "Cannot price the hold: no usage has been reported with observe()."
            )
        reader = self._payee or self._payer
        card = await CardReader(self._connection).card_for_model(
            tariff.card, tariff.model, reader, None, quote=tariff.quote
        )
        self._reading = None
        served = card.served(tariff.model, reading.usage, reading.tier, reading.region)
        if not tariff.permits(served):
            place = " in ".join(filter(None, (reading.tier, reading.region)))
            error = InvalidArgument(
                f"The terms of this hold do not permit {place}.",
                advice="List the allowed tiers and regions in the terms: card.terms(model, "
                "tiers=[...]).",
            )
            error.code = Code.PRICE_NOT_AGREED.name
            raise error
        bill = _PricedUsage(served, card.price(tariff.model, served, tariff.since_ns))
        self._store_priced(bill, tariff)
        return bill

    def _store_priced(self, bill: _PricedUsage, tariff: HoldPricing) -> bool:
        """Stores the priced usage for a later capture, or returns False if the hold cannot cover
        the cost.
        """
        if bill.amount > self.maximum + tariff.debt_limit and not self._is_capped:
            return False
        if bill.amount < self._captured and self.replayed:
            return True
        self._bill = bill
        self._observed = min(bill.amount, self.maximum) if self._is_capped else bill.amount
        return True

    def _exhausted_error(self, pinned: int) -> HoldExhausted:
        own = self._connection
        return HoldExhausted(pinned, format_amount(pinned, self._record, own.ids, own.kept_cards))

    @property
    def _is_capped(self) -> bool:
        return self._tariff is not None and self._tariff.overrun is Overrun.CAP

    async def _reserve_for(self, amount: int) -> None:
        """Increases or renews the hold to cover `amount`, and records any failure."""
        more = self._sizing.more(amount, self.maximum, self._ceiling)
        try:
            if more and (self._refusal is None or amount > self.maximum):
                self._refusal = None
                await self._grow(more)
            elif self._is_half_over():
                await self._grow(0)
        except (FundsRefused, ConnectionFailed, OutcomeUnknown, Refused) as error:
            self._refusal = error

    def _ensure_capture(self) -> None:
        """Ensures that observed usage is captured even if the hold's `with` statement never
        exits.
        """
        if self._payee is not None:
            self._connection.finisher.track_hold(self)
            self._upkeep.record_use()

    def keep_open(self) -> None:
        """Starts renewing the hold automatically, if this process is the payer."""
        if self._ask_payer is None and self._record.destination is None:
            self._connection.finisher.track_hold(self)
            self._upkeep.keep()

    def left_s(self) -> float:
        return (self.expires_at_ns - self._connection.time_in(0)) / NS_PER_S

    async def prolong(self) -> None:
        """Extends the hold to expire one full lifetime from now."""
        await self.extend(expires_in_s=self.life_s)

    async def charge_so_far(self) -> None:
        """Captures the usage observed so far, if the payee's key is available."""
        if self._payee is not None:
            async with self._turn:
                if self._is_open:
                    await self._charge(final=False)

    async def _grow(self, additional: int) -> None:
        """Increases the hold, either directly or by asking the payer."""
        if self._ask_payer is None:
            expires_in_s = self.life_s if self._is_half_over() else None
            await self.extend(additional, expires_in_s=expires_in_s)
        else:
            await self._ask_payer(self.id, additional)
            reader = self._signer_or_payee(None)
            row, _ = await CardReader(self._connection).hold_with_terms(self.id, reader, None)
            self.maximum, self.expires_at_ns = int(row.maximum), row.expires_at_ns

    def _is_half_over(self) -> bool:
        if self._ask_payer is not None:
            return False  # renewal is up to the payer
        return self.left_s() < self.life_s / 2

    async def extend(self, additional: int = 0, *, expires_in_s: float | None = None) -> Receipt:
        """Increases the reserved amount, extends the expiry, or both.

        See `client.holds.extend`.

        Args:
            additional: The amount to add, in minor units. May be 0.
            expires_in_s: The new expiry in seconds from now, or None to keep the current one.
        """
        async with self._turn:
            expires_at_ns = self.expires_at_ns
            if expires_in_s is not None:
                expires_at_ns = self._connection.time_in(expires_in_s)
            receipt = await self._holds.extend(
                self.id,
                additional,
                expires_at_ns=expires_at_ns,
                under_mandate=self._is_mandated,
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
            final: Whether to close the hold and release the remainder.
            usage: The cumulative usage, for a hold with `terms`.
            source: The party that counted the usage.
            signer: The payee's signer. Defaults to the `payee` passed to `reserve`.
        """
        payee = self._signer_or_payee(signer)
        async with self._turn:
            self._source = source
            return await self._capture(amount, usage, payee, final=final)

    async def _capture(
        self, amount: int, usage: ServedUsage | None, payee: Signer, *, final: bool
    ) -> Receipt:
        receipt = await self._holds.capture(
            self.id, amount, final=final, source=self._source, usage=usage, signer=payee
        )
        self._captured = min(amount, self.maximum) if self._is_capped else amount
        self._capture_receipt = receipt
        if final:
            self._on_closed()
        return receipt

    async def release(self, *, signer: Signer | None = None) -> Receipt:
        """Closes the hold and returns the uncaptured funds to the payer."""
        receipt = await self._holds.release(self.id, signer=self._signer_or_payee(signer))
        self._on_closed()
        return receipt

    async def end(self, *, is_complete: bool = True) -> Receipt | None:
        """Captures observed usage and releases the rest, if the payee's key is available.

        This happens automatically when the block exits. Call it earlier to include the receipt in
        the last chunk of a response.

        Args:
            is_complete: Whether the request was served in full, so that the sizing strategy should
                record its cost.

        Returns:
            The value of `capture_receipt`.

        Raises:
            HoldExpired: The hold expired before all observed usage was captured.
        """
        if is_complete and not self._is_cut and self._observed:
            self._sizing.learn(self.payee_account, self._observed)
            self._sizing = WorstCase()  # so that a second call does not record the cost again
        self._stop_renewing()
        async with self._turn:
            if not self._is_open or self._payee is None or self._record.destination is not None:
                self._connection.finisher.charged(self)
                return self._capture_receipt
            try:
                if not await self._charge(final=True):
                    await self.release()
            except HoldExpired:
                self._on_closed()  # expiry released the rest, which is fine unless usage was lost
                if self._observed > self._captured:
                    raise
            return self._capture_receipt

    async def _charge(self, *, final: bool) -> bool:
        """Captures any new usage, and returns whether there was any."""
        if self._reading is not None and self._tariff is not None:
            await self._price(self._tariff)
        bill = self._bill
        if bill is not None and bill != self._billed:
            if final or bill.amount:
                await self._capture(
                    bill.amount, bill.usage, self._signer_or_payee(None), final=final
                )
                self._billed = bill
            return True
        if bill is None and self._observed > self._captured:
            await self._capture(self._observed, None, self._signer_or_payee(None), final=final)
            return True
        return False

    def _on_closed(self) -> None:
        self._is_open = False
        self._connection.finisher.charged(self)
        self._stop_renewing()
        self._renewer = None

    def _stop_renewing(self) -> None:
        if self._renewer is not None:
            self._renewer.stop()

    def _signer_or_payee(self, signer: Signer | None) -> Signer:
        chosen = signer or self._payee
        if chosen is None:
            raise InvalidArgument(
                "Only the payee can capture or release a hold.",
                advice="Pass reserve(payee=...) or signer=.... A payer must wait for the hold to "
                "expire.",
            )
        return chosen
