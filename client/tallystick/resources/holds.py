"""`client.holds`: reserves money for a payee before it is earned.

    async with client.holds.reserve(mine, theirs, 4_000, payee=provider) as hold:
        await hold.capture(1_250)
        await hold.extend(2_000, expires_in_s=60)

A hold ends by a final capture, by a release, or when it expires. Captures name the total so far, so
that a repeated capture bills nothing twice. The ledger forgets a hold an hour after its end, and
then refuses captures.

If you learn the cost of a response only while it streams, report it with `observe`, as the example
in `tallystick.holding.sizing` does; for a hold with a rate card, report counts: `observe_usage`.

The payer (an OWNER or SPEND key) makes and extends holds; the payee (OWNER or METER) captures and
releases them.

| who runs the block | signer | payee | what it does |
|---|---|---|---|
| a gateway with both keys | payer's SPEND | payee's METER | extends, and captures at the end |
| the payer alone | payer | - | extends; the payee captures, or the hold expires |
| the payee alone: `client.holds.serve` | - | payee | asks the payer to extend; captures |
| the payee alone, with `mandate=` | payee's METER | - | extends, and captures at the end |
"""

from collections.abc import Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Final

from tallystick import limits
from tallystick.base.blocking_calls import Blocking, awaited, call, run, waits
from tallystick.base.card_reader import CardReader
from tallystick.base.connection import Connection
from tallystick.building.draft import Draft, build, require_amount
from tallystick.building.references import reference_number, resolve_idempotency_key
from tallystick.errors import InsufficientFunds, InvalidArgument
from tallystick.holding.blocking_hold import BlockingHold, opens
from tallystick.holding.pricing import Priced, mandated, tariff_of
from tallystick.holding.reservation import AskPayer, Hold, Reservation
from tallystick.holding.sizing import Sizing, WorstCase
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger.quotes import Quote
from tallystick.prices.lines import STANDARD
from tallystick.prices.usage import Usage, parse_usage
from tallystick.reading import open_holds
from tallystick.resources.accounts import Accounts
from tallystick.resources.base import Resource
from tallystick.resources.history import History
from tallystick.results import Receipt
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    Amount,
    CardId,
    HoldId,
    MandateId,
    TimestampNs,
)
from tallystick_ledger.records import (
    Capture,
    CaptureSource,
    CardTerms,
    Destination,
    Extend,
    Overrun,
    Release,
    Reserve,
    ReserveMode,
    ServedUsage,
)
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import HoldRow, TermsRow
from tallystick_proto.v1 import ledger_pb2

DEFAULT_HOLD_S: Final = 60.0
_UNKNOWN_TIME = TimestampNs(0)
_SAME_EXPIRY = TimestampNs(0)
_NO_MANDATE = MandateId(NO_ID)


# By how much this process's clock may be ahead of log time when it says how old a hold can be.
_CLOCK_MARGIN_NS: Final = 600_000_000_000


