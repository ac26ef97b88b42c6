"""Turns the options of `meter` into the IDs and the price that a METER record needs."""

from contextlib import suppress
from dataclasses import dataclass

from tallystick.base.blocking_calls import blocking
from tallystick.base.rate_card_reader import quote_as_card
from tallystick.errors import AccessDenied, InvalidArgument
from tallystick.off_ledger.quotes import Quote
from tallystick.prices import STANDARD, Usage, parse_usage
from tallystick.prices.meters import BY_LABEL
from tallystick.reading.price_comparison import ListedCard
from tallystick.results import Receipt
from tallystick.texts.escaping import for_shell
from tallystick.texts.hexadecimal import bytes_of
from tallystick_cli.support.formatting import moment
from tallystick_cli.support.price_options import read_served
from tallystick_cli.support.session import Session
from tallystick_ledger.config.toml_json_parsing import did_you_mean
from tallystick_ledger.ids import NO_ID, AccountId, CardId, MandateId, NameId, PrincipalId, UnitId
from tallystick_ledger.records import Kind, Meter, ServedUsage
from tallystick_ledger.state_rows import MandateRow


@dataclass(frozen=True, slots=True)
class Charge:
    """What to send. `card` is the ID of the rate card or quote."""

    card: CardId
    model: NameId
    usage: ServedUsage
    amount: int
    notes: tuple[str, ...] = ()


def read_usage(usage: str, used: list[str], tier: str, region: str) -> Usage | ServedUsage:
    """Parses `--usage` or `--used`. The result is a `ServedUsage` if it was given by IDs.

    If `--used` starts with a meter's name, such as `input`, it is read like `--usage`.
    """
    if bool(usage) == bool(used):
        raise InvalidArgument(
            "Pass exactly one of --usage and --used.",
            advice="For example: --usage input=1200,output=80.",
        )
    if usage or used[0].partition("=")[0] in BY_LABEL:
        return parse_usage(usage or ",".join(used))
    return read_served(used, tier, region)


