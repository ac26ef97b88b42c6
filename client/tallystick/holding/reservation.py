"""An open hold of this process, and how it ends.

The end of a block `async with client.holds.reserve(...) as hold` charges what was observed in it,
even after an error, or if the customer hung up and the framework cancelled the task
(transport/background_tasks.py). `observe` takes amounts, for flat holds. `observe_usage` takes
counts, for holds with a rate card, and prices them as the ledger will.

While the block is open, its hold is extended, however long the answer takes (base/hold_renewal.py).
A hold with a destination is its payee's to end: no block extends, charges or releases it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Generator
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Final, Protocol, TypeAlias

from tallystick.base.card_reader import CardReader
from tallystick.base.connection import Connection
from tallystick.base.hold_renewal import HoldRenewer
from tallystick.base.refusal_details import in_unit
from tallystick.building.draft import require_amount
from tallystick.errors import (
    ConnectionFailed,
    FundsRefused,
    HoldExhausted,
    HoldExpired,
    InvalidArgument,
    OutcomeUnknown,
    Refused,
    TallystickError,
)
from tallystick.holding.pricing import HoldPricing
from tallystick.holding.sizing import Sizing, WorstCase
from tallystick.keys.keyfile import Signer
from tallystick.prices.lines import STANDARD
from tallystick.prices.usage import Usage, parse_usage
from tallystick.results import Receipt
from tallystick.transport.background_tasks import BackgroundTasks, report
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import HoldId, TimestampNs
from tallystick_ledger.records import CaptureSource, Overrun, Reserve, ServedUsage

# Asks the payer to extend a hold; the payer may refuse, or add less.
AskPayer: TypeAlias = Callable[[HoldId, int], Awaitable[None]]
_NS_PER_S: Final = 1_000_000_000


@dataclass(frozen=True, slots=True)
class _Reading:
    """Observed usage."""

    usage: Usage
    tier: str
    region: str


@dataclass(frozen=True, slots=True)
class _Bill:
    """Usage with the card's names, and its cost."""

    usage: ServedUsage
    amount: int


class HoldRecords(Protocol):
    """Sends the records that change a hold, as `client.holds` does."""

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
        """Raises the maximum, and extends the expiry."""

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
        """Charges the hold."""

    async def release(self, hold: HoldId, *, signer: Signer | None) -> Receipt:
        """Releases the rest."""