class Holds(Resource):
    """Makes and extends holds for the payer; captures and releases them for the payee."""

    def __init__(self, connection: Connection) -> None:
        """Made by the client."""
        super().__init__(connection)
        self._catalogue = CardReader(connection)

    def reserve(
        self,
        payer_account: AccountId | str,
        payee_account: AccountId | str,
        maximum: int,
        *,
        expires_in_s: float = DEFAULT_HOLD_S,
        expires_at_ns: TimestampNs | None = None,
        reference: int | str = 0,
        unique: bool = False,
        idempotency_key: int | str | None = None,
        sizing: Sizing | None = None,
        payee: Signer | None = None,
        terms: CardTerms | None = None,
        quote: Quote | None = None,
        mandate: MandateId | str = _NO_MANDATE,
        destination: Destination | None = None,
        note_id: Callable[[HoldId], None] | None = None,
        signer: Signer | None = None,
        valid_for_s: float | None = None,
        deadline_s: float | None = None,
    ) -> "Reservation":
        """Reserves up to `maximum` of an account for a payee. Signed by the payer.

        With an `AsyncClient`, `await` the result for a `Hold`. Or use it in `with` (`async with`),
        which ends the hold with the block, even after an error or a cancellation: it captures what
        was observed and releases the rest. Without `payee`, the rest returns when the hold expires.

        Args:
            payer_account: The account that pays, of the signer's principal or of the mandate.
            payee_account: The account that may be paid.
            maximum: The most that can be captured, in the unit's smallest step.
            expires_in_s: Seconds until the hold expires and the rest returns; at least 1.
            expires_at_ns: The same as a time, nanoseconds since 1970; wins over `expires_in_s`.
            reference: Your own id, a text or a number below 2**128.
            unique: Makes `reference` the idempotency key.
            idempotency_key: A reference that this principal cannot use again; for 100 days, unless
                `client.status()` says otherwise.
            sizing: Reserve less at first, and more when needed, up to `maximum`; see
                `tallystick.holding.sizing`. None for the whole maximum at once.
            payee: Signs captures and the release, if this process has that key too.
            terms: The card, model, tiers and regions that price it; None for a flat hold, where
                the payee names amounts. With a quote: `quote.terms(model)`.
            quote: The quote that the terms name; it is sent along, because the ledger needs it the
                first time.
            mandate: Allows the payee to sign, who then needs no key of the payer. It takes `terms`
                and rules version 3. A hold expires within an hour, and no later than its mandate.
            destination: Whom the payee is to pay on another ledger. It takes a flat hold without
                `sizing`, and rules version 3. Nobody can extend it, and no block ends it.
            note_id: Receives the hold's id before anything is sent, so that a journal has it
                whatever happens then. If it is called again, the hold before was not made. It must
                return quickly, and not use the client; if it raises an error, nothing is sent.
            signer: The payer, or the payee under a mandate.
            valid_for_s: How long the ledger may still make the hold; None for the client's default.
            deadline_s: When to give up.

        Raises:
            AccountNotFound: One of the accounts does not exist, or the first is not the signer's.
            AccountRefused: One is frozen, closed, of another unit, or a unit's issuance account.
            InsufficientFunds: The balance is too low, even for the least that `sizing` tries.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            HoldRefused: The expiry is too soon or too far (EXPIRY_INVALID).
            ClaimOpen: The account owes the payee; see `client.claims`.
            CapExceeded: The payer has too many open holds.
            ReferenceUsed: The idempotency key was used before.
            CardNotFound: With `terms`: there is no such published card.
            CardRefused: It is not the payee's, or not in force.
            NotPriced: The card has no price for the model.
            QuoteNotFound: The quote is for somebody else, or was not sent along.
            QuoteRefused: It has expired, its provider did not sign it, or its cap is too small.
            MandateNotFound: The signer has no such mandate.
            MandateRefused: It has ended, or allows no more. What its open holds may cost counts.
        """
        reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
        mandate = self._ids.plain(MandateId, mandate)
        if mandate != NO_ID:
            terms = mandated(terms, mandate)
            payee = payee or signer or self._connection.signers.default
        if destination is not None and sizing is not None:
            raise InvalidArgument("A hold with a destination cannot grow, so it takes no sizing.")
        payer_account = self._ids.account(payer_account)
        payee_account = self._ids.account(payee_account)
        life_s = expires_in_s if expires_at_ns is None else None
        pin = partial(self._pin, life_s, note_id)
        record = build(
            Reserve,
            payer_account,
            payee_account,
            require_amount(maximum),
            expires_at_ns or _UNKNOWN_TIME,
            reference_number(reference),
            unique,
            terms,
            None if quote is None else quote.signed,
            destination,
        )
        chosen = sizing or WorstCase()
        opened = partial(self._reserve, record, pin, chosen, payee, signer, valid_for_s, deadline_s)
        return Reservation(opened, self._connection.finisher)

    async def _reserve(
        self,
        worst: Reserve,
        pin: Callable[[Reserve, Draft], tuple[HoldId, Reserve]],
        sizing: Sizing,
        payee: Signer | None,
        signer: Signer | None,
        valid_for_s: float | None,
        deadline_s: float | None,
    ) -> "Hold":
        """Reserves the suggested amount, and retries with less if the balance is too low."""
        size, time = sizing.first(worst.payee_account, worst.maximum), TimeLeft(deadline_s)
        while True:
            fill = partial(pin, replace(worst, maximum=Amount(size)))
            try:
                made, receipt = await self._connection.make(
                    fill, signer, time.left_s, valid_for_s=valid_for_s
                )
            except InsufficientFunds:
                size = sizing.smaller(size)
                if not size or time.is_over:
                    raise
                continue
            tariff = None if worst.terms is None else tariff_of(worst.terms, receipt.timestamp_ns)
            if tariff is not None and worst.quote is not None:
                tariff = replace(tariff, card=CardId(worst.quote.quote_id), quote=worst.quote)
            hold = Hold(self, *made, receipt, payer=signer, payee=payee, tariff=tariff)
            hold.sized_by(sizing, worst.maximum)
            return hold

    def _pin(
        self,
        life_s: float | None,
        note_id: Callable[[HoldId], None] | None,
        record: Reserve,
        draft: Draft,
    ) -> tuple[HoldId, Reserve]:
        """Adds the record. A life in seconds counts from the making of the draft."""
        if life_s is not None:
            record = build(replace, record, expires_at_ns=self._connection.time_in(life_s))
        hold = HoldId(draft.add_creating(record))
        if note_id is not None:
            note_id(hold)
        return hold, record

    def serve(
        self,
        hold: HoldId | str,
        ceiling: int,
        *,
        sizing: Sizing,
        ask_payer: AskPayer,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> "Reservation":
        """Serves a request under a hold that the payer has made. Signed by the payee.

        Use the result like that of `reserve`. When `observe` needs more money, it asks the payer,
        and then reads the hold from the ledger instead of trusting the answer. Only the payer can
        extend the expiry, `hold.expires_at_ns`.

        Args:
            hold: Its id, which the payer has sent.
            ceiling: The most that the request can cost.
            sizing: How much to ask for, and when; its `first` is not used.
            ask_payer: Asks the payer to extend a hold by an amount, and waits for the answer.
            signer: The payee.
            deadline_s: When to give up reading the hold.

        Raises:
            LookupError: The payee can read no such hold.
            InvalidArgument: The hold has ended.
            AccessDenied, ConnectionFailed, ProtocolError: No node answered the question.
        """
        hold = self._ids.plain(HoldId, hold)
        payee = self._connection.signers.default if signer is None else signer
        opened = partial(self._serve, hold, ceiling, sizing, ask_payer, payee, deadline_s)
        return Reservation(opened, self._connection.finisher)

    async def _serve(
        self,
        hold: HoldId,
        ceiling: int,
        sizing: Sizing,
        ask_payer: AskPayer,
        payee: Signer,
        deadline_s: float | None,
    ) -> "Hold":
        row, terms = await self._catalogue.hold_with_terms(hold, payee, deadline_s)
        if not row.is_open:
            raise InvalidArgument(f"The hold {hold.hex()} has ended.")
        record = build(
            Reserve, row.payer_account, row.payee_account, row.maximum, row.expires_at_ns
        )
        tariff = None if terms is None else tariff_of(terms, row.created_at_ns)
        if tariff is not None and row.mode is not ReserveMode.CARD:  # the row names the quote
            tariff = replace(tariff, card=CardId(NO_ID))
        made = Hold(
            self, hold, record, None, payer=None, payee=payee, ask_payer=ask_payer, tariff=tariff
        )
        made.sized_by(sizing, max(ceiling, row.maximum))
        made.captured_before(row.captured)
        return made

    async def extend(
        self,
        hold: HoldId | str,
        additional: int = 0,
        *,
        expires_in_s: float | None = None,
        expires_at_ns: TimestampNs | None = None,
        under_mandate: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Raises a hold's maximum, extends its expiry, or both. Signed by the payer.

        Args:
            hold: Its id.
            additional: How much to add to its maximum, in the unit's smallest step; can be 0.
            expires_in_s: Seconds from now until the hold expires.
            expires_at_ns: The same as a time, nanoseconds since 1970; wins over `expires_in_s`.
                With neither, the expiry does not change.
            under_mandate: Whether the payee signs, who made the hold under a mandate.
            signer: The payer, or that payee.
            deadline_s: When to give up.

        Raises:
            InvalidArgument: Neither an amount nor an expiry.
            HoldNotFound: The signer has no such hold, or it ended some time ago.
            HoldExpired: It has expired.
            HoldRefused: It has ended, the signer is the payee, or the expiry is earlier than
                before, too soon or too far from the hold's beginning (EXPIRY_INVALID).
            AccountRefused: One of the accounts is frozen or closed.
            InsufficientFunds: The balance is too low, even counting what is on hold.
            FundsHeld: The balance is sufficient, but part of it is on hold.
        """
        hold = self._ids.plain(HoldId, hold)
        if expires_at_ns is None:
            expires_at_ns = (
                _SAME_EXPIRY if expires_in_s is None else self._connection.time_in(expires_in_s)
            )
        record = build(Extend, hold, require_amount(additional), expires_at_ns, under_mandate)
        return await self._connection.send(record, signer, deadline_s)

    async def capture(
        self,
        hold: HoldId | str,
        amount: int,
        *,
        final: bool = False,
        source: CaptureSource = CaptureSource.PROVIDER_REPORTED,
        occurred_at_ns: TimestampNs = _UNKNOWN_TIME,
        usage: ServedUsage | None = None,
        destination: Destination | None = None,
        delivered: int = 0,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Charges a hold. Signed by the payee. Completes even if the caller is cancelled meanwhile.

        Args:
            hold: Its id.
            amount: The total *so far*, with earlier captures; the ledger charges the difference.
            final: Whether to end the hold and release the rest; only then can `amount` be 0.
            source: Who counted the usage.
            occurred_at_ns: When it was used, nanoseconds since 1970; 0 for unknown.
            usage: For a hold with `terms`: everything used so far, which must cost `amount`.
            destination: That of the hold, to say that it is paid. It takes `final` and `delivered`.
            delivered: The sequence number of the transfer that paid it on the other ledger.
            signer: The payee.
            deadline_s: When to give up.

        Raises:
            HoldNotFound: The signer has no such hold, or it ended some time ago.
            HoldExpired: It has expired, and with a debt limit also the grace for a last capture.
            HoldRefused: It has ended, the amount is lower than before or above the maximum, the
                signer is the payer, or the destination is not the hold's.
            AccountRefused: The payee's account is frozen or closed.
            PriceRefused: The usage costs another amount, or its tier or region was not agreed.
            NotPriced: The card has no price for a meter that was used.
        """
        hold = self._ids.plain(HoldId, hold)
        billed = require_amount(amount)
        record = build(
            Capture, hold, billed, source, final, occurred_at_ns, usage, destination, delivered
        )
        work = self._connection.send(record, signer, deadline_s)
        return await self._connection.finisher.see_through(work, f"Charging the hold {hold.hex()}")

    async def capture_usage(
        self,
        hold: HoldId | str,
        usage: Usage | str,
        *,
        tier: str = STANDARD,
        region: str = "",
        final: bool = False,
        source: CaptureSource = CaptureSource.PROVIDER_REPORTED,
        occurred_at_ns: TimestampNs = _UNKNOWN_TIME,
        quote: Quote | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Priced:
        """Charges a priced hold for its usage, by the card or quote that it names.

        Completes even if the caller is cancelled meanwhile. For a hold of this process,
        `hold.observe_usage` does the same without reading the hold.

        Args:
            hold: Its id.
            usage: Everything used *so far*, as `input=1500,output=200`.
            tier: The service tier that served it.
            region: The region that served it; empty if the card does not distinguish regions.
            final: Whether to end the hold and release the rest.
            source: Who counted the usage.
            occurred_at_ns: When it was used, nanoseconds since 1970; 0 for unknown.
            quote: For a hold under a quote: that quote.
            signer: The payee.
            deadline_s: When to give up each request, and the envelope.

        Raises:
            LookupError: This key can read no such hold, or no card prices it and not this quote.
            Unpriced: The card has no price for a part of the usage; nothing was sent.
            TallystickError: As for `capture`.
        """
        hold = self._ids.plain(HoldId, hold)
        counted = parse_usage(usage) if isinstance(usage, str) else usage
        said = source, occurred_at_ns
        work = self._capture_usage(
            hold, counted, (tier, region), said, quote, signer, deadline_s, final
        )
        return await self._connection.finisher.see_through(work, f"Charging the hold {hold.hex()}")

    async def _capture_usage(
        self,
        hold: HoldId,
        counted: Usage,
        place: tuple[str, str],
        said: tuple[CaptureSource, TimestampNs],
        quote: Quote | None,
        signer: Signer | None,
        deadline_s: float | None,
        final: bool,
    ) -> Priced:
        ((row, terms),) = await self._catalogue.holds_with_terms([hold], signer, deadline_s)
        if row is None or terms is None:
            raise LookupError(f"there is no hold {hold.hex()} with a price that this key may see")
        signed = None
        if row.mode is not ReserveMode.CARD:
            if quote is None or CardId(quote.id) != terms.card:
                raise LookupError(f"the hold {hold.hex()} is not priced by a card, but by a quote")
            signed = quote.signed
        card = await self._catalogue.card_of(
            terms.card, terms.model, signer, deadline_s, quote=signed
        )
        served = card.served(terms.model, counted, *place)
        amount = card.price(terms.model, served, row.created_at_ns)
        source, occurred_at_ns = said
        record = build(Capture, hold, amount, source, final, occurred_at_ns, served)
        receipt = await self._connection.send(record, signer, deadline_s)
        billed = min(amount, row.maximum) if terms.overrun is Overrun.CAP else amount
        return Priced(billed, receipt)

    async def release(
        self,
        hold: HoldId | str,
        *,
        reason: int = 0,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Ends a hold and releases what was not captured. Signed by the payee.

        `reason` is a `ReturnReason` or another number up to 65,535; all but 0 take rules version 3.

        Raises:
            HoldNotFound: The signer has no such hold, or it ended some time ago.
            HoldExpired: It has expired.
            HoldRefused: It has ended, or the signer is the payer.
        """
        hold = self._ids.plain(HoldId, hold)
        work = self._connection.send(build(Release, hold, reason), signer, deadline_s)
        return await self._connection.finisher.see_through(work, f"Releasing the hold {hold.hex()}")

    async def get(
        self,
        holds: Sequence[HoldId | str],
        *,
        stale: bool = False,
        at_least_sequence: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[HoldRow | None]:
        """Reads holds of the payer or payee. The ledger forgets ended ones after an hour.

        Arguments and errors: as `accounts.get_many`.
        """
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        ids = [self._ids.plain(HoldId, hold) for hold in holds]
        asking = self._connection.asking(signer, deadline_s)
        return await self._connection.reader.holds(ids, options, *asking)

    async def list_open(
        self,
        account: AccountId | str,
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[HoldRow]:
        """Lists the open holds of an account, the oldest first. For its owner's keys.

        The account can be the payer or the payee: see `payer_account` and `payee_account`.

        An expired hold stays in the list until log time has passed its expiry.

        Args:
            account: The payer's or the payee's.
            signer: Whose key signs the requests; None for the client's read key or signer.
            deadline_s: When to give up each of them, seconds from now.

        Raises:
            LookupError: This key can read no such account.
            ConnectionFailed, AccessDenied, ProtocolError: No node answered the question.
        """
        account = self._ids.account(account)
        row = await Accounts(self._connection).get(account, signer=signer, deadline_s=deadline_s)
        if row is None:
            raise LookupError(f"there is no account {account.hex()} that this key may see")
        since_ns = 0
        if self._connection.genesis is not None:
            longest_ns = self._connection.genesis.hold_max_lifetime_ns + _CLOCK_MARGIN_NS
            since_ns = max(0, self._connection.environment.now_ns() - longest_ns)
        records = History(self._connection)(
            account,
            wanted=replace(open_holds.RESERVES, since_ns=since_ns),
            page_size=limits.MAX_PAGE_RECORDS,
            signer=signer,
        )

        async def read(holds: list[HoldId]) -> list[HoldRow | None]:
            return await self.get(holds, signer=signer, deadline_s=deadline_s)

        async with aclosing(records):
            return await open_holds.find(records, row, read)

    async def get_terms(
        self,
        holds: Sequence[HoldId | str],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[TermsRow | None]:
        """Reads the terms of priced holds, for the payer or payee.

        Returns:
            In the order of `holds`; None for a hold without a card, or that this key cannot read.
        """
        ids = [self._ids.plain(HoldId, hold) for hold in holds]
        return [
            terms for _, terms in await self._catalogue.holds_with_terms(ids, signer, deadline_s)
        ]


class BlockingHolds(Blocking[Holds]):
    """`client.holds` of a `Client`."""

    reserve = opens(Holds.reserve)

    def serve(
        self,
        hold: HoldId | str,
        ceiling: int,
        *,
        sizing: Sizing,
        ask_payer: Callable[[HoldId, int], None],
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> BlockingHold:
        """Serves a request under a hold that the payer has made; as for `AsyncClient`.

        `ask_payer` runs in a thread of its own.
        """

        async def asked(hold: HoldId, amount: int) -> None:
            await call(partial(ask_payer, hold, amount))

        taken_up = self._twin.serve(
            hold, ceiling, sizing=sizing, ask_payer=asked, signer=signer, deadline_s=deadline_s
        )
        return BlockingHold(run(awaited(taken_up)))

    extend = waits(Holds.extend)
    capture = waits(Holds.capture)
    capture_usage = waits(Holds.capture_usage)
    release = waits(Holds.release)
    get = waits(Holds.get)
    list_open = waits(Holds.list_open)
    get_terms = waits(Holds.get_terms)
