"""The state rows of rate cards, price lines and the terms of priced holds."""

from dataclasses import dataclass
from enum import IntEnum
from typing import Self

from tallystick_ledger import limits
from tallystick_ledger.encoding.binary_layout import (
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
    """The status of a rate card."""

    DRAFT = 1
    PUBLISHED = 2


@dataclass(frozen=True, slots=True)
class CardRow(Row):
    """A draft or published rate card, without its price lines.

    Attributes:
        card: The rate card's id.
        owner: The provider.
        unit: The unit of the card's prices.
        lines_root: The Merkle root of the card's lines.
        supersedes: The card that this one replaces; zero for none.
        effective_from_ns: The time at which the card takes effect.
        created_at_ns: The timestamp of the CARD.
        published_at_ns: The timestamp of the CARD_PUBLISH; 0 for a draft.
        superseded_from_ns: The time from which it prices no new holds; 0 unless superseded.
        line_count: The number of lines that the published card has.
        status: The card's status.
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
        """The number of meters that count toward the length of a request."""
        return len(self.length_meters)

    @property
    def is_published(self) -> bool:
        """Whether the rate card has been published."""
        return self.status is CardStatus.PUBLISHED

    def is_effective(self, at_ns: int) -> bool:
        """Returns whether the rate card is published and in effect at `at_ns`."""
        ends = self.superseded_from_ns or limits.MAX_U64 + 1
        return self.is_published and self.effective_from_ns <= at_ns < ends


@dataclass(frozen=True, slots=True)
class PriceLineRow(Row):
    """One price line of a rate card.

    Attributes:
        line: The line's id.
        card: The rate card's id.
        index: The line's zero-based position in the card.
        model: The model's name id.
        meter: The meter's name id.
        tier: The tier's name id; zero for ANY.
        region: The region's name id; zero for ANY.
        same_as: The meter whose price applies instead; zero for none.
        price: Minor units per million metered units.
        leaf_hash: The line's leaf hash in the card's Merkle tree.
        above: The request length above which the line applies.
        flags: FREE or SAME_AS, if set.
        window: The weekly time window in which the line applies, in UTC.

    Fields of the window:
        start_minute: The first minute of the day, from 0 to 1,439.
        end_minute: The exclusive end minute, from 1 to 1,440.
        weekdays: One bit per weekday, starting with Monday.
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
        """The line's lookup key: its model, meter, tier and region."""
        return self.model, self.meter, self.tier, self.region

    def encode(self) -> bytes:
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
    """The pricing terms of a hold that a rate card or quote prices.

    Attributes:
        hold: The hold's id.
        card: The rate card or quote that prices the hold.
        model: The model's name id.
        tiers: The permitted tiers. If empty, only ANY lines apply.
        regions: The permitted regions. If empty, only ANY lines apply.
        end_user: A salted tag that identifies the end user; zero for none.
        overrun: The policy for a charge above the hold's maximum.
        debt_limit: With DEBT, how much may be charged above the maximum; otherwise 0.
        beyond: The total charged so far that the reserved funds did not cover.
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
        """Returns whether the terms permit the given tier and region.

        An empty list permits only the zero id.
        """
        return tier in (self.tiers or (NO_ID,)) and region in (self.regions or (NO_ID,))
