"""Publishes rate cards from price catalogs: `client.price_lists`.

    await client.price_lists.publish("prices.json", "acme")

A rate card stays in effect until it is superseded, so republishing changed prices would leave two
cards, and buyers would pick the cheaper one. A new card therefore automatically supersedes the
provider's card that has the same unit and provider name and whose models the list covers. If
another such card would still price one of the models, nothing is published.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from tallystick.base.connection import Connection
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.prices import ANY, Card, ImportPolicy, PriceCatalog, Reason, Seller, open_book
from tallystick.prices._rejections import advice_for, describe, describe_for_card, find_rejections
from tallystick.prices.catalog import Found
from tallystick.prices.ledger_records import (
    LedgerCard,
    at_rate,
    ledger_card,
    names_of,
    names_wanted,
    parts_of,
)
from tallystick.reading.price_comparison import SOLD_AS, ListedCard
from tallystick.resources._superseding import WantedCard, choose_superseded
from tallystick.resources.base import Resource
from tallystick.resources.cards import DEFAULT_NOTICE_S, LINES_PER_ENVELOPE, Cards
from tallystick.resources.confirmed_reads import learn_unit
from tallystick.resources.names import Names
from tallystick.texts.id_resolution import Party
from tallystick.texts.name_validation import each_text
from tallystick_ledger.ids import NO_ID, NS_PER_S, CardId, NameId, TimestampNs, UnitId
from tallystick_ledger.records import NameKind
from tallystick_ledger.state_rows import CardRow

NO_CARD: Final = CardId(NO_ID)
_LOG: Final = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class PublishedCard:
    """A rate card that was published from a price catalog.

    Attributes:
        card: The card's ID.
        models: The models that it prices, by their catalog names.
        lines: The number of price lines.
        effective_from_ns: When the card takes effect.
        is_new: True if this call published it, or False if an identical card already existed.
        supersedes: The card that it replaces, or zero if none.
    """

    card: CardId
    models: list[str]
    lines: int
    effective_from_ns: int
    is_new: bool
    supersedes: CardId = NO_CARD


class PriceLists(Resource):
    """Publishes a price catalog's prices as rate cards."""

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
        """Publishes a provider's prices from a price catalog as rate cards.

        Uses the prices for the day on which the card takes effect, split across several cards if
        necessary. The call is idempotent: an identical card is not published again. If prices have
        changed, the new card supersedes the old one.

        For a path, floating-point noise is rounded, an unreadable token price or band of a
        published model is an error, and zeros and other rejected prices are left out and logged. A
        catalog is used as you imported it: only a token price or band with an unknown name is an
        error.

        Args:
            book: The price catalog, or its path. See `tallystick.prices`.
            provider: The provider's name in the catalog. For your own price table, your name.
            models: The models to publish, by their catalog names. Defaults to all.
            unit: The cards' unit.
            rate: If the catalog uses another unit, the value of one of its units in yours, such as
                `0.92`.
            sold_as: The provider name to publish under. Defaults to `provider`.
            names_from: Principals whose names to reuse before registering your own.
            supersedes: Your card to replace. By default it is chosen automatically.
            effective_in_s: Seconds until the prices take effect: at least 60, plus time for
                submission.
            later: Whether to also publish the catalog's future prices for these models.
            doubtful: Whether to publish prices that look like typos.
            signer: The provider's PRICE or OWNER key. Registering missing names requires OWNER.
            deadline_s: Timeout in seconds for each request.

        Returns:
            The cards, ordered by when they take effect.

        Raises:
            InvalidArgument: A model is not in the catalog, or a price is unreadable or looks
                wrong. Or the unit needs a rate, has too few decimals, or is not in the address
                book. Or another card of the provider would still price one of the models.
            PriceError: The catalog cannot be read, or does not list the provider.
            CardRefused: The notice is too short.
        """
        await learn_unit(self._connection, unit, signer, deadline_s)
        symbol, exponent = self._ids.decimals(unit)
        names = None if models is None else each_text(models)
        if isinstance(book, PriceCatalog):
            _check_imported(book, provider, names, warns=not doubtful)
        else:
            book = _open_own_list(Path(book), Seller(provider, symbol), names)
        begins_ns = self._connection.time_in(effective_in_s)
        card = book.card(provider, begins_ns, book.unit_of(provider))
        chosen, _ = models_of(card, names)
        doubts = doubts_about(book, card, chosen)
        if doubts and not doubtful:
            raise InvalidArgument(
                f"Some prices look wrong: {'; '.join(doubts[:5])}.",
                advice="If they are right, pass doubtful=True.",
            )
        wanted = [card, *(book.later(card, chosen) if later else ())]
        cards = [_convert_to_unit(each, symbol, exponent, rate) for each in wanted]
        old = self._ids.plain(CardId, supersedes)
        parts = parts_of(cards[0], chosen, LINES_PER_ENVELOPE)
        if old != NO_CARD and len(parts) > 1:
            raise InvalidArgument(
                f"These prices need {len(parts)} cards, but only one card can supersede another.",
                advice="Select fewer models, or do not supersede a card.",
            )
        publisher = _PriceListPublisher(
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
class _PriceListPublisher:
    """The settings and steps of one `price_lists.publish` call."""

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
        """Publishes the current rate card and those for future price changes, each with its own
        start time.
        """
        models = [model for part in parts for model in part]
        wanted = {name for card in cards for name in names_wanted(card, models)}
        marks = await self._marker_meters()
        found = await Names(self.connection).ensure(
            [*sorted(wanted), (NameKind.PROVIDER, self.sold_as), *marks],
            of=names_from,
            signer=self.signer,
            deadline_s=self.deadline_s,
        )
        names = names_of({each: found[each] for each in wanted})
        mark = tuple(found[each] for each in marks)
        translated = [
            [ledger_card(card, names, exponent=self.exponent, models=part) for part in parts]
            for card in cards
        ]
        made = []
        for card, listed in zip(cards, translated, strict=True):
            then = self
            if card is not cards[0]:
                left_s = (card.effective_from_ns - self.connection.time_in(0)) / NS_PER_S
                then = replace(self, seconds=max(self.seconds, left_s), supersedes=NO_CARD)
            made += await then.publish_list(listed, parts, mark)
        return made

    async def publish_list(
        self, cards: Sequence[LedgerCard], parts: list[list[str]], mark: tuple[NameId, ...]
    ) -> list[PublishedCard]:
        """Publishes the cards that take effect together, except those that are published already.

        `parts` has each card's models, and `mark` the provider name's marker meter, if needed.
        """
        begins_ns = self.connection.time_in(self.seconds)
        identical = [await self._find_identical(each, mark, begins_ns) for each in cards]
        wanted = [
            WantedCard({line.model for line in card.lines}, row)
            for card, row in zip(cards, identical, strict=True)
        ]
        own = await self._effective_cards(begins_ns)
        superseded = choose_superseded(wanted, own, self.sold_as, self.supersedes)
        made = []
        for card, models, there, old in zip(cards, parts, identical, superseded, strict=True):
            if there is None:
                made.append(await self._publish(card, models, mark, old))
            else:
                count, from_ns = len(card.lines), there.effective_from_ns
                made.append(
                    PublishedCard(there.card, models, count, from_ns, False, there.supersedes)
                )
        return made

    async def _find_identical(
        self, card: LedgerCard, mark: tuple[NameId, ...], at_ns: TimestampNs
    ) -> CardRow | None:
        """Returns the signer's card that has the same prices at `at_ns`, or None.

        Raises:
            InvalidArgument: That card does not supersede the requested card.
        """
        there = await self._cards.find(
            self.unit,
            card.lines,
            length_meters=(*card.length_meters, *mark),
            at_ns=at_ns,
            signer=self.signer,
            deadline_s=self.deadline_s,
        )
        if there is not None and self.supersedes not in {NO_CARD, there.supersedes}:
            raise InvalidArgument(
                f"Card {there.card.hex()} already has these exact prices, but does not "
                f"supersede {self.supersedes.hex()}.",
                advice=f"Withdraw the old card: tallystick card end {self.supersedes.hex()}",
            )
        return there

    async def _publish(
        self, card: LedgerCard, models: list[str], mark: tuple[NameId, ...], old: CardId
    ) -> PublishedCard:
        created = await self._cards.publish(
            self.unit,
            card.lines,
            length_meters=(*card.length_meters, *mark),
            effective_in_s=self.seconds,
            supersedes=old,
            signer=self.signer,
            deadline_s=self.deadline_s,
        )
        (row,) = await self._cards.get([created.id], signer=self.signer, deadline_s=self.deadline_s)
        begins_at_ns = 0 if row is None else row.effective_from_ns
        return PublishedCard(created.id, models, len(card.lines), begins_at_ns, True, old)

    async def _effective_cards(self, at_ns: TimestampNs) -> list[ListedCard]:
        """Returns the signer's rate cards in this unit that have not been superseded as of `at_ns`,
        newest first.
        """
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

    async def _marker_meters(self) -> list[tuple[NameKind, str]]:
        """Returns the extra meter that marks which of its owner's provider names a rate card is
        sold under, if one is needed.

        An owner's first provider name needs no marker. See `tallystick.reading.price_comparison`.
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


def _open_own_list(path: Path, seller: Seller, models: Sequence[str] | None) -> PriceCatalog:
    """Loads a seller's price file, rounding floating-point noise but repairing nothing else.

    Raises `InvalidArgument` if calls of `models` could be sold at a wrong price because a price is
    unreadable. Other unreadable prices are left out with a warning.
    """
    book = open_book(path, ImportPolicy(round_noise=True), seller)
    rejections = find_rejections(book, seller.provider, models)
    if rejections.blocking:
        raise InvalidArgument(
            f"Some prices in {path} cannot be read: {describe(rejections.blocking)}.",
            advice=advice_for(rejections.blocking),
        )
    if rejections.others:
        _LOG.warning("Left out of %s: %s", path, describe_for_card(rejections.others))
    return book


def _check_imported(
    book: PriceCatalog, provider: str, models: Sequence[str] | None, *, warns: bool
) -> None:
    """Raises `InvalidArgument` if a card would sell calls at another price than the catalog's.

    Only a misspelt field, which matches no meter (NO_METER), has that effect. A card refuses the
    calls that need any other price that the import rejected, but it cannot know which calls a
    misspelt field was meant for. With `warns`, those other prices are logged.
    """
    found = find_rejections(book, provider, models)
    if misspelt := [each for each in found.blocking if each.reason is Reason.NO_METER]:
        raise InvalidArgument(
            f"Some prices cannot be read: {describe(misspelt)}.", advice=advice_for(misspelt)
        )
    if warns and (left_out := found.blocking + found.others):
        _LOG.warning("Left out of the price catalog: %s", describe_for_card(left_out))


def models_of(card: Card, wanted: Sequence[str] | None) -> tuple[list[str], list[str]]:
    """Returns the models to publish, and descriptions of the prices left out.

    Raises:
        InvalidArgument: A requested model is not on the card.
    """
    if wanted is not None:
        missing = [each for each in wanted if each not in card.models]
        if missing:
            raise InvalidArgument(
                f"The price catalog has no {card.provider} prices for {', '.join(missing)}.",
                advice="Use the catalog's model names: see `tallystick prices models`.",
            )
        return sorted(set(wanted)), []
    with_least = {line.model for line in card.lines if line.at_least} - {ANY}
    left_out = [f"{each}, which bills a minimum quantity per request" for each in with_least]
    for_any = sum(line.model == ANY for line in card.lines)
    if for_any:
        left_out.append(f"{for_any} wildcard-model lines, which rate cards do not support")
    return sorted(card.models - with_least), sorted(left_out)


def doubts_about(book: PriceCatalog, card: Card, models: Sequence[str]) -> list[str]:
    """Returns a warning for each price of `models` that looks like a typo."""
    return [
        f"{model}: {doubt}"
        for model in models
        for doubt in book.doubts(Found(card.provider, model), card.unit)
    ]


def _convert_to_unit(card: Card, unit: str, exponent: int, rate: str) -> Card:
    """Converts a card's prices to `unit` at the exchange rate `rate`, if given.

    Raises:
        InvalidArgument: The catalog uses a different unit, and no rate was given.
    """
    if rate:
        return at_rate(card, unit, rate, exponent)
    if unit != card.unit:
        raise InvalidArgument(
            f"The catalog's prices are in {card.unit}, not in {unit}.",
            advice=f"Pass an exchange rate in {unit} per {card.unit}, such as 0.92.",
        )
    return card
