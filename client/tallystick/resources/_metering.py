"""One call of `payments.meter`: finds the prices of a usage, and pays for it once.

Invariants:

1. If the SDK looks up a price, it first looks up the idempotency key. Prices and mandates change,
   so a repeat would otherwise look like another request, or be too old to be priced.
2. A record is DATED only if the SDK has priced it at its time of use. A caller that states the
   amount has computed it at the present prices.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

from tallystick.base.connection import Connection
from tallystick.base.rate_card_reader import quote_as_card
from tallystick.base.repeated_requests import first_result
from tallystick.building.draft import build
from tallystick.building.references import ResolvedReference
from tallystick.errors import AccessDenied, InvalidArgument, RecordRefused, ReferenceUsed
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger.quotes import Quote
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.usage import Usage
from tallystick.reading.price_comparison import ListedCard
from tallystick.resources._seller_prices import ReadArguments, Seller, mandated_cards, read_card
from tallystick.resources._stated_usage import StatedUsage, read_texts, wait_for_clock_s
from tallystick.resources.names import Names
from tallystick.results import Receipt
from tallystick.texts.hexadecimal import bytes_of
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    CardId,
    MandateId,
    NameId,
    TimestampNs,
)
from tallystick_ledger.records import CaptureSource, Meter, ServedUsage


@dataclass(frozen=True, slots=True)
class Metering:
    """The arguments of `payments.meter`. `prices` and `amount` are None if they were omitted."""

    connection: Connection
    payer: AccountId
    payee: AccountId
    amount: int | None
    prices: CardId | Quote | None
    model: NameId | str
    usage: Usage | ServedUsage
    tier: str
    region: str
    reference: ResolvedReference
    signer: Signer | None
    time: TimeLeft
    mandate: MandateId
    occurred_at_ns: TimestampNs
    source: CaptureSource = CaptureSource.PROVIDER_REPORTED
    end_user: bytes = NO_ID

    async def pay(self) -> Receipt:
        record = self.as_given()
        if record is None and (earlier := await self.earlier_charge()):
            record, receipt = earlier
            if self.reference.replay:
                return receipt
        try:  # the ledger refuses an earlier record as a repeat
            return await self.send(record or await self.priced())
        except ReferenceUsed as error:
            return first_result(error, self.reference).receipt

    async def send(self, record: Meter) -> Receipt:
        """Sends a record, and once more if its time of use was only a little ahead."""
        try:
            return await self.connection.send(record, self.signer, self.time.left_s)
        except RecordRefused as error:
            wait_s = wait_for_clock_s(error, record.occurred_at_ns, self.time.left_s)
            if wait_s is None:
                raise
        await asyncio.sleep(wait_s)
        return await self.connection.send(record, self.signer, self.time.left_s)

    @property
    def _is_dated(self) -> bool:
        return self.amount is None and self.occurred_at_ns != 0

    @property
    def _priced_at_ns(self) -> TimestampNs:
        return self.occurred_at_ns if self._is_dated else self.connection.time_in(0)

    def _record(self, card: CardId, model: NameId, usage: ServedUsage, amount: int) -> Meter:
        quote = self.prices.signed if isinstance(self.prices, Quote) else None
        return build(
            Meter,
            self.payer,
            self.payee,
            amount,
            card,
            model,
            usage,
            self.source,
            self.reference.number,
            self.reference.is_key,
            self.occurred_at_ns,
            self.end_user,
            self.mandate,
            by_quote=quote is not None,
            quote=quote,
            is_dated=self._is_dated,
        )

    def as_given(self) -> Meter | None:
        """Returns the record if it needs no lookup: it has prices, an amount, and only IDs."""
        # A name gives no bytes, or the wrong number of them.
        model = NameId(bytes_of(self.model) if isinstance(self.model, str) else self.model)
        if self.prices is None or self.amount is None:
            return None
        if isinstance(self.usage, Usage) or len(model) != len(NO_ID):
            return None
        return self._record(_id_of(self.prices), model, self.usage, self.amount)

    async def priced(self) -> Meter:
        """Returns the record at the prices that the ledger has, or with the given amount."""
        card, usage, amount = await self._card(), self.usage, self.amount
        model = card.model(self._model_text)
        if isinstance(usage, Usage):
            usage = card.served(model, usage, self.tier or STANDARD, self.region)
        if amount is None:
            amount = card.price(model, usage, self._priced_at_ns)
        if not amount:
            raise InvalidArgument("A charge of zero cannot be recorded.")
        return self._record(card.row.card, model, usage, amount)

    @property
    def _model_text(self) -> str:
        return self.model if isinstance(self.model, str) else self.model.hex()

    async def earlier_charge(self) -> tuple[Meter, Receipt] | None:
        """Returns the charge for the same usage that has used the idempotency key, if any.

        The result is also None if the lookup is denied. The ledger still refuses a used key.
        """
        if not self.reference.is_key:
            return None
        signer = self.connection.signers.get(self.signer)
        finder = self.connection.key_finder(signer.principal, signer, self.time.left_s)
        with suppress(AccessDenied):
            (found,) = await finder.find(Meter.GROUP, [self.reference.number])
            record = found.record
            if isinstance(record, Meter) and found.receipt and await self._matches(record):
                return record, found.receipt
        return None

    async def _matches(self, record: Meter) -> bool:
        """Returns whether a record agrees with all that the caller gave."""
        dated_at_ns = self.occurred_at_ns if self._is_dated else 0
        usage = self._model_text, self.usage, self.tier, self.region
        stated = StatedUsage(self.payer, self.payee, *usage, dated_at_ns)
        return (
            self.amount in (None, record.amount)
            and (self.prices is None or _id_of(self.prices) == record.card)
            and stated.matches(record, await read_texts(self.connection, [record], self._reading))
        )

    @property
    def _reading(self) -> ReadArguments:
        return {"signer": self.signer, "deadline_s": self.time.left_s}

    async def _card(self) -> ListedCard:
        """Returns the prices to charge by.

        They come from the given quote or card, else from the card that the mandate is limited to,
        else from the seller's only card in effect for the model.
        """
        connection, prices = self.connection, self.prices
        if isinstance(prices, Quote):
            names, card_id = Names(connection), _id_of(prices)
            return await quote_as_card(names, card_id, prices.signed, self.signer, self.time.left_s)
        if prices is None and self.mandate != NO_ID:
            cards = await mandated_cards(connection, [self.mandate], self._reading)
            prices = cards.get(self.mandate)
        if prices is not None:
            return await read_card(connection, prices, self._reading)
        model, at_ns = self._model_text, self._priced_at_ns
        seller = await Seller.of(connection, self.payer, self.payee, self._reading)
        selling = await seller.cards(model, at_ns, self._reading)
        try:
            return seller.card_at(selling, model, at_ns)
        except InvalidArgument as error:
            if not selling:
                error.advice = await seller.unsold_model_advice(model, self._reading)
            raise


def _id_of(prices: CardId | Quote) -> CardId:
    return CardId(prices.id) if isinstance(prices, Quote) else prices
