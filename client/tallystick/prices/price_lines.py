"""The price line: the price of one meter for a model, tier and region.

A line belongs to a card, which has one provider and one unit, such as USD. The line applies when
all of these conditions hold:

| field | condition |
|---|---|
| model, tier, region | equals the *served* value; `ANY`, with the flag ANY, matches all |
| meter | the meter was used |
| above | the input length is strictly greater; the price then applies to the whole request |
| window | the time of the request is inside it |

The price is an integer number of nano-units per million of the meter. Zero requires the FREE flag,
so that a missing price never makes usage free. A SAME_AS line uses another meter's price under the
same conditions.
"""

from dataclasses import dataclass
from enum import IntFlag
from typing import Final

from tallystick.prices.errors import LineReason, LineRefused
from tallystick.prices.limits import MAX_NAME_BYTES, MAX_U64
from tallystick.prices.meters import Meter
from tallystick.prices.rates import Rate
from tallystick.prices.time_windows import ALWAYS, Window

# Wildcard for any model, tier or region. It is not a valid name.
ANY: Final = "*"
# The default service tier.
STANDARD: Final = "standard"


class LineFlag(IntFlag):
    """Flags that mark a price line as free, as an alias for another meter's price, or as a
    wildcard.
    """

    NONE = 0
    FREE = 1
    SAME_AS = 2
    ANY = 4


@dataclass(frozen=True, slots=True)
class PriceLine:
    """The price of one meter for a model, tier, region, input length and time window.

    Attributes:
        model: The model name, or ANY.
        meter: The meter that is priced.
        price: Nano-units per million of the meter, as a u64. Zero only with FREE or SAME_AS.
        tier: The service tier, or ANY.
        region: The region, or ANY.
        above: The input length above which the line applies. 0 matches every length.
        window: The times of the week at which the line applies.
        flags: Any of FREE, SAME_AS and ANY.
        same_as: With SAME_AS, the meter whose price applies.
        at_least: The minimum quantity billed per request, or 0 for none.
        rate: The price as the seller wrote it, if that is not per million.

    Raises:
        LineRefused: The line is invalid. See `LineReason`.
    """

    model: str
    meter: Meter
    price: int
    tier: str = STANDARD
    region: str = ANY
    above: int = 0
    window: Window = ALWAYS
    flags: LineFlag = LineFlag.ANY
    same_as: Meter | None = None
    at_least: int = 0
    rate: Rate | None = None

    def __post_init__(self) -> None:
        for name in (self.model, self.tier, self.region):
            if name != ANY and not is_name(name):
                raise LineRefused(LineReason.NAME, repr(name))
        if type(self.price) is not int or not 0 <= self.price <= MAX_U64:
            raise LineRefused(LineReason.PRICE_RANGE, self._title())
        for threshold in (self.above, self.at_least):
            if type(threshold) is not int or not 0 <= threshold <= MAX_U64:
                raise LineRefused(LineReason.THRESHOLD, self._title())
        if (ANY in (self.model, self.tier, self.region)) != bool(self.flags & LineFlag.ANY):
            raise LineRefused(LineReason.ANY_FLAG, self._title())
        self._check_price()

    def _check_price(self) -> None:
        free = bool(self.flags & LineFlag.FREE)
        if self.flags & LineFlag.SAME_AS:
            if self.same_as in (None, self.meter) or self.price or free:
                raise LineRefused(LineReason.SAME_AS_SHAPE, self._title())
        elif self.same_as is not None:
            raise LineRefused(LineReason.SAME_AS_SHAPE, self._title())
        elif free and self.price:
            raise LineRefused(LineReason.FREE_WITH_PRICE, self._title())
        elif not free and not self.price:
            raise LineRefused(LineReason.ZERO_WITHOUT_FREE, self._title())

    def _title(self) -> str:
        return f"{self.model} {self.meter.label} {self.tier} {self.region} >{self.above}"

    @property
    def key(self) -> tuple[str, Meter, str, str]:
        """The model, meter, tier and region by which the line is looked up."""
        return self.model, self.meter, self.tier, self.region

    def canonical(self) -> bytes:
        """Returns the line's canonical encoding, which is hashed into the card's digest.

        Fields are separated by NUL, which no name can contain.
        """
        window = self.window
        fields = (
            self.model,
            self.meter.value,
            self.price,
            self.tier,
            self.region,
            self.above,
            window.start_minute,
            window.end_minute,
            window.weekdays,
            self.flags.value,
            0 if self.same_as is None else self.same_as.value,
            *([self.at_least] if self.at_least else []),
        )
        return "\0".join(str(field) for field in fields).encode() + b"\n"


def is_name(text: str) -> bool:
    return (
        text != ANY
        and 0 < len(text.encode("utf-8", "surrogatepass")) <= MAX_NAME_BYTES
        and text.isprintable()
        and text == text.strip()
    )
