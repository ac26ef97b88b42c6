"""The pricing terms of a hold and the usage reported with a charge.

A priced RESERVE fixes the rate card, the model and the permitted tiers and regions. Its CAPTUREs,
and METER records, report the tier, region and quantity of each meter. Both have a fixed layout in
the CONT payload. Source: format.md section 6.
"""

import struct
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from itertools import starmap
from typing import Final, Self, cast

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import (
    BytesLike,
    Field,
    Layout,
    Packed,
    id_at,
    u16_at,
    u128_at,
)
from tallystick_ledger.ids import NO_ID, CardId, MandateId, NameId, QuoteId
from tallystick_ledger.records.base import check_zero, enum_field, require, require_id, require_u64
from tallystick_ledger.records.kinds import Overrun

TERMS_CONTS: Final = 3

# tier; region; line count
_USAGE: Final = struct.Struct("<16s16sH6x")
# meter; quantity
_USAGE_LINE: Final = struct.Struct("<16sQ")
_MAX_USAGE_BYTES: Final = _USAGE.size + limits.MAX_USAGE_LINES * _USAGE_LINE.size
MAX_USAGE_CONTS: Final = -(-_MAX_USAGE_BYTES // limits.CONT_PAYLOAD_BYTES)


def check_names(names: Iterable[NameId]) -> None:
    """Raises BAD_FIELD unless the name ids are non-zero and strictly ascending."""
    before: bytes = NO_ID
    for name in names:
        require_id("name", name)
        require(before < name, Code.BAD_FIELD, "name ids must be non-zero and strictly ascending")
        before = name


def names_of(field: BytesLike) -> tuple[NameId, ...]:
    """Decodes a zero-padded array of name ids, rejecting gaps.

    Raises:
        RecordError: BAD_FIELD if a non-zero id follows a zero one.
    """
    ids = [bytes(field[at : at + limits.ID_BYTES]) for at in range(0, len(field), limits.ID_BYTES)]
    count = ids.index(NO_ID) if NO_ID in ids else len(ids)
    require(
        not any(map(any, ids[count:])),
        Code.BAD_FIELD,
        "invalid list of name ids: a non-zero id follows a zero one",
    )
    return tuple(NameId(name) for name in ids[:count])


# The default of every `overrun` argument. `CardTerms` replaces it.
UNSTATED: Final = cast("Overrun", None)


def _name_list_field(start: int) -> Field:
    size = limits.MAX_PERMITTED * limits.ID_BYTES
    return Field(start, size, limits.ID_BYTES, pack=b"".join, unpack=names_of)


@dataclass(frozen=True, slots=True)
class CardTerms(Packed):
    """The pricing terms of a hold: its rate card or quote, its model, and how to handle captures
    above its maximum.

    Attributes:
        card: The published rate card that prices the hold; zero if a quote does.
        model: The name id of a model on the rate card.
        tiers: Up to 4 permitted tiers, in ascending order. If empty, only ANY lines apply.
        regions: Up to 4 permitted regions, in ascending order. If empty, only ANY lines apply.
        end_user: A salted tag that identifies the end user; zero for none.
        overrun: The policy for a charge above the hold's maximum. The default is CAP, which allows
            a late capture.
        debt_limit: With DEBT, how much may be charged above the maximum, at least 1; otherwise 0.
        quote: The quote that prices the hold; zero if a rate card does.
        mandate: The mandate under which the payee signs; zero if the payer signs.
        refuses_excess: Whether the SDK refuses a cost above the maximum, which the ledger would
            cap. It is set unless `overrun` is stated, and is neither encoded nor compared.
    """

    LAYOUT = Layout(
        232,
        card=id_at(0),
        model=id_at(16),
        tiers=_name_list_field(32),
        regions=_name_list_field(96),
        end_user=id_at(160),
        overrun=u16_at(176, Overrun),
        debt_limit=u128_at(184),
        quote=id_at(200),
        mandate=id_at(216),
    )

    card: CardId
    model: NameId
    tiers: tuple[NameId, ...] = ()
    regions: tuple[NameId, ...] = ()
    end_user: bytes = NO_ID
    overrun: Overrun = UNSTATED
    debt_limit: int = 0
    quote: QuoteId = QuoteId(NO_ID)  # noqa: RUF009 - a constant
    mandate: MandateId = MandateId(NO_ID)  # noqa: RUF009
    refuses_excess: bool = field(default=False, kw_only=True, compare=False, repr=False)

    def __post_init__(self) -> None:
        if self.overrun is UNSTATED:
            object.__setattr__(self, "overrun", Overrun.CAP)
            object.__setattr__(self, "refuses_excess", True)
        self.LAYOUT.check(self)
        is_one = NO_ID in (self.quote, self.card)
        require(is_one, Code.RESERVED_NONZERO, "a hold cannot specify both a rate card and a quote")
        for names in filter(None, (self.tiers, self.regions)):
            require(
                len(names) <= limits.MAX_PERMITTED,
                Code.BAD_FIELD,
                f"too many tiers or regions: {len(names)}; the maximum is 4",
            )
            check_names(names)
        is_debt = self.overrun is Overrun.DEBT
        require(
            is_debt == (self.debt_limit > 0),
            Code.BAD_FIELD,
            "a debt limit is required with overrun policy DEBT, and not allowed otherwise",
        )
        by_payer = self.mandate == NO_ID
        require(
            by_payer or not is_debt,
            Code.BAD_FIELD,
            "a hold under a mandate cannot use overrun policy DEBT",
        )

    @property
    def priced_by(self) -> CardId:
        """The id of the quote, if there is one, or else of the rate card."""
        return CardId(self.quote) if self.quote != NO_ID else self.card

    @property
    def allows_late_capture(self) -> bool:
        return self.overrun is not Overrun.REJECT

    def admits(self, found: "CardTerms | None") -> bool:
        """Whether a hold's terms are these. Without a stated overrun policy, REJECT will do too."""
        return found == self or (
            self.refuses_excess and found == replace(self, overrun=Overrun.REJECT)
        )

    @classmethod
    def decode(cls, content: bytes, *, is_quote: bool = False, is_mandated: bool = False) -> Self:
        """Decodes the terms from a RESERVE's CONT payload, given the RESERVE's pricing mode and
        flags.
        """
        size, unused = cls.LAYOUT.size, cls.LAYOUT.slice_of("card" if is_quote else "quote")
        used = size if is_mandated else cls.LAYOUT.slice_of("mandate").start
        reserved = (*cls.LAYOUT.gaps, (used, len(content)), (unused.start, unused.stop))
        check_zero(content, reserved)
        enum_field(Overrun, int.from_bytes(content[cls.LAYOUT.slice_of("overrun")], "little"))
        terms = cls._read(content[:size])
        named = not is_quote or terms.quote != NO_ID
        require(named, Code.BAD_FIELD, "a hold in QUOTE mode requires a quote id")
        named = not is_mandated or terms.mandate != NO_ID
        require(named, Code.BAD_FIELD, "a hold with the MANDATED flag requires a mandate id")
        return terms


@dataclass(frozen=True, slots=True)
class ServedUsage:
    """The metered usage of a request, with the tier and region that served it.

    Attributes:
        tier: The name id of the tier that served it; zero if the hold permits no tiers.
        region: The name id of the region that served it; zero if the hold permits no regions.
        lines: (meter, cumulative quantity) pairs in ascending order of meter, each at least 1.
    """

    tier: NameId = NameId(NO_ID)  # noqa: RUF009 - a constant
    region: NameId = NameId(NO_ID)  # noqa: RUF009
    lines: tuple[tuple[NameId, int], ...] = ()

    def __post_init__(self) -> None:
        require_id("tier", self.tier)
        require_id("region", self.region)
        require(
            len(self.lines) <= limits.MAX_USAGE_LINES,
            Code.BAD_FIELD,
            "too many meters in the usage; the maximum is 32",
        )
        for _, quantity in self.lines:
            require_u64("quantity", quantity)
            require(quantity > 0, Code.BAD_FIELD, "usage quantities must be greater than zero")
        check_names([meter for meter, _ in self.lines])

    @property
    def cont_count(self) -> int:
        """The number of CONT records needed to carry the usage."""
        return continuation_records.cont_count(self.size_of(len(self.lines)))

    def encode(self) -> bytes:
        head = _USAGE.pack(self.tier, self.region, len(self.lines))
        return head + b"".join(starmap(_USAGE_LINE.pack, self.lines))

    @staticmethod
    def size_of(line_count: int) -> int:
        """Returns the encoded size in bytes of a usage with `line_count` lines."""
        return _USAGE.size + line_count * _USAGE_LINE.size

    @classmethod
    def conts_end(cls, content: bytes, start: int) -> int:
        """Returns the payload offset at which the usage's last CONT record ends.

        Raises:
            RecordError: BAD_FIELD for too many meters, or CONT_NOT_ALLOWED for too few CONT
                records.
        """
        conts = continuation_records.cont_count(cls._end_offset(content, start))
        end = conts * limits.CONT_PAYLOAD_BYTES
        require(end <= len(content), Code.CONT_NOT_ALLOWED, "too few CONT records for the usage")
        return end

    @classmethod
    def _end_offset(cls, content: bytes, start: int) -> int:
        _, _, count = _USAGE.unpack_from(content, start)
        require(
            count <= limits.MAX_USAGE_LINES,
            Code.BAD_FIELD,
            f"too many meters in the usage: {count}; the maximum is 32",
        )
        return start + cls.size_of(count)

    @classmethod
    def decode(cls, content: bytes, start: int = 0) -> Self:
        """Decodes a usage from a zero-padded CONT payload, beginning at offset `start`."""
        end = cls._end_offset(content, start)
        tier, region, _ = _USAGE.unpack_from(content, start)
        conts = len(content) // limits.CONT_PAYLOAD_BYTES
        require(
            conts == continuation_records.cont_count(end),
            Code.CONT_NOT_ALLOWED,
            f"wrong number of CONT records for the usage: {conts}",
        )
        check_zero(content, ((start + 34, start + 40), (end, len(content))))
        pairs = _USAGE_LINE.iter_unpack(content[start + _USAGE.size : end])
        lines = tuple((NameId(meter), quantity) for meter, quantity in pairs)
        return cls(NameId(tier), NameId(region), lines)
