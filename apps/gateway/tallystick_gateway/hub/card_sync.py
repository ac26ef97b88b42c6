"""Keeps a provider's rate cards in line with the prices of its routes.

Every worker reads the provider's cards, and one worker of all replicas also publishes. No charge
depends on that worker: a call that can have a quote uses a card only if it has exactly the route's
prices, and any other call uses the card that is in effect.

The gateway replaces only its own cards. They carry its marker if the provider's OWNER key has
registered that name, and its database lists them in any case. It leaves out the models on cards
without a marker, in any unit, because their buyers take the provider's newest card for a model.

Quotes have no length bands, so models with bands are never left out. They have separate cards,
and the card that sells such a model stays in effect until there is room for its successor. So does
every card of a gateway that serves anonymous x402 agents, who can have no quote either.
"""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from enum import Enum, auto
from functools import partial
from typing import Final

from tallystick import (
    AsyncClient,
    CardId,
    CardRow,
    ListedCard,
    NameId,
    NameKind,
    Price,
    PriceLineRow,
    RecordRefused,
    TimestampNs,
)
from tallystick.resources.cards import DEFAULT_NOTICE_S, WITHDRAWAL_NAMES
from tallystick.resources.price_lists import NO_CARD
from tallystick_gateway import limits
from tallystick_gateway.billing.pricing import (
    PROMPT_METERS,
    QuoteSigner,
    card_marker,
    has_same_prices,
    is_banded,
    marker_of,
    split_by_model,
)
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.provider_records import read_cards, save_cards
from tallystick_ledger.ids import NS_PER_S

_NO_ROOM: Final = (
    "The ledger's limit on rate cards or their prices is nearly reached, so quotes price the "
    "calls until superseded cards expire. Models with length bands keep their previous prices."
)
_LinesByModel = Mapping[str, Sequence[Price]]


class _Scope(Enum):
    """Which models the gateway publishes."""

    NONE = auto()
    BANDED = auto()
    ALL = auto()

    def includes(self, lines: Iterable[Price | PriceLineRow]) -> bool:
        return self is _Scope.ALL or (self is _Scope.BANDED and is_banded(lines))