class Hold:
    """An open hold of this process. One task at a time may use it.

    Attributes:
        id: 16 bytes.
        payer_account: The account that pays.
        payee_account: The account that is paid.
        maximum: The most that can be captured, with extensions by this process.
        expires_at_ns: When the hold expires.
        life_s: Its first life in seconds; extensions have the same length.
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
        """Made by `client.holds.reserve` and `client.holds.serve`."""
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
        self._reading: _Reading | None = None  # observed, and not priced yet
        self._bill: _Bill | None = None  # the last that fits into the hold
        self._billed: _Bill | None = None  # the last that was captured
        self._capture_receipt: Receipt | None = None
        self._source = CaptureSource.PROVIDER_REPORTED
        self._is_open = True
        self._is_cut = False
        self._refusal: TallystickError | None = None
        self._turn = asyncio.Lock()  # one change at a time, of the block or its upkeep
        self._upkeep = HoldRenewer(self, self._connection.finisher)

    def sized_by(self, sizing: Sizing, ceiling: int) -> None:
        """Makes `observe` extend the hold by this strategy, up to `ceiling`."""
        self._sizing, self._ceiling = sizing, ceiling

    def captured_before(self, amount: int) -> None:
        """Sets the amount already captured."""
        self._captured = self._observed = amount

    @property
    def receipt(self) -> Receipt:
        """The receipt of its RESERVE.

        Raises:
            LookupError: Another process sent that.
        """
        if self._receipt is None:
            raise LookupError("this process did not reserve it")
        return self._receipt

    @property
    def capture_receipt(self) -> Receipt | None:
        """The receipt of the last CAPTURE by this process, which names the total; None for none."""
        return self._capture_receipt

    @property
    def captured(self) -> int:
        """How much was captured, as far as this process knows."""
        return self._captured

    @property
    def observed(self) -> int:
        """How much its end will capture: what was observed, up to the maximum."""
        return self._observed

    @property
    def room(self) -> int:
        """How much more can be used before the hold must grow."""
        return self.maximum - self._observed

    @property
    def is_open(self) -> bool:
        """Whether this process has not ended it; it may have expired."""
        return self._is_open

    @property
    def is_cut(self) -> bool:
        """Whether the usage exceeded the hold, so that the stream had to end."""
        return self._is_cut

    async def observe(
        self, amount: int, *, source: CaptureSource = CaptureSource.PROVIDER_REPORTED
    ) -> None:
        """Reports the cost *so far*, and extends the hold before the cost exceeds it.

        The end of the block charges it, even after an error; a long stream is also charged while it
        runs. If the hold cannot grow, you can still use up what it covers. This also extends the
        expiry when half of the hold's life is over.

        Args:
            amount: The total cost so far, in the unit's smallest step.
            source: Who counted the usage.

        Raises:
            HoldExhausted: The cost exceeds the hold, which could not grow. The hold will be charged
                in full. Do not send anything beyond that: end the stream ("finish_reason":
                "length").
            InvalidArgument: The amount is less than before, or the hold has ended; or a card prices
                it, so that it needs usage: see `observe_usage`.
            HoldExpired: It has expired; nothing can be charged any more.
            HoldRefused: It cannot be extended any longer, or has ended.
        """
        if self._record.destination is not None:
            raise InvalidArgument(
                "This hold has a destination, so it is not billed by what is observed.",
                advice="Its payee calls client.holds.capture(..., destination=, delivered=).",
            )
        if self._tariff is not None:
            raise InvalidArgument(
                "A rate card prices this hold, so it is billed by usage.",
                advice="Call observe_usage(...), or capture(amount, usage=...).",
            )
        if require_amount(amount) < self._observed or not self._is_open:
            raise InvalidArgument("A hold observes the sum so far, never less, until it has ended.")
        self._observed = min(amount, self.maximum)  # charged even if this is cancelled below
        self._source = source
        self._owe()
        await self._pin_for(amount)
        self._observed = min(amount, self.maximum)
        if amount > self.maximum:
            self._is_cut = True
            raise self._exhausted(self.maximum) from self._refusal

    async def observe_usage(
        self,
        usage: Usage | str,
        *,
        tier: str = STANDARD,
        region: str = "",
        source: CaptureSource = CaptureSource.PROVIDER_REPORTED,
    ) -> None:
        """Reports the usage *so far* of a hold with a card or quote; otherwise like `observe`.

        The client reads the prices once, and then computes the same cost as the ledger without
        asking it. To find out before you serve that a tier or region is not permitted, observe the
        prompt first.

        Args:
            usage: Everything used so far, as `input=1500,output=200`.
            tier: The service tier that serves it.
            region: The region that serves it; empty if the card does not distinguish regions.
            source: Who counted: GATEWAY_COUNTED if you did, for example because a stream was cut
                before the provider's own count arrived.

        Raises:
            HoldExhausted: The cost exceeds the hold, which could not grow. What was observed before
                will be charged. Do not send anything beyond that. Not raised with overrun CAP,
                where the payee bears the cost above the maximum.
            Unpriced: The card has no price for a part of the usage.
            InvalidArgument: The hold has ended, or no card prices it; or its terms do not permit
                the tier or region (PRICE_NOT_AGREED), so that this usage will not be charged.
            HoldExpired: It has expired; nothing can be charged any more.
        """
        if self._tariff is None or not any(self._tariff.card):
            raise InvalidArgument(
                "No rate card prices this hold.",
                advice="Call observe(amount). Under a quote, pass that to reserve(quote=...), or "
                "call capture(amount, usage=...).",
            )
        if not self._is_open:
            raise InvalidArgument("The hold has ended.")
        counted = parse_usage(usage) if isinstance(usage, str) else usage
        self._reading = _Reading(counted, tier, region)  # charged even if this is cancelled below
        self._source = source
        self._owe()
        try:
            bill = await self._price(self._tariff)
        except ConnectionFailed as error:  # then the end of the hold reads the card
            self._refusal = error
            return
        await self._pin_for(bill.amount)
        if not self._take(bill, self._tariff):
            self._is_cut = True
            raise self._exhausted(self._observed) from self._refusal

    async def _price(self, tariff: HoldPricing) -> _Bill:
        """Prices the latest usage, and accepts it at once if it fits the hold."""
        reading = self._reading
        if reading is None:
            raise InvalidArgument("Nothing was observed.")
        reader = self._payee or self._payer
        card = await CardReader(self._connection).card_of(
            tariff.card, tariff.model, reader, None, quote=tariff.quote
        )
        self._reading = None
        served = card.served(tariff.model, reading.usage, reading.tier, reading.region)
        if not tariff.permits(served):
            place = " in ".join(filter(None, (reading.tier, reading.region)))
            error = InvalidArgument(
                f"The terms of this hold do not permit {place}.",
                advice="Name tiers and regions when you make them: card.terms(model, tiers=[...]).",
            )
            error.code = Code.PRICE_NOT_AGREED.name
            raise error
        bill = _Bill(served, card.price(tariff.model, served, tariff.since_ns))
        self._take(bill, tariff)
        return bill

    def _take(self, bill: _Bill, tariff: HoldPricing) -> bool:
        """Accepts this bill for the final capture if it fits the hold."""
        if bill.amount > self.maximum + tariff.debt_limit and not self._is_capped:
            return False
        self._bill = bill
        self._observed = min(bill.amount, self.maximum) if self._is_capped else bill.amount
        return True

    def _exhausted(self, pinned: int) -> HoldExhausted:
        own = self._connection
        return HoldExhausted(pinned, in_unit(pinned, self._record, own.ids, own.kept_cards))

    @property
    def _is_capped(self) -> bool:
        """Whether charges above the maximum are cut off."""
        return self._tariff is not None and self._tariff.overrun is Overrun.CAP

    async def _pin_for(self, amount: int) -> None:
        """Extends the hold before `amount` exceeds it, or before it expires."""
        more = self._sizing.more(amount, self.maximum, self._ceiling)
        try:
            if more and (self._refusal is None or amount > self.maximum):
                self._refusal = None
                await self._grow(more)
            elif self._is_half_over():
                await self._grow(0)
        except (FundsRefused, ConnectionFailed, OutcomeUnknown, Refused) as error:
            self._refusal = error

    def _owe(self) -> None:
        """Makes sure that observed usage is charged even if the block never ends."""
        if self._payee is not None:
            self._connection.finisher.owes(self)
            self._upkeep.note_use()

    def keep_open(self) -> None:
        """Keeps extending the hold until its block ends, if this process has the payer's key."""
        if self._ask_payer is None and self._record.destination is None:
            self._connection.finisher.owes(self)
            self._upkeep.keep()

    def left_s(self) -> float:
        """Seconds until it expires."""
        return (self.expires_at_ns - self._connection.time_in(0)) / _NS_PER_S

    async def prolong(self) -> None:
        """Extends the expiry to a whole life from now."""
        await self.extend(expires_in_s=self.life_s)

    async def charge_so_far(self) -> None:
        """Captures what was observed, if this process has the payee's key."""
        if self._payee is not None:
            async with self._turn:
                if self._is_open:
                    await self._charge(final=False)

    async def _grow(self, additional: int) -> None:
        """Raises the maximum, and extends the expiry if half of the life is over."""
        if self._ask_payer is None:
            expires_in_s = self.life_s if self._is_half_over() else None
            await self.extend(additional, expires_in_s=expires_in_s)
        else:
            await self._ask_payer(self.id, additional)
            reader = self._payee_or(None)
            row, _ = await CardReader(self._connection).hold_with_terms(self.id, reader, None)
            self.maximum, self.expires_at_ns = int(row.maximum), row.expires_at_ns

    def _is_half_over(self) -> bool:
        if self._ask_payer is not None:
            return False  # it is the payer's
        return self.left_s() < self.life_s / 2

    async def extend(self, additional: int = 0, *, expires_in_s: float | None = None) -> Receipt:
        """Raises the maximum, extends the expiry, or both; see `client.holds.extend`.

        Args:
            additional: How much to add to the maximum, in the unit's smallest step; can be 0.
            expires_in_s: Seconds from now until the hold expires; None keeps the expiry.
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
        """Charges the hold; see `client.holds.capture`.

        Args:
            amount: The total *so far*, with earlier captures.
            final: Whether to end the hold and release the rest.
            usage: For a hold with `terms`: everything used so far.
            source: Who counted the usage.
            signer: The payee; None for the one that was passed to `reserve`.
        """
        payee = self._payee_or(signer)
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
            self._ended()
        return receipt

    async def release(self, *, signer: Signer | None = None) -> Receipt:
        """Ends the hold and releases what was not captured."""
        receipt = await self._holds.release(self.id, signer=self._payee_or(signer))
        self._ended()
        return receipt

    async def end(self, *, is_complete: bool = True) -> Receipt | None:
        """Charges what was observed and releases the rest, if this process has the payee's key.

        The end of the block does this, too. Call it before that to pass the receipt on with the
        last part of an answer.

        Args:
            is_complete: Whether the request was served completely, so that the sizing learns from
                it.

        Returns:
            `capture_receipt`.

        Raises:
            HoldExpired: It expired before everything observed was charged.
        """
        if is_complete and not self._is_cut and self._observed:
            self._sizing.learn(self.payee_account, self._observed)
            self._sizing = WorstCase()  # which learns nothing, should this be called again
        self._upkeep.stop()
        async with self._turn:
            if not self._is_open or self._payee is None or self._record.destination is not None:
                self._connection.finisher.charged(self)
                return self._capture_receipt
            try:
                if not await self._charge(final=True):
                    await self.release()
            except HoldExpired:
                self._ended()  # the rest was released by itself, as it should be, unless
                if self._observed > self._captured:
                    raise
            return self._capture_receipt

    async def _charge(self, *, final: bool) -> bool:
        """Charges what was observed and not charged yet; returns whether there was anything."""
        if self._reading is not None and self._tariff is not None:
            await self._price(self._tariff)
        bill = self._bill
        if bill is not None and bill != self._billed:
            if final or bill.amount:
                await self._capture(bill.amount, bill.usage, self._payee_or(None), final=final)
                self._billed = bill
            return True
        if bill is None and self._observed > self._captured:
            await self._capture(self._observed, None, self._payee_or(None), final=final)
            return True
        return False

    def _ended(self) -> None:
        self._is_open = False
        self._connection.finisher.charged(self)
        self._upkeep.stop()

    def _payee_or(self, signer: Signer | None) -> Signer:
        chosen = signer or self._payee
        if chosen is None:
            raise InvalidArgument(
                "Only the payee may do this to a hold.",
                advice="Pass reserve(payee=...) or signer=...; a payer waits for the expiry.",
            )
        return chosen


class Reservation:
    """A hold that is opened once, when this is awaited or entered."""

    def __init__(
        self,
        opened: Callable[[], Coroutine[Any, Any, Hold]],
        finisher: BackgroundTasks | None = None,
    ) -> None:
        """Made by `client.holds.reserve` and `client.holds.serve`."""
        self._opened = opened
        self._finisher = BackgroundTasks() if finisher is None else finisher
        self._hold: Hold | None = None

    def __await__(self) -> Generator[Any, None, Hold]:
        """Opens the hold and returns it."""
        return self._open().__await__()

    async def __aenter__(self) -> Hold:
        """Opens the hold and returns it, and extends it until the block ends."""
        hold = await self._open()
        hold.keep_open()
        return hold

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Ends the hold, even if the task is cancelled meanwhile."""
        if self._hold is None:
            return
        what = f"Charging the hold {self._hold.id.hex()}"
        try:
            await self._finisher.see_through(self._hold.end(is_complete=error is None), what)
        except TallystickError as problem:
            if error is None:
                raise
            error.add_note(f"The hold {self._hold.id.hex()} was not charged: {problem}")
            if not isinstance(error, Exception):  # a cancellation or generator's end is not shown
                report(what, problem)

    async def _open(self) -> Hold:
        if self._hold is None:
            opening = self._finisher.begin(self._opened())
            try:
                self._hold = await asyncio.shield(opening)
            except asyncio.CancelledError:
                self._finisher.start(_give_back(opening), "Giving a hold back")
                raise
        return self._hold


async def _give_back(opening: "asyncio.Task[Hold]") -> None:
    """Releases a hold whose caller was cancelled while it was opened."""
    await asyncio.wait([opening])
    if not opening.cancelled() and opening.exception() is None:
        await opening.result().end(is_complete=False)
