"""Holds, which reserve funds for a payee before they are earned: `client.holds`.

    async with client.holds.reserve(mine, theirs, 4_000, payee=provider) as hold:
        await hold.capture(1_250)
        await hold.extend(2_000, expires_in_s=60)

A hold closes on a final capture, on release, or at expiry, and is pruned an hour later. Captures
are cumulative, so repeating one never charges twice.

Report a stream's cost with `observe` (see `Sizing`), or with `observe_usage` under a rate card.

The payer (OWNER or SPEND) reserves and extends; the payee (OWNER or METER) captures and releases.

| who runs the block | signer | payee | what it does |
|---|---|---|---|
| a gateway with both keys | payer's SPEND | payee's METER | extends, and captures at the end |
| the payer alone | payer | - | extends; the payee captures, or the hold expires |
| the payee alone: `client.holds.accept` | - | payee | checks the payer's hold; captures |
| the payee alone, with `mandate=` | payee's METER | - | extends, and captures at the end |
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.base.rate_card_reader import CardReader
from tallystick.building.draft import build, require_amount
from tallystick.building.references import Reference, resolve_reference, tag_id
from tallystick.errors import (
    InvalidArgument,
    LookupFailed,
)
from tallystick.holding._acceptance import AcceptRequest
from tallystick.holding._default_payee import DefaultPayee
from tallystick.holding._extension import WORST_CASE
from tallystick.holding._presented import PresentedHolds
from tallystick.holding._prices_fast_path import PriceCache
from tallystick.holding._records_fast_path import NO_MANDATE, ReserveRecord
from tallystick.holding._renewal import charging
from tallystick.holding._request import HoldRequest
from tallystick.holding._served import ServedHold, card_terms
from tallystick.holding._settlement import (
    Settlement,
    refuse_excess,
    require_served_usage,
    require_source,
)
from tallystick.holding._state import hold_state
from tallystick.holding.pricing import Priced, mandated
from tallystick.holding.reservation import AskPayer, Hold, Reservation
from tallystick.holding.sizing import Sizing
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger.quotes import Quote
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.usage import Usage, parse_usage
from tallystick.resources.accounts import Accounts
from tallystick.resources.base import Resource
from tallystick.resources.confirmed_reads import Confirmed
from tallystick.resources.rows import read_pages
from tallystick.results import Receipt
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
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
    ReserveMode,
    ServedUsage,
)
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import HoldRow, Table, TermsRow
from tallystick_proto.v1 import ledger_pb2

DEFAULT_HOLD_S: Final = 60.0
_UNKNOWN_TIME = TimestampNs(0)
_SAME_EXPIRY = TimestampNs(0)


class Holds(Resource):
    """Reserves funds for a payee, and captures or releases them."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._card_reader = CardReader(connection)
        self._default_payee = DefaultPayee(connection, Accounts(connection).get)
        self._read_confirmed = partial(Confirmed(connection).rows, HoldRow)
        self._presented = PresentedHolds(connection)
        self._prices = PriceCache()

    def reserve(
        self,
        payer_account: AccountId | str,
        payee_account: AccountId | str,
        maximum: int,
        *,
        expires_in_s: float = DEFAULT_HOLD_S,
        expires_at_ns: TimestampNs | None = None,
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        replay: bool = False,
        sizing: Sizing | None = None,
        payee: Signer | None = None,
        terms: CardTerms | None = None,
        quote: Quote | None = None,
        tag: Reference = 0,
        mandate: MandateId | str = NO_MANDATE,
        destination: Destination | None = None,
        note_id: Callable[[HoldId], None] | None = None,
        signer: Signer | None = None,
        valid_for_s: float | None = None,
        deadline_s: float | None = None,
    ) -> "Reservation":
        """Places a hold that reserves up to `maximum` for a payee, as the payer.

        With an `AsyncClient`, await the result to get a `Hold`. Or use it in `with` (`async with`),
        which captures the observed usage and releases the rest on exit, even after an error or
        cancellation. Without the payee's key, the rest is returned when the hold expires.

        Args:
            payer_account: The account to debit: the signer's, or the mandate's.
            payee_account: The account to credit.
            maximum: The most that can be captured, in minor units.
            expires_in_s: Seconds until the hold expires and uncaptured funds return. At least 1.
            expires_at_ns: The expiry in Unix nanoseconds. Overrides `expires_in_s`.
            reference: Your own ID for the hold: a string, or an integer below 2**128.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
            replay: Whether the same request returns the first hold while it is open.
            sizing: A `Sizing` that starts below `maximum` and grows. Default: reserve all of it.
            payee: The payee's signer, for captures and the release. Default: once usage is
                observed, the client's signer or `signer`, if it owns `payee_account`.
            terms: The rate card, model, tiers and regions that price the hold. With a quote, use
                `quote.terms(model)`. None creates a flat hold, where the payee states amounts.
            quote: The quote that `terms` refers to. The ledger needs it on first use.
            tag: Your own ID for what the hold belongs to, such as a job. Requires `terms`.
            mandate: Lets the payee sign instead of the payer. Requires `terms`.
                The hold must expire within an hour, and no later than the mandate.
            destination: The account on another ledger that the payee must pay. Requires a flat hold
                without `sizing`. The hold is never extended or auto-closed.
            note_id: A callback that receives the hold's ID before anything is sent, for journaling.
                A second call means that the previous hold was not created. It must return quickly
                and must not use the client: it runs on the event loop, also with a blocking client.
                If it raises, nothing is sent.
            signer: The payer's signer, or the payee's under a mandate.
            valid_for_s: The envelope's lifetime in seconds. Defaults to the client's setting.
            deadline_s: Timeout in seconds.

        Raises:
            AccountNotFound: An account does not exist, or `payer_account` is not the signer's.
            AccountRefused: An account is frozen, closed, in another unit, or an issuance account.
            InsufficientFunds: The balance is too low, even for the smallest amount `sizing` tries.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            HoldRefused: The expiry is too soon or too late (EXPIRY_INVALID).
            ClaimOpen: The account has an unpaid claim from this payee. See `client.claims`.
            PayeeOverloaded: The payee's quotas would not cover the capture. Retry later.
            CapExceeded: The payer has too many open holds.
            ReferenceUsed: The idempotency key was already used. See its `same_request`.
            CardNotFound: The card in `terms` does not exist or is not published.
            CardRefused: The card is not the payee's, or is not in effect.
            NotPriced: The card has no price for the model.
            QuoteNotFound: The quote is for another principal, or was not attached.
            QuoteRefused: The quote has expired, has an invalid signature, or its cap is too low.
            MandateNotFound: The mandate does not exist or is not the signer's.
            MandateRefused: The mandate has ended, or open holds and charges would exceed its cap.
        """
        resolved = resolve_reference(reference, idempotency_key, replay)
        mandate = self._ids.plain(MandateId, mandate)
        if mandate != NO_ID:
            terms = terms or mandated(terms, mandate)  # which explains that they are required
            payee = payee or signer or self._connection.signers.default
        elif terms is not None:
            mandate = terms.mandate
        if tag:
            terms = _tagged(terms, tag)
        if destination is not None and sizing is not None:
            raise InvalidArgument(
                "sizing cannot be used with a destination, because a cross-ledger hold cannot grow."
            )
        record = ReserveRecord(
            self._ids.account(payer_account),
            self._ids.account(payee_account),
            require_amount(maximum),
            expires_at_ns or _UNKNOWN_TIME,
            resolved.number,
            resolved.is_key,
            terms,
            None if quote is None else quote.signed,
            destination,
            mandate,
        )
        record.check()
        request = HoldRequest(
            self,
            self._connection,
            self._default_payee,
            self._read_confirmed,
            record,
            record.maximum,
            expires_in_s if expires_at_ns is None else None,
            resolved,
            sizing or WORST_CASE,
            signer,
            payee,
            note_id,
            valid_for_s,
            deadline_s,
        )
        return Reservation(request.open, self._connection.background_tasks)

    def accept(
        self,
        hold: HoldId | str,
        *,
        payer_account: AccountId | str,
        payee_account: AccountId | str,
        terms: CardTerms | None,
        min_amount: int,
        duration_s: float,
        quote: Quote | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> "Reservation":
        """Checks a hold that a caller has placed, and takes it for one call, as the payee.

        Use the result like that of `reserve`. Only `hold` may come from the caller. Observe usage
        before you send it: that raises `HoldExhausted` if the money runs out, and in the hold's
        last five seconds. The payer's renewals prolong a call. If an outage hides whether the payer
        has renewed, a report waits for the ledger instead.

        The ledger lets only one call take a hold, in whichever process, which costs one record.

        Args:
            hold: The hold's ID, as sent by the caller.
            payer_account: The account of the caller whom you have authenticated.
            payee_account: Your account.
            terms: The terms that you have offered, or None for a flat hold. They must be equal,
                but terms that state no overrun policy also accept REJECT.
            min_amount: The call's highest possible cost, in minor units.
            duration_s: How long the call must be able to run without a renewal. The hold must last
                five seconds longer.
            quote: The quote that `terms` refers to.
            signer: The payee's signer.
            deadline_s: Timeout in seconds for reading and taking the hold.

        Raises:
            HoldNotAccepted: The hold fails a check, has been used, or is under a mandate.
            PayeeOverloaded: The payee's quotas would not cover the capture. Do not serve yet.
            AccessDenied, ConnectionFailed, ProtocolError: The read failed.
            OutcomeUnknown: The hold may have been taken. Do not serve: the caller needs another.
        """
        request = AcceptRequest(
            self,
            self._connection,
            self._presented,
            hold,
            self._ids.account(payer_account),
            self._ids.account(payee_account),
            terms,
            None if quote is None else quote.signed,
            require_amount(min_amount),
            duration_s,
            self._connection.signers.get(signer),
            deadline_s,
        )
        return Reservation(request.open, self._connection.background_tasks)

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
        """Returns the payee's handle to a hold that the payer placed in another process.

        This trusts the payer: it checks neither the hold's accounts, terms, amount and expiry, nor
        whether another call uses it. For a customer's hold, use `accept`.

        Use the result like that of `reserve`. When `observe` needs more funds, it calls
        `ask_payer`, and then rereads the hold from the ledger instead of trusting the payer. Only
        the payer can extend `hold.expires_at_ns`.

        Args:
            hold: The hold's ID, as sent by the payer.
            ceiling: The request's maximum possible cost.
            sizing: Decides when to request more funds, and how much. Its `first` is not used.
            ask_payer: A callback that asks the payer to increase a hold by an amount, and waits.
            signer: The payee's signer.
            deadline_s: Timeout in seconds for reading the hold.

        Raises:
            LookupFailed: The hold does not exist, or the payee cannot read it.
            InvalidArgument: The hold is closed.
            PayeeOverloaded: The payee's quotas would not cover the capture. Do not serve yet.
            AccessDenied, ConnectionFailed, ProtocolError: The read failed.
        """
        hold = self._ids.plain(HoldId, hold)
        payee = self._connection.signers.default if signer is None else signer
        tasks = self._connection.background_tasks

        async def read() -> Hold:
            row, terms = await self._card_reader.hold_with_terms(hold, payee, deadline_s)
            if not row.is_open:
                raise InvalidArgument(f"Hold {hold.hex()} is already closed.")
            admission = hold_state(self._connection).admission
            if not row.captured and not admission.has_admitted(hold):  # or its work has begun
                quota = await admission.admit_presigned(payee, TimeLeft(deadline_s))
                admission.on_placed(quota, hold, row.expires_at_ns)
            agreed = card_terms(row, terms)
            if agreed is not None and agreed.overrun is Overrun.CAP:
                agreed = replace(agreed, refuses_excess=True)
            served = ServedHold(self, row, agreed, payee, ask_payer=ask_payer)
            served.sized_by(sizing, max(ceiling, row.maximum))
            return served

        async def open_hold() -> Hold:
            try:
                return await read()
            except asyncio.CancelledError:
                tasks.start(self.release(hold, signer=payee), "Releasing a hold")
                raise

        return Reservation(open_hold, tasks)

    async def check_capacity(
        self, *, signer: Signer | None = None, deadline_s: float | None = None
    ) -> None:
        """Checks that the payee's quotas cover the capture of one more hold.

        `reserve` and `accept` do this themselves. Call it before you submit a hold that its payer
        has signed, such as an x402 payment.

        Args:
            signer: The payee's signer.
            deadline_s: Timeout in seconds.

        Raises:
            PayeeOverloaded: The quotas would not cover the capture. Retry later.
            ConnectionFailed: The quotas could not be read.
        """
        payee = self._connection.signers.get(signer)
        await hold_state(self._connection).admission.admit_presigned(payee, TimeLeft(deadline_s))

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
        """Increases a hold's amount, extends its expiry, or both, as the payer.

        Args:
            hold: The hold's ID.
            additional: The amount to add, in minor units. May be 0.
            expires_in_s: The new expiry, in seconds from now.
            expires_at_ns: The new expiry in Unix ns; overrides `expires_in_s`. Default: unchanged.
            under_mandate: Whether the signer is a payee that created the hold under a mandate.
            signer: The payer's signer, or the payee's under a mandate.
            deadline_s: Timeout in seconds.

        Raises:
            InvalidArgument: Neither an amount nor an expiry was given.
            HoldNotFound: The hold is not the signer's, or was closed some time ago.
            HoldExpired: The hold has expired.
            HoldRefused: The hold is closed, or the signer is the payee. Or the new expiry is before
                the old one, too soon, or too long after the hold began (EXPIRY_INVALID).
            AccountRefused: One of the accounts is frozen or closed.
            InsufficientFunds: The balance is too low, even including held funds.
            FundsHeld: The balance is sufficient, but part of it is on hold.
        """
        hold = self._ids.plain(HoldId, hold)
        if expires_at_ns is None:
            expires_at_ns = (
                _SAME_EXPIRY if expires_in_s is None else self._connection.time_in(expires_in_s)
            )
        record = build(Extend, hold, require_amount(additional), expires_at_ns, under_mandate)
        receipt = await self._connection.send(record, signer, deadline_s)
        admission = hold_state(self._connection).admission
        admission.on_extended(hold, expires_at_ns)
        if under_mandate:
            admission.on_payee_record(hold)
        return receipt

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
        cap: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Captures a cumulative amount from a hold, as the payee.

        The capture completes even if the calling task is cancelled.

        Args:
            hold: The hold's ID.
            amount: The total so far, including earlier captures. The ledger charges the difference.
            final: Whether to close the hold and release the rest. Required if `amount` is 0.
            source: The party that counted the usage.
            occurred_at_ns: When the usage occurred, in Unix nanoseconds, or 0 if unknown.
            usage: For a hold with `terms`, the cumulative usage, which must cost exactly `amount`.
            destination: The hold's destination, to report it paid. Needs `final` and `delivered`.
            delivered: The sequence number of the transfer on the other ledger.
            cap: Whether to charge only the maximum of a priced hold that `amount` exceeds, if its
                terms allow that. Without it, a capture with `usage` reads the hold first.
            signer: The payee's signer.
            deadline_s: Timeout in seconds.

        Raises:
            HoldNotFound: The hold is not the signer's, or was closed some time ago.
            HoldExpired: The hold has expired, and so has the grace period of a priced hold.
            HoldRefused: The hold is closed, the amount decreased or exceeds the maximum, the signer
                is the payer, or the destination does not match.
            AccountRefused: The payee's account is frozen or closed.
            PriceRefused: The usage does not cost `amount`, or its tier or region is not allowed.
            NotPriced: The card has no price for a meter that was used.
        """
        hold = self._ids.plain(HoldId, hold)
        require_source(source)
        billed, usage = require_amount(amount), require_served_usage(usage)
        record = build(
            Capture, hold, billed, source, final, occurred_at_ns, usage, destination, delivered
        )
        if usage is None or cap:
            return await self._settle(record, signer, deadline_s)
        work = self._capture_if_covered(record, signer, TimeLeft(deadline_s))
        return await self._connection.background_tasks.run_shielded(work, charging(hold))

    async def _capture_if_covered(
        self, record: Capture, signer: Signer | None, time: TimeLeft
    ) -> Receipt:
        reader = self._card_reader
        ((row, terms),) = await reader.holds_with_terms([record.hold], signer, time.left_s)
        refuse_excess(record.amount, row, terms)
        return await self._settle(record, signer, time.left_s)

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
        cap: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Priced:
        """Prices cumulative usage with the hold's terms and captures the cost.

        The capture completes even if the calling task is cancelled. If you have a `Hold` object,
        `hold.observe_usage` avoids reading the hold from the ledger.

        Args:
            hold: The hold's ID.
            usage: The cumulative usage, such as `input=1500,output=200`.
            tier: The service tier.
            region: The serving region. Leave it empty if the card has no regional prices.
            final: Whether to close the hold and release the rest.
            source: The party that counted the usage.
            occurred_at_ns: When the usage occurred, in Unix nanoseconds, or 0 if unknown.
            quote: The hold's quote, if it is priced by one.
            cap: Whether to charge only the hold's maximum if the usage costs more. Otherwise that
                raises `HoldRefused`, as it always does with the overrun policy REJECT.
            signer: The payee's signer.
            deadline_s: Timeout in seconds for each request.

        Raises:
            LookupFailed: The key cannot read the hold, it is flat, or its quote was not passed.
            Unpriced: The card has no price for part of the usage. Nothing was sent.
            TallystickError: See `capture`.
        """
        hold = self._ids.plain(HoldId, hold)
        counted = parse_usage(usage) if isinstance(usage, str) else usage
        said = source, occurred_at_ns
        work = self._capture_usage(
            hold, counted, (tier, region), said, quote, signer, deadline_s, final=final, cap=cap
        )
        return await self._connection.background_tasks.run_shielded(work, charging(hold))

    async def _capture_usage(
        self,
        hold: HoldId,
        counted: Usage,
        place: tuple[str, str],
        said: tuple[CaptureSource, TimestampNs],
        quote: Quote | None,
        signer: Signer | None,
        deadline_s: float | None,
        *,
        final: bool,
        cap: bool,
    ) -> Priced:
        ((row, terms),) = await self._card_reader.holds_with_terms([hold], signer, deadline_s)
        if row is None or terms is None:
            raise LookupFailed(
                f"Hold {hold.hex()} not found, not priced, or not visible to this key."
            )
        signed = None
        if row.mode is not ReserveMode.CARD:
            if quote is None or CardId(quote.id) != terms.card:
                raise LookupFailed(
                    f"Hold {hold.hex()} is priced by a quote; pass that quote as quote=..."
                )
            signed = quote.signed
        card = await self._card_reader.card_for_model(
            terms.card, terms.model, signer, deadline_s, quote=signed
        )
        served = card.served(terms.model, counted, *place)
        amount = card.price(terms.model, served, row.created_at_ns)
        if not cap:
            refuse_excess(amount, row, terms)
        source, occurred_at_ns = said
        record = build(Capture, hold, amount, source, final, occurred_at_ns, served)
        receipt = await self._settle(record, signer, deadline_s, row.expires_at_ns)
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
        """Closes a hold and returns the uncaptured funds to the payer, as the payee.

        `reason` is a `ReturnReason` or any number up to 65,535.

        Raises:
            HoldNotFound: The hold is not the signer's, or was closed some time ago.
            HoldExpired: The hold has expired, and allows no late capture. One that does is closed,
                which frees its payer's limits.
            HoldRefused: The hold is closed, or the signer is the payer.
        """
        hold = self._ids.plain(HoldId, hold)
        return await self._settle(build(Release, hold, reason), signer, deadline_s)

    def _settle(
        self,
        record: Capture | Release,
        signer: Signer | None,
        deadline_s: float | None,
        expires_at_ns: int | None = None,
    ) -> Awaitable[Receipt]:
        time = TimeLeft(deadline_s)
        settlement = Settlement(self._connection, record, signer, time, expires_at_ns)
        settlement.send()
        return settlement.result

    async def get(
        self,
        holds: Sequence[HoldId | str],
        *,
        stale: bool = False,
        at_least_sequence: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[HoldRow | None]:
        """Retrieves holds in order, with None for any that the key cannot read.

        Available to the payer and the payee. Closed holds are pruned after an hour. See
        `accounts.get_many` for arguments and errors.
        """
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        ids = [self._ids.plain(HoldId, hold) for hold in holds]
        asking = self._connection.read_context(signer, deadline_s)
        return await self._connection.reader.holds(ids, options, *asking)

    async def list_open(
        self,
        account: AccountId | str,
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[HoldRow]:
        """Lists the open holds in which an account is payer or payee, oldest first.

        Requires a key of the account's owner. An expired hold stays listed until log time passes
        its expiry. Every hold that is open throughout the call is listed.

        Args:
            account: The payer's or the payee's account.
            signer: Signs the requests. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds for each request.

        Raises:
            LookupFailed: The account does not exist, or the key cannot read it.
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        account = self._ids.account(account)
        row = await Accounts(self._connection).get(account, signer=signer, deadline_s=deadline_s)
        if row is None:
            raise LookupFailed(f"Account {account.hex()} not found, or not visible to this key.")
        request = ledger_pb2.GetRowsRequest(
            table=Table.HOLD, of=Table.ACCOUNT, id=account, limit=limits.MAX_PAGE_RECORDS
        )
        asking = self._connection.read_context(signer, deadline_s)
        pages = read_pages(self._connection, HoldRow, request, asking)
        holds = [hold async for page in pages for hold in page]
        return sorted(holds, key=lambda hold: (hold.created_at_ns, hold.hold))

    async def get_terms(
        self,
        holds: Sequence[HoldId | str],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[TermsRow | None]:
        """Retrieves the pricing terms of holds, for the payer or the payee.

        Returns:
            The terms in order, with None for a flat hold or one that the key cannot read.
        """
        ids = [self._ids.plain(HoldId, hold) for hold in holds]
        return [
            terms for _, terms in await self._card_reader.holds_with_terms(ids, signer, deadline_s)
        ]


def _tagged(terms: CardTerms | None, tag: Reference) -> CardTerms:
    if terms is None:
        raise InvalidArgument(
            "Only a hold that a rate card or a quote prices can have a tag.",
            advice="Name its prices, or identify it by a reference.",
        )
    return replace(terms, end_user=tag_id(tag, terms.end_user))
