"""`client.price_lists`: publishes price books as rate cards.

    await client.price_lists.publish("prices.json", "acme")

A card never changes and ends only when another supersedes it. So a price list that is published
again after a change would leave two cards in force, and buyers would take the cheaper one. Here a
card ends the one that it replaces: an own card in the same unit, sold under the same name, whose
models it all has. The result names own cards that stay in force for one of its models.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from tallystick.base.connection import Connection
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.prices import ANY, Card, PriceCatalog, Seller, open_book
from tallystick.prices.catalog import Found
from tallystick.prices.ledger import (
    LedgerCard,
    at_rate,
    ledger_card,
    names_of,
    names_wanted,
    parts_of,
)
from tallystick.reading.market import SOLD_AS, ListedCard
from tallystick.resources.base import Resource
from tallystick.resources.cards import DEFAULT_NOTICE_S, LINES_PER_ENVELOPE, Cards
from tallystick.resources.names import Names
from tallystick.texts.named_ids import Party
from tallystick.texts.names import each_text
from tallystick_ledger.ids import NO_ID, CardId, NameId, TimestampNs, UnitId
from tallystick_ledger.records import NameKind

NO_CARD: Final = CardId(NO_ID)
_NS_PER_S: Final = 1_000_000_000


@dataclass(frozen=True, slots=True)
class PublishedCard:
    """One of the cards that a price list makes.

    Attributes:
        card: Its id.
        models: What it prices, by the names of the book.
        lines: How many lines it has.
        effective_from_ns: From when it is in force.
        is_new: Whether this call published it; else it was there with just these prices.
        supersedes: The card that ends when it begins; zero for none.
        beside: Other own cards that stay in force for one of its models.
    """

    card: CardId
    models: list[str]
    lines: int
    effective_from_ns: int
    is_new: bool
    supersedes: CardId = NO_CARD
    beside: list[ListedCard] = field(default_factory=list)


class PriceLists(Resource):
    """Publishes price books, for providers."""

    async def publish(
        self,
        book: PriceCatalog | Path | str,
        provider: str,
        *,
        models: Sequence[str] | None = None,
        unit: UnitId | str = "USD",
        rate: str = "",
        sold_as: str = "",
        names_from: Sequence[Party] = (),
        supersedes: CardId | str = NO_CARD,
        effective_in_s: float = DEFAULT_NOTICE_S,
        later: bool = False,
        doubtful: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> list[PublishedCard]:
        """Publishes a provider's prices out of a price book. Signed by OWNER, or PRICE.

        The prices are those of the day on which the card begins. Missing names are registered,
        which needs an OWNER key. Prices that do not fit into one card make several. You can repeat
        the call: a card with exactly these prices is not published again. If prices have changed,
        the old card ends when the new one begins.

        Args:
            book: The price book, or its file; see `tallystick.prices`.
            provider: The provider, as the book names it; with a table of your own, your name.
            models: Only these, by their names in the book; None for all.
            unit: The unit of the cards, which the address book must have.
            rate: If the book has another unit: how much of yours equals one of the book's, such as
                `0.92`.
            sold_as: Your name as a provider; empty for the book's.
            names_from: Whose models, meters, tiers and regions to use before registering own ones.
            supersedes: Your card that ends when this one begins; zero for the one it replaces.
            effective_in_s: Seconds until the prices take effect: at least 60 and the time that the
                envelopes take.
            later: Whether to publish the book's later prices for these models, too.
            doubtful: Whether to publish prices that look like typing errors, too.
            signer: The provider.
            deadline_s: When to give up each request and envelope.

        Returns:
            The cards, those that begin first before the others.

        Raises:
            InvalidArgument: The book has no such model, or a price that looks wrong; the unit needs
                a rate, is too coarse, or is not in the address book.
            PriceError: The book cannot be read, or has no such provider.
            CardRefused: The notice is too short.
        """
        symbol, exponent = self._ids.decimals(unit)
        if not isinstance(book, PriceCatalog):
            book = open_book(Path(book), seller=Seller(provider, symbol))
        begins_ns = self._connection.time_in(effective_in_s)
        card = book.card(provider, begins_ns, book.unit_of(provider))
        chosen, _ = models_of(card, None if models is None else each_text(models))
        doubts = doubts_about(book, card, chosen)
        if doubts and not doubtful:
            raise InvalidArgument(
                f"Some prices look wrong: {'; '.join(doubts[:5])}.",
                advice="If they are right, pass doubtful=True.",
            )
        wanted = [card, *(book.later(card, chosen) if later else ())]
        cards = [_in_unit(each, symbol, exponent, rate) for each in wanted]
        old = self._ids.plain(CardId, supersedes)
        parts = parts_of(cards[0], chosen, LINES_PER_ENVELOPE)
        if old != NO_CARD and len(parts) > 1:
            raise InvalidArgument(
                f"These prices make {len(parts)} cards, but only one card can supersede another.",
                advice="Choose fewer models, or supersede no card.",
            )
        publisher = _Publisher(
            self._connection,
            self._ids.unit(unit),
            exponent,
            sold_as or provider,
            effective_in_s,
            old,
            self._connection.signers.default if signer is None else signer,
            deadline_s,
        )
        return await publisher.publish_all(cards, parts, names_from)


@dataclass(frozen=True, slots=True)
class _Publisher:
    """Who publishes, in what, from when on, and what ends then."""

    connection: Connection
    unit: UnitId
    exponent: int
    sold_as: str
    seconds: float
    supersedes: CardId
    signer: Signer
    deadline_s: float | None

    @property
    def _cards(self) -> Cards:
        return Cards(self.connection)

    async def publish_all(
        self, cards: Sequence[Card], parts: list[list[str]], names_from: Sequence[Party]
    ) -> list[PublishedCard]:
        """Publishes a card and those that follow it, each on the day on which its prices begin."""
        models = [model for part in parts for model in part]
        wanted = {name for card in cards for name in names_wanted(card, models)}
        marks = await self._marks()
        found = await Names(self.connection).ensure(
            [*sorted(wanted), (NameKind.PROVIDER, self.sold_as), *marks],
            of=names_from,
            signer=self.signer,
            deadline_s=self.deadline_s,
        )
        names, mark = names_of(found), tuple(found[each] for each in marks)
        translated = [
            [ledger_card(card, names, exponent=self.exponent, models=part) for part in parts]
            for card in cards
        ]
        made = []
        for card, listed in zip(cards, translated, strict=True):
            then = self
            if card is not cards[0]:
                left_s = (card.effective_from_ns - self.connection.time_in(0)) / _NS_PER_S
                then = replace(self, seconds=max(self.seconds, left_s), supersedes=NO_CARD)
            for each, part in zip(listed, parts, strict=True):
                made.append(await then.publish(each, part, mark))
        return made

    async def publish(
        self, card: LedgerCard, models: list[str], mark: tuple[NameId, ...]
    ) -> PublishedCard:
        """Publishes a card, unless there is one that says just this.

        Args:
            card: Its lines.
            models: What it prices.
            mark: The meter that says under which name it is sold, if that has to be said.

        Raises:
            InvalidArgument: There is one, and it did not supersede what it should.
        """
        meters, count = (*card.length_meters, *mark), len(card.lines)
        begins_ns = self.connection.time_in(self.seconds)
        there = await self._cards.find(
            self.unit,
            card.lines,
            length_meters=meters,
            at_ns=begins_ns,
            signer=self.signer,
            deadline_s=self.deadline_s,
        )
        if there is not None:
            if self.supersedes not in {NO_CARD, there.supersedes}:
                raise InvalidArgument(
                    f"The card {there.card.hex()} has just these prices already, and did not end "
                    f"{self.supersedes.hex()}.",
                    advice=f"End that one: tallystick card end {self.supersedes.hex()}",
                )
            from_ns = there.effective_from_ns
            return PublishedCard(there.card, models, count, from_ns, False, there.supersedes)
        old, beside = await self._replaced({line.model for line in card.lines}, begins_ns)
        created = await self._cards.publish(
            self.unit,
            card.lines,
            length_meters=meters,
            effective_in_s=self.seconds,
            supersedes=old,
            signer=self.signer,
            deadline_s=self.deadline_s,
        )
        (row,) = await self._cards.get([created.id], signer=self.signer, deadline_s=self.deadline_s)
        begins_at_ns = 0 if row is None else row.effective_from_ns
        return PublishedCard(created.id, models, count, begins_at_ns, True, old, beside)

    async def _replaced(
        self, priced: set[NameId], begins_ns: TimestampNs
    ) -> tuple[CardId, list[ListedCard]]:
        """The card that a new one for these models ends, and those that stay beside it."""
        own = await self._in_force(begins_ns)
        same = [card for card in own if priced & set(card.models)]
        if self.supersedes != NO_CARD:
            return self.supersedes, [each for each in same if each.row.card != self.supersedes]
        covered = [
            card
            for card in same
            if priced >= set(card.models)
            and card.providers == (self.sold_as,)
            and not card.row.superseded_from_ns
        ]
        # One that only ended another is of no more use: its place is free for a new one.
        spent = [card for card in own if card.is_end and not card.row.superseded_from_ns]
        ended = next(iter(covered or spent), None)
        rest = [card for card in same if card is not ended]
        return NO_CARD if ended is None else ended.row.card, rest

    async def _in_force(self, at_ns: TimestampNs) -> list[ListedCard]:
        """Own cards in this unit that nothing supersedes until then, the latest first."""
        rows = [
            row
            for row in await self._cards(
                owner=self.signer, signer=self.signer, deadline_s=self.deadline_s
            )
            if row.is_published
            and row.unit == self.unit
            and not 0 < row.superseded_from_ns <= at_ns
        ]
        rows.sort(key=lambda row: row.effective_from_ns, reverse=True)
        listed = [
            await self._cards.read(row.card, signer=self.signer, deadline_s=self.deadline_s)
            for row in rows
        ]
        return [card for card in listed if card is not None]

    async def _marks(self) -> list[tuple[NameKind, str]]:
        """The name that a card needs so that buyers know under which of several names it is sold.

        The first name that somebody publishes under needs none; see `tallystick.reading.market`.
        """
        names, meters = [
            [
                each.text
                for each in await Names(self.connection)(
                    kind, prefix, signer=self.signer, deadline_s=self.deadline_s
                )
                if each.owner == self.signer.principal
            ]
            for kind, prefix in ((NameKind.PROVIDER, ""), (NameKind.METER, SOLD_AS))
        ]
        marks = [each.removeprefix(SOLD_AS) for each in meters]
        needs_one = self.sold_as in marks or any(
            name not in {self.sold_as, *marks} for name in names
        )
        return [(NameKind.METER, f"{SOLD_AS}{self.sold_as}")] if needs_one else []


def models_of(card: Card, wanted: Sequence[str] | None) -> tuple[list[str], list[str]]:
    """The models to publish, and what is left out of all of them, with the reason.

    Raises:
        InvalidArgument: The card does not have one that is wanted.
    """
    if wanted is not None:
        missing = [each for each in wanted if each not in card.models]
        if missing:
            raise InvalidArgument(
                f"The book has no prices of {card.provider} for {', '.join(missing)}.",
                advice="Use the names in the book: `tallystick prices models`.",
            )
        return sorted(set(wanted)), []
    with_least = {line.model for line in card.lines if line.at_least} - {ANY}
    left_out = [f"{each}, which bills a least quantity for each request" for each in with_least]
    for_any = sum(line.model == ANY for line in card.lines)
    if for_any:
        left_out.append(f"{for_any} lines for any model, which no ledger's card has")
    return sorted(card.models - with_least), sorted(left_out)


def doubts_about(book: PriceCatalog, card: Card, models: Sequence[str]) -> list[str]:
    """The prices of these models that look like typing errors, in words."""
    return [
        f"{model}: {doubt}"
        for model in models
        for doubt in book.doubts(Found(card.provider, model), card.unit)
    ]


def _in_unit(card: Card, unit: str, exponent: int, rate: str) -> Card:
    """Returns the card with prices in the unit of publication.

    Raises:
        InvalidArgument: The book has another unit, and no rate was given.
    """
    if rate:
        return at_rate(card, unit, rate, exponent)
    if unit != card.unit:
        raise InvalidArgument(
            f"The book's prices are in {card.unit}, not in {unit}.",
            advice=f"Give a rate: how much {unit} one {card.unit} is, such as 0.92.",
        )
    return card
