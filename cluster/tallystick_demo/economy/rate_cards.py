"""Publishes the providers' rate cards and looks up the version in effect.

A rate card requires one minute's notice, so all cards are published before the day starts. The
first cards take effect at midnight, and one provider's second card supersedes its first at noon.
`set_times` ensures that one provider's off-peak prices start on a whole UTC minute within the day.
"""

import asyncio
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from tallystick import AsyncClient
from tallystick.prices import STANDARD, Card, Meter, Served, Usage
from tallystick.prices.ledger_records import LedgerCard, Names, ledger_card
from tallystick_demo.economy.model_prices import (
    MINUTES_PER_DAY,
    OFF_PEAK_MINUTE,
    PRICE_LISTS,
    Catalogs,
    Offer,
    PriceList,
    provider_models,
    shift_windows,
)
from tallystick_demo.economy.participants import Participants
from tallystick_demo.economy.simulated_day import Day
from tallystick_demo.participants import MONEY_EXPONENT
from tallystick_ledger.ids import NS_PER_S, CardId, NameId
from tallystick_ledger.records import CardTerms, NameKind

# Delay from publishing to midnight: one minute's notice plus slack for a busy machine.
LEAD_NS: Final = 64 * NS_PER_S
_MINUTE_NS: Final = 60 * NS_PER_S


@dataclass(frozen=True, slots=True)
class DaySchedule:
    """The wall-clock schedule of the simulated day and of off-peak pricing."""

    day: Day
    off_peak_ns: int

    @property
    def moved_minutes(self) -> int:
        """The minutes by which price windows are shifted so that off-peak pricing starts at
        `off_peak_ns`.
        """
        minute = self.off_peak_ns // _MINUTE_NS % MINUTES_PER_DAY
        return (minute - OFF_PEAK_MINUTE) % MINUTES_PER_DAY


@dataclass(frozen=True, slots=True)
class CardVersion:
    """One published version of a provider's rate card.

    `date_ns` is the catalog lookup date. `lines` are the prices as stored in the ledger.
    """

    prices: PriceList
    date_ns: int
    effective_from_ns: int
    id: CardId
    lines: LedgerCard


def set_times(now_ns: int, seconds: int) -> DaySchedule:
    """Schedules the simulated day so that off-peak pricing starts during it.

    The day lasts `seconds` and has a whole UTC minute well inside it.
    """
    begins_ns = now_ns + LEAD_NS
    margin_ns = seconds * NS_PER_S // 10
    off_peak_ns = -(-(begins_ns + margin_ns) // _MINUTE_NS) * _MINUTE_NS
    latest_ns = begins_ns + seconds * NS_PER_S - margin_ns
    begins_ns += max(0, off_peak_ns - latest_ns)
    return DaySchedule(Day(begins_ns, seconds), off_peak_ns)


class RateCards:
    """The providers' published rate cards."""

    def __init__(self, books: Catalogs, times: DaySchedule) -> None:
        self.times = times
        self._books = books
        self._versions: dict[str, list[CardVersion]] = {each.provider: [] for each in PRICE_LISTS}
        self._names = Names({}, {}, {}, {})

    async def publish(self, client: AsyncClient, cast: Participants) -> None:
        """Registers the model, meter and tier names and publishes all rate cards.

        Raises:
            TallystickError: The ledger rejected a request or was unreachable.
        """
        cards = {each.provider: self._cards(each) for each in PRICE_LISTS}
        self._names = await _register_names(client, cast, cards)
        await asyncio.gather(
            *(self._publish(client, cast, each, cards[each.provider]) for each in PRICE_LISTS)
        )

    def versions(self, provider: str) -> list[CardVersion]:
        """Returns a provider's rate card versions, oldest first."""
        return self._versions[provider]

    @property
    def by_id(self) -> Mapping[CardId, CardVersion]:
        return {each.id: each for versions in self._versions.values() for each in versions}

    def effective_card(self, provider: str, at_ns: int) -> CardVersion:
        """Returns the provider's rate card in effect at `at_ns`, or else its first card."""
        versions = self._versions[provider]
        begun = [each for each in versions if each.effective_from_ns <= at_ns]
        return begun[-1] if begun else versions[0]

    def terms(self, version: CardVersion, offer: Offer) -> CardTerms:
        """Returns the pricing terms of a hold for `offer`: rate card, model and service tiers."""
        return CardTerms(version.id, self._names.models[offer.model], self._tiers)

    def price(self, version: CardVersion, offer: Offer, usage: Usage, at_ns: int) -> int:
        """Returns the amount in nano-USD that the ledger will charge for this usage."""
        return version.lines.price(usage, Served(offer.model, at_ns), self._names)

    @property
    def names(self) -> Names:
        """The registered ids of the models, meters and tiers."""
        return self._names

    @property
    def _tiers(self) -> tuple[NameId, ...]:
        return (self._names.tiers[STANDARD],)

    def _cards(self, of: PriceList) -> list[Card]:
        minutes = self.times.moved_minutes if of.has_moved_windows else 0
        return [shift_windows(self._books.card(of, date_ns), minutes) for date_ns in of.dates_ns]

    async def _publish(
        self, client: AsyncClient, cast: Participants, of: PriceList, cards: list[Card]
    ) -> None:
        party = cast.providers[of.provider]
        starts_ns = (self.times.day.begins_ns, self.times.day.noon_ns)
        before = CardId(bytes(16))
        for card, date_ns, start_ns in zip(cards, of.dates_ns, starts_ns, strict=False):
            models = provider_models(of.provider)
            lines = ledger_card(card, self._names, exponent=MONEY_EXPONENT, models=models)
            made = await client.cards.publish(
                cast.money_unit,
                lines.lines,
                length_meters=lines.length_meters,
                effective_in_s=(start_ns - time.time_ns()) / NS_PER_S,
                supersedes=before,
                signer=party.pricer,
            )
            before = made.id
            version = CardVersion(of, date_ns, start_ns, made.id, lines)
            self._versions[of.provider].append(version)


def max_price_nano(books: Catalogs, offer: Offer, usage: Usage) -> int:
    """Returns the highest price of this usage at any time of the day, in nano-USD."""
    return max(
        card.price(usage, Served(offer.model, minute * _MINUTE_NS)).amount_nano
        for card, minute in books.changes(offer)
    )


async def _register_names(
    client: AsyncClient, cast: Participants, cards: Mapping[str, Iterable[Card]]
) -> Names:
    lines = {
        provider: [
            line
            for card in versions
            for model in provider_models(provider)
            for line in card.lines_of(model)
        ]
        for provider, versions in cards.items()
    }
    meters = sorted({line.meter for of in lines.values() for line in of})
    tiers = sorted({line.tier for of in lines.values() for line in of})

    async def name(kind: NameKind, text: str, provider: str = "") -> NameId:
        signer = cast.providers[provider].owner if provider else cast.registry
        return (await client.names.register(kind, text, signer=signer)).id

    models = [(provider, model) for provider in lines for model in provider_models(provider)]
    model_ids, meter_ids, tier_ids = await asyncio.gather(
        asyncio.gather(*(name(NameKind.MODEL, model, provider) for provider, model in models)),
        asyncio.gather(*(name(NameKind.METER, Meter(meter).label) for meter in meters)),
        asyncio.gather(*(name(NameKind.TIER, tier) for tier in tiers)),
    )
    return Names(
        {model: made for (_, model), made in zip(models, model_ids, strict=True)},
        dict(zip(meters, meter_ids, strict=True)),
        dict(zip(tiers, tier_ids, strict=True)),
        {},
    )