class CardSync:
    """The rate cards for one provider's routes. `account` is the provider's account."""

    def __init__(
        self,
        client: AsyncClient,
        database: AsyncDatabase,
        quotes: QuoteSigner,
        account: bytes,
        *,
        serves_anonymous: bool = False,
    ) -> None:
        self.quotes = quotes
        self._serves_anonymous = serves_anonymous
        self._client = client
        self._database = database
        self._account = account.hex()
        self._marker = card_marker(account)
        self._rows: list[CardRow] = []
        self._cards: dict[CardId, ListedCard] = {}  # in effect now or later
        self._own: set[CardId] = set()
        self._revision = -1
        self._read_after_ns = self._publish_after_ns = 0

    @property
    def is_due(self) -> bool:
        is_changed = self._revision != self.quotes.revision
        return is_changed or self._client.now_ns() >= self._read_after_ns

    async def read(self, setting: bool | None, *, is_long: bool) -> _Scope:
        """Gives the provider's cards to the quote signer, and returns what to publish.

        It also sets `_own` to the IDs of the cards that this gateway has published. `setting` is
        `publish_prices`. `is_long` is whether the routes need too many quotes.
        """
        database = self._database
        # `stored` has the IDs of the gateway's cards. `pending` is the digest of a card that it
        # has begun to publish, or "".
        stored, pending = await database.run(partial(read_cards, database.blocking, self._account))
        needs_cards = is_long or any(each.has_bands for each in self.quotes.routes)
        # Ask the ledger only if there may be cards to use, publish or withdraw.
        if stored or pending or (self.quotes.routes and (setting is not None or needs_cards)):
            await self._read_cards()
        own = {CardId(bytes.fromhex(each)) for each in stored}
        own |= {each for each, card in self._cards.items() if self._is_own(card, pending)}
        # A card that an own card supersedes is own too. Newest first, to follow whole chains.
        for row in sorted(self._rows, key=lambda each: -each.published_at_ns):
            if row.card in own:
                own.add(row.supersedes)
        self._own = own
        scope = _Scope.ALL if setting else _Scope.NONE
        # By default, only models with bands are published. All are if the routes need too many
        # quotes, or if the gateway already has a card without bands.
        if setting is None:
            has_flat = any(not (x.is_end or is_banded(x.lines)) for x in self._latest_own())
            scope = _Scope.ALL if is_long or has_flat else _Scope.BANDED
        self._use_cards(scope)
        return scope

    def _use_cards(self, scope: _Scope) -> None:
        """Gives the quote signer the cards in `scope`.

        With BANDED, that includes a card without bands whose model's route has gained some. The
        model sells at that card's prices until a card with the bands takes effect.
        """
        cards = [
            each
            for each in self._cards.values()
            if scope.includes(each.lines) or (scope is _Scope.BANDED and self._sells_bands(each))
        ]
        self.quotes.use_cards(cards, self._own)

    def _sells_bands(self, card: ListedCard) -> bool:
        """Whether a card has a model whose route has length bands now."""
        routes = map(self.quotes.published_routes.get, map(card.text, card.models))
        return any(each and each.has_bands for each in routes)

    def _is_indispensable(self, card: ListedCard) -> bool:
        """Whether a card prices calls that no quote can price."""
        is_sold = any(card.text(each) in self.quotes.published_routes for each in card.models)
        return self._sells_bands(card) or (is_sold and self._serves_anonymous)

    async def run(self, setting: bool | None, *, is_long: bool, publishes: bool) -> str:
        """Reads the cards, and with `publishes` updates them. Returns a notice for the log, or "".

        Raises:
            TallystickError: A card cannot be published or withdrawn.
        """
        revision, now_ns = self.quotes.revision, self._client.now_ns()
        scope = await self.read(setting, is_long=is_long)
        if revision != self._revision:
            self._revision, self._publish_after_ns = revision, 0
        self._read_after_ns = now_ns + limits.CARD_READ_S * NS_PER_S
        if not publishes or now_ns < self._publish_after_ns:
            return ""
        try:
            return await self._update(scope, is_long=is_long)
        except RecordRefused:
            self._publish_after_ns = now_ns + limits.CARD_RETRY_S * NS_PER_S
            raise
        finally:
            self._use_cards(scope)

    async def _read_cards(self) -> None:
        rows, cards = await self._client.cards(owner=self.quotes.signer.principal), {}
        ended_ns = self._client.now_ns() - int(limits.CLOCK_MARGIN_S) * NS_PER_S
        for row in sorted(rows, key=lambda each: each.published_at_ns):
            is_over = 0 < row.superseded_from_ns <= ended_ns
            if is_over or not row.is_published:
                continue
            if card := self._cards.get(row.card) or await self._client.cards.read(row.card):
                cards[row.card] = replace(card, row=row)
        self._rows, self._cards = rows, cards

    def _is_own(self, card: ListedCard, pending: str) -> bool:
        if marker := marker_of(card):
            return marker == self._marker[1]
        return (
            bool(pending) and card.row.unit == self.quotes.unit and _digest(card.lines) == pending
        )

    def _latest_own(self) -> list[ListedCard]:
        own = (card for each, card in self._cards.items() if each in self._own)
        return [each for each in own if not each.row.superseded_from_ns]

    async def _update(self, scope: _Scope, *, is_long: bool) -> str:
        """Replaces the gateway's cards if they have an outdated price, or lack a model.

        `is_long` is whether the routes need too many quotes, in which case every model needs a
        card. Returns a notice for the log, or "".
        """
        # The cards that no gateway has published, such as those that the seller made by hand.
        others = [x for x in self._cards.values() if not (x.row.card in self._own or marker_of(x))]
        published = {
            model: [Price(NO_CARD, x.model, x.meter, x.price, above=x.above) for x in part.lines]
            for card in self._latest_own()
            if not card.is_end
            for model, part in split_by_model(card).items()
        }
        correct = {
            model: lines
            for model, lines in self._correct_prices(published, others).items()
            if scope.includes(lines)
        }
        to_publish, notice = dict(correct), ""
        route_models = {each.model for each in self.quotes.routes}
        # When a card that is published now would take effect.
        starts_ns = TimestampNs(self._client.now_ns() + int(DEFAULT_NOTICE_S) * NS_PER_S)
        # Buyers take a model's newest card, so a new card would displace one of `others`. Their
        # models are left out, unless a model needs a card and theirs has other prices or another
        # unit.
        for card in others:
            has_unit = card.row.unit == self.quotes.unit
            for model, part in split_by_model(card).items():
                if model not in route_models or model not in correct:
                    # A route that has lost its prices stays published only until this card applies.
                    if has_unit and card.row.is_effective(starts_ns):
                        to_publish.pop(model, None)
                    continue
                is_same = has_unit and has_same_prices(part, correct[model])
                needs_card = is_long or is_banded(correct[model])
                if is_same or not needs_card:
                    to_publish.pop(model, None)
                if not (is_same or needs_card or model in published):
                    notice = (
                        f"Quotes price {model}, because a rate card with other prices has that "
                        "model. If nothing else needs that card, run `tallystick card end "
                        f"{card.row.card.hex()}`."
                    )
        is_outdated = any({*lines} != {*correct.get(x, ())} for x, lines in published.items())
        if is_outdated or to_publish.keys() - published.keys():
            return await self._replace(_split_into_cards(to_publish)) or notice
        return notice

    def _correct_prices(self, published: _LinesByModel, others: list[ListedCard]) -> _LinesByModel:
        """Returns the prices that belong on the cards, by model. A route that has lost its `prices`
        keeps the published ones until another card applies.
        """
        now_ns = TimestampNs(self._client.now_ns())
        effective = (
            x for x in others if x.row.unit == self.quotes.unit and x.row.is_effective(now_ns)
        )
        needed = self.quotes.sold_by_card - {x.text(y) for x in effective for y in x.models}
        kept = {model: lines for model, lines in published.items() if model in needed}
        routes = self.quotes.published_routes
        return kept | {model: self.quotes.lines(each) for model, each in routes.items()}

    async def _replace(self, parts: list[list[Price]]) -> str:
        """Makes `parts` the gateway's cards. Without room for them, withdraws the outdated ones.

        A card that already has a part's lines stays. Returns a notice if room was lacking, or "".
        """
        new, old, notice = {_digest(lines): lines for lines in parts}, [], ""
        for card in sorted(self._latest_own(), key=lambda each: each.is_end):
            if (digest := _digest(card.lines)) in new:
                del new[digest]
            else:
                old.append(card)
        for lines in new.values():
            spare = limits.SPARE_CARDS_FOR_BANDS if is_banded(lines) else limits.SPARE_CARDS
            if self._has_room(len(lines), spare=spare):
                await self._publish(lines, old.pop(0) if old else None)
                continue
            notice = _NO_ROOM
            if is_banded(lines) or self._serves_anonymous:  # the outdated cards go on selling
                old = [each for each in old if not self._is_indispensable(each)]
        for card in (each for each in old if not each.is_end):
            await self._publish([await self._withdrawal_line(card)], card)
        return notice

    def _has_room(self, line_count: int, *, spare: int) -> bool:
        line_count += sum(each.line_count for each in self._rows)
        return (
            len(self._rows) + spare < limits.MAX_CARDS
            and line_count + spare <= limits.MAX_PRICE_LINES
        )

    async def _withdrawal_line(self, card: ListedCard) -> Price:
        """Returns the line of a card that sells nothing. A PRICE key cannot register its names."""
        problem = f"Cannot withdraw the outdated rate card {card.row.card.hex()}."
        if not self._has_room(1, spare=0):
            raise ConfigurationError(f"{problem} {_NO_ROOM}")
        try:
            model, meter = await self.quotes.names.require(WITHDRAWAL_NAMES)
        except ConfigurationError:
            command = f"tallystick card end {card.row.card.hex()}"
            advice = f"Run `{command}` with the provider's OWNER key."
            raise ConfigurationError(problem, advice=advice) from None
        return Price(NO_CARD, model, meter, 0, free=True)

    async def _publish(self, lines: list[Price], replaced: ListedCard | None) -> None:
        """Stores the card's digest first, so that the card is recognized after a crash."""
        try:
            marker = await self.quotes.names.require([self._marker])
        except ConfigurationError:
            marker = []
        await self._store(pending=_digest(lines))
        created = await self._client.cards.publish(
            self.quotes.unit,
            lines,
            length_meters=[*marker, *await self._length_meters(lines)],
            supersedes=replaced.row.card if replaced else NO_CARD,
            signer=self.quotes.signer,
        )
        self._own.add(created.id)
        await self._read_cards()
        await self._store(pending="")

    async def _length_meters(self, lines: list[Price]) -> set[NameId]:
        """Returns the meters whose counts choose a card's band: its priced prompt meters."""
        if not is_banded(lines):
            return set()
        names = await self._client.names.find(NameKind.METER, sorted(PROMPT_METERS))
        return {each.id for each in names} & {line.meter for line in lines}

    async def _store(self, *, pending: str) -> None:
        # Superseded cards stay listed, because a restore of the ledger can lose their successors.
        rows = sorted(self._rows, key=lambda each: each.superseded_from_ns)
        own = [each.card.hex() for each in rows if each.card in self._own]
        database = self._database
        await database.run(partial(save_cards, database.blocking, self._account, own, pending))


def _digest(lines: Iterable[Price | PriceLineRow]) -> str:
    prices = sorted(
        f"{x.model.hex()} {x.meter.hex()} {x.price}" + (f">{x.above}" if x.above else "")
        for x in lines
    )
    return hashlib.sha256(" ".join(prices).encode()).hexdigest()


def _split_into_cards(prices: _LinesByModel) -> list[list[Price]]:
    """Groups the models' lines into cards, and never mixes models with and without bands.

    Cards with bands come first, so that they take effect before any replaced card ends.
    """
    parts: list[list[Price]] = []
    for _, lines in sorted(prices.items(), key=lambda each: (not is_banded(each[1]), each[0])):
        is_alike = parts and is_banded(parts[-1]) == is_banded(lines)
        if not is_alike or len(parts[-1]) + len(lines) > limits.CARD_LINES:
            parts.append([])
        parts[-1] += lines
    return parts