@dataclass(frozen=True, slots=True)
class MeteredUsage:
    """The usage as the user has given it. `prices` and `amount` are None if they were omitted."""

    opened: Session
    payer: AccountId
    payee: AccountId
    mandate: MandateId
    prices: CardId | Quote | None
    amount: int | None
    model: str
    usage: Usage | ServedUsage
    tier: str
    region: str

    def as_given(self) -> Charge | None:
        """Returns the charge if it needs no lookup in the ledger, or else None.

        That requires a card or quote, an amount, and IDs instead of names for the model and usage.
        """
        model = NameId(bytes_of(self.model))  # empty, or of the wrong length, if it is a name
        if self.prices is None or self.amount is None:
            return None
        if isinstance(self.usage, Usage) or len(model) != len(NO_ID):
            return None
        return Charge(_id_of(self.prices), model, self.usage, self.amount)

    def priced(self) -> Charge:
        """Returns the charge at the present prices, or with the given amount."""
        card, usage, amount = self._card(), self.usage, self.amount
        model = card.model(self.model)
        if isinstance(usage, Usage):
            usage = card.served(model, usage, self.tier or STANDARD, self.region)
        if amount is None:
            amount = card.price(model, usage, self.opened.client.now_ns())
        if not amount:
            raise InvalidArgument("A charge of zero cannot be recorded.")
        return Charge(card.row.card, model, usage, amount, _length_notes(card, model, usage))

    def recorded_as(self, idempotency_key: str) -> tuple[Charge, Receipt] | None:
        """Returns the earlier charge for the same usage with this key, if there is one.

        Prices and the mandate may have changed since that charge. Without this lookup, a repeat
        would be reported as a different request, with the advice to use a new key, which would
        charge twice. The result is also None if the lookup is denied.
        """
        with suppress(AccessDenied):  # the ledger still refuses a used key
            found = self.opened.client.payments.find(idempotency_key, Kind.METER)
            record = found.record
            if isinstance(record, Meter) and found.receipt is not None and self._matches(record):
                return Charge(record.card, record.model, record.usage, record.amount), found.receipt
        return None

    def _matches(self, record: Meter) -> bool:
        """Returns whether a record agrees with all that the user gave, by name or by ID.

        A record has only IDs, so their names are read from the ledger. NO_ID has no name, and
        stands for the standard tier or for no region. An omitted amount or card matches any.
        """
        served = record.usage
        ids = {record.model, served.tier, served.region, *dict(served.lines)} - {NO_ID}
        texts = {x: name.text for x, name in self.opened.client.names.get(sorted(ids)).items()}
        is_same_usage = self.usage == served
        if isinstance(self.usage, Usage):
            is_same_usage = (
                {x.label: count for x, count in self.usage}
                == {texts.get(x): count for x, count in served.lines}
                and (self.tier or STANDARD) == texts.get(served.tier, STANDARD)
                and self.region == texts.get(served.region, "")
            )
        return (
            is_same_usage
            and (self.payer, self.payee) == (record.payer_account, record.payee_account)
            and self.model in (texts.get(record.model), record.model.hex())
            and self.amount in (None, record.amount)
            and (self.prices is None or _id_of(self.prices) == record.card)
        )

    def _card(self) -> ListedCard:
        """Returns the prices to charge by.

        They come from the given quote or card, else from the card that the mandate is limited to,
        else from the seller's only card in effect for the model.
        """
        client, prices = self.opened.client, self.prices
        if isinstance(prices, Quote):
            return blocking(quote_as_card)(client.names, _id_of(prices), prices.signed)
        # An ID of all zeros means that there is no mandate, or that the mandate allows any card.
        if prices is None and any(self.mandate):
            (row,) = client.rows.get(MandateRow, [self.mandate])
            prices = row.card if row and any(row.card) else None
        if prices is None:
            return self._current_card()
        card = client.cards.read(prices)
        if card is None:
            raise InvalidArgument(
                f"Rate card {prices.hex()} not found.", advice="See `tallystick card list`."
            )
        return card

    def _current_card(self) -> ListedCard:
        """Returns the seller's only rate card that is in effect for the model in the right unit.

        If the accounts' unit is unknown, cards in any unit count.

        Raises:
            InvalidArgument: There is no such card, or there are several.
        """
        client, seller = self.opened.client, self._seller()
        # The signer can read only its own account. That is the payee's if there is a mandate, whose
        # ID is otherwise all zeros.
        unit = self.opened.unit_of(self.payee if any(self.mandate) else self.payer)
        offers = client.cards.compare(models=[self.model], providers=[seller]).offers
        cards = [
            each.card
            for each in offers
            if unit in (None, each.card.row.unit) and each.card.row.is_effective(client.now_ns())
        ]
        if len(cards) != 1:
            advice = "Choose one from `tallystick card list` with --card."
            raise InvalidArgument(
                f"{self.opened.book.principal_name(seller)} has {len(cards) or 'no'} rate cards "
                f"in effect for {self.model!r} in this account's unit.",
                advice=advice if cards else self._missing_card_advice(seller, unit),
            )
        return cards[0]

    def _missing_card_advice(self, seller: PrincipalId, unit: UnitId | None) -> str:
        """Explains why the seller has no card in effect for the model in `unit` (None for any).

        The card may take effect later or be in another unit, or the model may be misspelled.
        """
        offers = self.opened.client.cards.compare(providers=[seller]).offers
        in_unit = [each for each in offers if unit in (None, each.card.row.unit)]
        if starts := [x.card.row.effective_from_ns for x in in_unit if x.model_text == self.model]:
            return f"Its card takes effect at {moment(min(starts))}. Try again then."
        owner = for_shell(self.opened.book.principal_name(seller))
        listing = f"See `tallystick card list --owner {owner}`."
        if any(each.model_text == self.model for each in offers):
            return f"It sells this model only in another unit. {listing}"
        near = did_you_mean(self.model, [each.model_text for each in in_unit]) or "."
        return f"It sells no model of this name{near} {listing}"

    def _seller(self) -> PrincipalId:
        """Returns the owner of the payee's account. Under a mandate, that is the signer.

        A payer cannot read the payee's account, so the owner is taken from the account's name,
        `OWNER.UNIT`. A wrong guess is safe: the ledger refuses a card of anybody but the owner.
        """
        if any(self.mandate):  # the ID is all zeros if there is no mandate
            return self.opened.client.principal
        name = self.opened.book.account_name(self.payee)
        if seller := self.opened.book.principals.get(name.rpartition(".")[0]):
            return seller
        raise InvalidArgument(
            f"Cannot find the prices of {name}: its owner is unknown.",
            advice="Pass either --card or --quote.",
        )


def _id_of(prices: CardId | Quote) -> CardId:
    return CardId(prices.id) if isinstance(prices, Quote) else prices


def _length_notes(card: ListedCard, model: NameId, usage: ServedUsage) -> tuple[str, ...]:
    """Returns a warning if the usage reaches a price band for long requests, or else nothing.

    A request's length is the sum of the card's `length_meters`. A price line applies to requests
    that are longer than its `above`, which is 0 for the ordinary price.
    """
    length = sum(count for meter, count in usage.lines if meter in card.row.length_meters)
    if not any(line.model == model and 0 < line.above < length for line in card.lines):
        return ()
    note = (
        f"Priced as one long request of {length:,} tokens. If this is a sum of shorter requests, "
        "refund it, and record each request separately."
    )
    return (note,)
