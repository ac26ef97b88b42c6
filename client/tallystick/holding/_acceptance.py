"""One call of `holds.accept`: the payee checks a hold that its caller has placed.

The payer chose everything about the hold, so all of it is read from the ledger and compared.

The TAKE record keeps one hold from serving two calls, in whichever process they arrive.

Invariants:

1. TAKE comes after all other checks, so that a hold that fails one of them stays usable.
2. Only the call that has taken a hold may release it, because the hold may be paying for another.
"""

import asyncio
import math
from contextlib import suppress
from dataclasses import dataclass, fields

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.base.refusal_details import format_amount
from tallystick.errors import (
    HoldExpired,
    HoldNotAccepted,
    HoldRefused,
    InvalidArgument,
    TallystickError,
)
from tallystick.holding._extension import ExtendedHold
from tallystick.holding._hold import Hold, HoldRecords
from tallystick.holding._presented import PresentedHolds
from tallystick.holding._records_fast_path import ReserveRecord
from tallystick.holding._renewal import charging
from tallystick.holding._served import PayerExtender, ServedHold
from tallystick.holding._settlement import Settlement
from tallystick.holding._state import hold_state
from tallystick.holding.offers import find_mismatch
from tallystick.keys.keyfile import Signer
from tallystick.results import Receipt
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.ids import NO_ID, NS_PER_S, AccountId, HoldId
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import CardTerms, SignedQuote, Take
from tallystick_ledger.state_rows import HoldRow, HoldStatus


class AcceptedExtender(PayerExtender):
    """Follows the renewals of a payer who cannot be asked, or else ends the call in time."""

    def is_renewal_due(self, hold: ExtendedHold) -> bool:
        return self.is_out_of_time(hold)

    def is_out_of_time(self, hold: ExtendedHold) -> bool:
        return hold.left_s() < limits.CAPTURE_MARGIN_S

    async def _increase(self, hold: ExtendedHold, additional: int) -> None:
        del additional  # the payer may have added something, but cannot be asked to
        await self._try_to_reread(hold)

    async def _renew_for_report(self, hold: ExtendedHold) -> None:
        """Learns whether the payer has renewed, and pauses the call while an outage hides that."""
        await self._try_to_reread(hold)
        if not self._should_await_renewal(hold):
            return
        # With all usage captured, the wait can lose nothing.
        self._connection.background_tasks.start(hold.charge_so_far(), charging(hold.id))
        # The wait goes beyond the last known expiry, which a renewal may have moved already.
        time = TimeLeft(hold.left_s() + min(hold.life_s / 2, limits.MAX_EXPIRY_DOUBT_S))
        while self._should_await_renewal(hold) and not time.is_over:
            await asyncio.sleep(limits.LATE_RENEWAL_POLL_S)
            await self._try_to_reread(hold)

    def _should_await_renewal(self, hold: ExtendedHold) -> bool:
        would_renewal_help = hold.expires_at_ns < self.serve_until_ns
        return self.is_out_of_time(hold) and would_renewal_help and self.may_renewal_be_late()

    async def _try_to_reread(self, hold: ExtendedHold) -> None:
        try:
            await self.renew(hold)
        except TallystickError as error:
            self.error = error

    async def _reread(self, hold: ExtendedHold, deadline_s: float | None) -> HoldRow:
        row = await super()._reread(hold, deadline_s)
        if not row.is_open:
            self.serve_until_ns = min(self.serve_until_ns, row.ended_at_ns)
        return row


class AcceptedHold(ServedHold):
    """A hold that only its payer could extend, so serving must stop before it expires."""

    def __init__(
        self,
        client: HoldRecords,
        row: HoldRow,
        terms: CardTerms | None,
        payee: Signer,
        *,
        quote: SignedQuote | None = None,
    ) -> None:
        super().__init__(client, row, terms, payee, quote=quote)
        self._extender = AcceptedExtender(self._connection, row.maximum, payee, None)

    def left_s(self) -> float:
        end_ns = min(self.expires_at_ns, self._extender.serve_until_ns)
        return (end_ns - self._connection.ledger_time.now_ns()) / NS_PER_S

    async def has_current_prices(self) -> bool:
        """Whether the time-dependent prices at the hold's creation still apply.

        The creation time selects the prices, so a payer could place a hold off-peak and present it
        later. A hold without terms passes, and so does one younger than `HOLD_PRICES_S`.
        """
        terms, now_ns = self._record.terms, self._connection.time_in(0)
        if terms is None or now_ns - self._meter.created_at_ns < limits.HOLD_PRICES_S * NS_PER_S:
            return True
        prices = await self._read_prices(terms)
        return prices.open_windows(self._meter.created_at_ns) == prices.open_windows(now_ns)


