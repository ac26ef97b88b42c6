"""Rows of cards, of their lines, and of what priced holds are bound to."""

from dataclasses import dataclass
from enum import IntEnum
from typing import Self

from tallystick_ledger import limits
from tallystick_ledger.encoding.layout import (
    Layout,
    bytes_at,
    id_at,
    ids_at,
    u8_at,
    u16_at,
    u32_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import (
    NO_ID,
    Amount,
    CardId,
    HoldId,
    LineId,
    NameId,
    PrincipalId,
    TimestampNs,
    UnitId,
)
from tallystick_ledger.pricing import Window
from tallystick_ledger.records.base import u128, u128_bytes
from tallystick_ledger.records.kinds import Flags, Overrun
from tallystick_ledger.state_rows.base import Row, Table


class CardStatus(IntEnum):
    """The status of a card."""

    DRAFT = 1
    PUBLISHED = 2


@dataclass(frozen=True, slots=True)
class CardRow(Row):
    """A card; its lines have rows of their own.

    Attributes:
        card: Its id.
        owner: The provider.
        unit: The unit of its prices.
        lines_root: Tree hash over its lines.
        supersedes: The card that it ends; zero for none.
        effective_from_ns: The time from which it prices holds.
        created_at_ns: Time of its CARD.
        published_at_ns: Time of its CARD_PUBLISH; 0 for a draft.
        superseded_from_ns: The time from which it prices no new holds; 0 unless superseded.
        line_count: How many lines it has once it is published.
        status: Its status.
        length_meters: The meters whose sum is a request's length.
    """

    TABLE = Table.CARD
    LAYOUT = Layout(
        392,
        card=id_at(0),
        owner=id_at(16),
        unit=id_at(32),
        lines_root=bytes_at(48, 32),
        supersedes=id_at(80),
        effective_from_ns=u64_at(96),
        created_at_ns=u64_at(104),
        published_at_ns=u64_at(112),
        superseded_from_ns=u64_at(120),
        line_count=u32_at(128),
        status=u16_at(132, CardStatus),
        meter_count=u16_at(134),
        length_meters=ids_at(136, limits.MAX_LENGTH_METERS),
    )

    card: CardId
    owner: PrincipalId
    unit: UnitId
    lines_root: bytes
    supersedes: CardId
    effective_from_ns: TimestampNs
    created_at_ns: TimestampNs
    published_at_ns: TimestampNs
    superseded_from_ns: TimestampNs
    line_count: int
    status: CardStatus
    length_meters: tuple[NameId, ...]

    @property
    def meter_count(self) -> int:
        """How many length meters it has."""
        return len(self.length_meters)

    @property
    def is_published(self) -> bool:
        """Whether it binds its owner."""
        return self.status is CardStatus.PUBLISHED

    def is_effective(self, at_ns: int) -> bool:
        """Whether a RESERVE at this time may name it."""
        ends = self.superseded_from_ns or limits.MAX_U64 + 1
        return self.is_published and self.effective_from_ns <= at_ns < ends


@dataclass(frozen=True, slots=True)
class PriceLineRow(Row):
    """A line of a card, as its PRICE says it.

    Attributes:
        line: Its id.
        card: The card.
        index: Its place in the card, from 0.
        model: NAME of the model.
        meter: NAME of the meter.
        tier: NAME of the tier; zero for ANY.
        region: NAME of the region; zero for ANY.
        same_as: The meter whose price applies; zero for none.
        price: Per million of the meter, in the unit's smallest step.
        leaf_hash: Its leaf in the card's tree.
        above: Applies to requests whose length is greater.
        flags: FREE, SAME_AS.
        window: When it applies, in UTC.

    Fields of the window:
        start_minute: First minute of the day, 0 to 1,439.
        end_minute: The minute after the last, 1 to 1,440.
        weekdays: A bit for each, Monday first.
    """

    TABLE = Table.PRICE_LINE
    LAYOUT = Layout(
        184,
        line=id_at(0),
        card=id_at(16),
        model=id_at(32),
        meter=id_at(48),
        tier=id_at(64),
        region=id_at(80),
        same_as=id_at(96),
        price=u128_at(112),
        leaf_hash=bytes_at(128, 32),
        above=u64_at(160),
        index=u32_at(168),
        flags=u16_at(172, Flags),
        start_minute=u16_at(174),
        end_minute=u16_at(176),
        weekdays=u8_at(178),
    )

    line: LineId
    card: CardId
    index: int
    model: NameId
    meter: NameId
    tier: NameId
    region: NameId
    same_as: NameId
    price: int
    leaf_hash: bytes
    above: int
    flags: Flags
    window: Window

    @property
    def place(self) -> tuple[NameId, NameId, NameId, NameId]:
        """Where it is looked up: (model, meter, tier, region)."""
        return self.model, self.meter, self.tier, self.region

    def encode(self) -> bytes:
        """See `Row.encode`."""
        window = self.window
        return self.LAYOUT.pack(
            self.line,
            self.card,
            self.model,
            self.meter,
            self.tier,
            self.region,
            self.same_as,
            u128_bytes(self.price),
            self.leaf_hash,
            self.above,
            self.index,
            self.flags,
            window.start_minute,
            window.end_minute,
            window.weekdays,
        )

    @classmethod
    def _read(cls, data: bytes) -> Self:
        *names, amount, leaf, above, index, flags, start, end, weekdays = cls.LAYOUT.unpack(data)
        line, card, model, meter, tier, region, same_as = names
        return cls(
            LineId(line),
            CardId(card),
            index,
            NameId(model),
            NameId(meter),
            NameId(tier),
            NameId(region),
            NameId(same_as),
            u128(amount),
            leaf,
            above,
            Flags(flags),
            Window(start, end, weekdays),
        )


@dataclass(frozen=True, slots=True)
class TermsRow(Row):
    """What a priced hold is bound to: the terms of its RESERVE.

    Attributes:
        hold: The hold.
        card: The card that prices it, or the quote.
        model: NAME of the model.
        tiers: Those that may be served; empty: only lines for ANY apply.
        regions: Likewise.
        end_user: A salted tag of the end user; zero for none.
        overrun: What becomes of a charge above the maximum.
        debt_limit: With DEBT, how much may be charged above the maximum; else 0.
        beyond: What was charged so far that the hold did not pay.
    """

    TABLE = Table.TERMS
    LAYOUT = Layout(
        232,
        hold=id_at(0),
        card=id_at(16),
        model=id_at(32),
        tiers=ids_at(48, limits.MAX_PERMITTED),
        regions=ids_at(112, limits.MAX_PERMITTED),
        end_user=id_at(176),
        overrun=u16_at(192, Overrun),
        debt_limit=u128_at(200),
        beyond=u128_at(216),
    )

    hold: HoldId
    card: CardId
    model: NameId
    tiers: tuple[NameId, ...]
    regions: tuple[NameId, ...]
    end_user: bytes
    overrun: Overrun
    debt_limit: Amount = Amount(0)  # noqa: RUF009 - a number
    beyond: Amount = Amount(0)  # noqa: RUF009

    def permits(self, tier: bytes, region: bytes) -> bool:
        """Whether this tier and this region may have been served; none where none is listed."""
        return tier in (self.tiers or (NO_ID,)) and region in (self.regions or (NO_ID,))
