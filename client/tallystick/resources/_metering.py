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
from typing import TypedDict

from tallystick import limits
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
from tallystick.resources.accounts import Accounts
from tallystick.resources.cards import Cards
from tallystick.resources.names import Names
from tallystick.resources.rows import Rows
from tallystick.results import Receipt
from tallystick.texts.escaping import for_shell
from tallystick.texts.hexadecimal import bytes_of
from tallystick.texts.timestamps import format_instant
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.codes import Code
from tallystick_ledger.config.toml_json_parsing import did_you_mean
from tallystick_ledger.ids import (
    NO_ID,
    NS_PER_S,
    AccountId,
    CardId,
    MandateId,
    NameId,
    PrincipalId,
    TimestampNs,
    UnitId,
)
from tallystick_ledger.records import CaptureSource, Meter, ServedUsage
from tallystick_ledger.state_rows import MandateRow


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
            early_s = (record.occurred_at_ns - error.receipt.timestamp_ns) / NS_PER_S
            left_s = self.time.left_s
            can_wait = early_s <= limits.MAX_EARLY_USAGE_S and (left_s is None or early_s < left_s)
            if error.refusal is not Code.USAGE_TOO_EARLY or not can_wait:
                raise
        await asyncio.sleep(early_s + limits.EARLY_USAGE_MARGIN_S)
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
        """Returns whether a record agrees with all that the caller gave, by name or by ID.

        A record has only IDs, so their names are read from the ledger. NO_ID has no name, and
        stands for the standard tier or for no region. An omitted amount or card matches any.
        """
        served = record.usage
        ids = {record.model, served.tier, served.region, *dict(served.lines)} - {NO_ID}
        names = await Names(self.connection).get(sorted(ids), **self._reading)
        texts = {each: name.text for each, name in names.items()}
        is_same_usage = self.usage == served
        if isinstance(self.usage, Usage):
            is_same_usage = (
                {x.label: count for x, count in self.usage}
                == {texts.get(x): count for x, count in served.lines}
                and (self.tier or STANDARD) == texts.get(served.tier, STANDARD)
                and self.region == texts.get(served.region, "")
            )
        are_dated = self._is_dated and record.is_dated
        return (
            is_same_usage
            and (self.payer, self.payee) == (record.payer_account, record.payee_account)
            and self._model_text in (texts.get(record.model), record.model.hex())
            and self.amount in (None, record.amount)
            and (self.prices is None or _id_of(self.prices) == record.card)
            and (not are_dated or self.occurred_at_ns == record.occurred_at_ns)
        )

    @property
    def _reading(self) -> "_Reading":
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
            (row,) = await Rows(connection).get(MandateRow, [self.mandate], **self._reading)
            prices = row.card if row and row.card != NO_ID else None
        if prices is None:
            return await self._card_in_effect()
        card = await Cards(connection).read(prices, **self._reading)
        if card is None:
            raise InvalidArgument(
                f"Rate card {prices.hex()} not found.", advice="See `tallystick card list`."
            )
        return card

    async def _card_in_effect(self) -> ListedCard:
        """Returns the seller's only rate card for the model at the time of prices.

        Raises:
            InvalidArgument: There is no such card in the accounts' unit, or there are several.
        """
        seller, unit = await self._seller_and_unit()
        at_ns = self._priced_at_ns
        listing = await Cards(self.connection).compare(
            models=[self._model_text], providers=[seller], at_ns=at_ns, **self._reading
        )
        cards = [
            each.card
            for each in listing.offers
            if unit in (None, each.card.row.unit) and each.card.row.is_effective(at_ns)
        ]
        if len(cards) == 1:
            return cards[0]
        when = f" at {format_instant(at_ns)} UTC" if self._is_dated else ""
        advice = "Choose one from `tallystick card list` with --card."
        raise InvalidArgument(
            f"{self.connection.ids.known.principal_name(seller)} has {len(cards) or 'no'} rate "
            f"cards in effect{when} for {self._model_text!r} in this account's unit.",
            advice=advice if cards else await self._missing_card_advice(seller, unit),
        )

    async def _missing_card_advice(self, seller: PrincipalId, unit: UnitId | None) -> str:
        """Explains why the seller has no card in effect for the model in `unit` (None for any).

        The card may take effect later or be in another unit, or the model may be misspelled.
        """
        model, cards = self._model_text, Cards(self.connection)
        offers = (await cards.compare(providers=[seller], **self._reading)).offers
        in_unit = [each for each in offers if unit in (None, each.card.row.unit)]
        if starts := [x.card.row.effective_from_ns for x in in_unit if x.model_text == model]:
            start = f"{format_instant(min(starts))} UTC"
            if self._is_dated:
                return f"Its present card applies from {start}, and cannot price earlier usage."
            return f"Its card takes effect at {start}. Try again then."
        owner = for_shell(self.connection.ids.known.principal_name(seller))
        listing = f"See `tallystick card list --owner {owner}`."
        if any(each.model_text == model for each in offers):
            return f"It sells this model only in another unit. {listing}"
        near = did_you_mean(model, [each.model_text for each in in_unit]) or "."
        return f"It sells no model of this name{near} {listing}"

    async def _seller_and_unit(self) -> tuple[PrincipalId, UnitId | None]:
        """Returns the owner of the payee's account, and the accounts' unit if it can be read.

        A payer cannot read another's account, so the owner is then taken from the account's name,
        `OWNER.UNIT`. A wrong guess is safe: the ledger refuses a card of anybody but the owner.
        """
        accounts = Accounts(self.connection)
        payer, payee = await accounts.get_many([self.payer, self.payee], **self._reading)
        if payee is not None:
            return payee.owner, payee.unit
        book = self.connection.ids.known
        name = book.account_name(self.payee)
        if seller := book.principals.get(name.rpartition(".")[0]):
            return seller, None if payer is None else payer.unit
        raise InvalidArgument(
            f"Cannot find the prices of {name}: its owner is unknown.",
            advice="Pass either --card or --quote.",
        )


class _Reading(TypedDict):
    signer: Signer | None
    deadline_s: float | None


def _id_of(prices: CardId | Quote) -> CardId:
    return CardId(prices.id) if isinstance(prices, Quote) else prices