@dataclass(frozen=True, slots=True)
class AcceptRequest:
    """The arguments of `holds.accept`."""

    holds: HoldRecords
    connection: Connection
    presented: PresentedHolds
    hold: HoldId | str
    payer_account: AccountId
    payee_account: AccountId
    terms: CardTerms | None
    quote: SignedQuote | None
    min_amount: int
    duration_s: float
    payee: Signer
    deadline_s: float | None

    def __post_init__(self) -> None:
        if self.min_amount < 1:
            raise InvalidArgument(f"Invalid min_amount: {self.min_amount}. Expected at least 1.")
        if not 0 <= self.duration_s < math.inf:
            raise InvalidArgument(f"Invalid duration_s: {self.duration_s}. Expected 0 or more.")
        # Both IDs are NO_ID if the hold is not to be priced by a quote.
        quote_id = NO_ID if self.quote is None else self.quote.quote_id
        if quote_id != (NO_ID if self.terms is None else self.terms.quote):
            raise InvalidArgument("quote must be the quote that the terms refer to.")

    async def open(self) -> Hold:
        """Checks the hold, takes it, and returns the payee's handle to it.

        Raises:
            HoldNotAccepted: The hold fails a check.
            PayeeOverloaded: The payee's quotas would not cover the hold's capture.
        """
        hold, time = _parse_id(self.hold), TimeLeft(self.deadline_s)
        admission = hold_state(self.connection).admission
        accounts = self.payer_account, self.payee_account
        found = await self.presented.read(hold, accounts, self.payee, time)
        if found is None:
            raise HoldNotAccepted("not_found")
        row, record = found
        if record.mandate != NO_ID:  # the payee has placed it, for another call
            raise HoldNotAccepted("mandate")
        if row.status is HoldStatus.EXPIRED:
            raise self._refusal("expiry", record)
        if not row.is_open or row.captured or row.is_taken:
            raise HoldNotAccepted("used")
        min_expiry_ns = self.connection.time_in(self.duration_s + limits.CAPTURE_MARGIN_S)
        if mismatch := find_mismatch(record, self.terms, self.min_amount, min_expiry_ns):
            raise self._refusal(mismatch, record)
        # The offered terms say whether to cap, but a hold that has REJECT allows no late capture.
        terms = self.terms if record.terms == self.terms else record.terms
        accepted = AcceptedHold(self.holds, row, terms, self.payee, quote=self.quote)
        if not await accepted.has_current_prices():
            raise HoldNotAccepted("terms", "Other prices apply at this time: place a new hold.")
        quota = await admission.admit_presigned(self.payee, time)
        # This client may have placed the hold for a call, or have accepted it during the waits.
        if admission.has_admitted(hold):
            raise HoldNotAccepted("used")
        admission.on_placed(quota, hold, row.expires_at_ns)
        await self._take(accepted, time)
        if accepted.left_s() < self.duration_s + limits.CAPTURE_MARGIN_S:
            self._release(accepted)
            raise HoldNotAccepted("expiry", "Taking it took too long: place another.")
        return accepted

    async def _take(self, hold: Hold, time: TimeLeft) -> None:
        """Sends TAKE, and releases the hold if that succeeds after its caller was cancelled."""

        def on_end(_: object, outcome: Receipt | BaseException) -> None:
            if not isinstance(outcome, Receipt):
                hold_state(self.connection).admission.forget(hold.id)
            elif taking.result.cancelled():
                self._release(hold)

        record = Take(hold.id)
        taking = Settlement(self.connection, record, self.payee, time, hold.expires_at_ns, on_end)
        taking.send()
        try:
            await taking.result
        except asyncio.CancelledError:
            if not taking.result.cancelled() and taking.result.exception() is None:
                self._release(hold)  # it was taken just before the cancellation
            raise
        except HoldRefused as error:
            raise HoldNotAccepted("expiry" if isinstance(error, HoldExpired) else "used") from error

    def _release(self, hold: Hold) -> None:
        self.connection.background_tasks.start(hold.end(is_complete=False), "Releasing a hold")

    def _refusal(self, reason: str, record: ReserveRecord) -> HoldNotAccepted:
        """Returns an error that says what the hold lacks. `reason` is terms, amount or expiry."""
        own = self.connection
        if reason == "terms":
            return HoldNotAccepted(reason, _needed_terms(self.terms, record.terms))
        if reason == "amount":
            amount = format_amount(self.min_amount, record.to_record(), own.ids, own.card_cache)
            needed = amount or f"{self.min_amount} minor units"
        else:
            needed = f"more than {math.ceil(self.duration_s + limits.CAPTURE_MARGIN_S)} seconds"
        can_extend = record.expires_at_ns > own.time_in(0)
        cure = "extend it, or place another" if can_extend else "place another"
        return HoldNotAccepted(reason, f"It needs {needed}: {cure}.")


def _needed_terms(offered: CardTerms | None, found: CardTerms | None) -> str:
    """Returns advice for a hold whose terms (`found`) are not those that the payee has offered."""
    if offered is None:
        return "It must have no terms and no destination."
    kind = "rate card" if offered.quote == NO_ID else "quote"
    needed = f"It needs the {kind} {offered.priced_by.hex()}"
    if found is None:
        return f"{needed}."
    compared = (each for each in fields(offered) if each.compare)
    names = (x.name for x in compared if getattr(offered, x.name) != getattr(found, x.name))
    return f"{needed}, and differs in: {', '.join(names)}."


def _parse_id(hold: object) -> HoldId:
    """Parses a hold ID from bytes or hex. The payer sent it, so a malformed ID is a refusal."""
    with suppress(ValueError):
        parsed = bytes.fromhex(hold) if isinstance(hold, str) else hold
        if isinstance(parsed, bytes) and len(parsed) == ID_BYTES:
            return HoldId(parsed)
    raise HoldNotAccepted("not_found")
