"""Errors raised when importing prices, reading usage or calculating charges.

A missing price always raises and is never billed as zero.

    TallystickError
    └── PriceError
        ├── Unpriced         no price line covers the usage
        ├── UnknownModel     the catalog has no such provider or model
        ├── LineRefused      a price line is invalid or overlaps another
        ├── UsageRefused     a usage object is inconsistent or incomplete
        └── BookUnreadable   a file is not a valid price catalog
"""

from enum import Enum

from tallystick.errors import TallystickError


class PriceError(TallystickError):
    """Base class for errors about prices and usage. Nothing was billed."""

    code = "PRICE"


class UnpricedReason(Enum):
    """The reason that a usage has no price."""

    NO_LINE = "no line for this model and meter in this tier and region"
    NOT_NOW = "lines exist, but none covers this instant and input length"
    SAME_AS = "its line says SAME_AS another meter that has no price of its own"
    NO_TIER = "the card knows no such service tier"
    NO_REGION = "the card knows no such region"
    AMBIGUOUS = "the card has two names with this text"
    SEVERAL_BANDS = "the calls of this answer have different prices by their length"
    NOT_IN_FORCE = "the card is not in force then"
    NO_CARD = "no published card of this provider that is in force has the model"
    NO_BAND = "the price list has one for shorter requests only"


class Unpriced(PriceError):  # noqa: N818 - says what happened
    """A usage includes a meter for which the rate card has no price.

    Attributes:
        provider: The provider whose card was searched.
        model: The model that served the request.
        meter: The meter's name.
        reason: Why there is no price.
    """

    code = "UNPRICED"
    default_advice = "Add the line to the card, or a SAME_AS or FREE line if that is what is meant."

    def __init__(self, provider: str, model: str, meter: str, reason: UnpricedReason) -> None:
        super().__init__(f"{provider} {model} has no price for {meter}: {reason.value}.")
        self.provider = provider
        self.model = model
        self.meter = meter
        self.reason = reason


class UnknownModel(PriceError):  # noqa: N818 - says what happened
    """The price catalog has no such provider or model."""

    code = "UNKNOWN_MODEL"
    default_advice = "`PriceCatalog.providers` and `Card.models` list what there is."


class LineReason(Enum):
    """The reason that a price line is invalid."""

    NAME = "a name is empty, too long or holds control characters"
    PRICE_RANGE = "the price is no integer of 64 bits"
    ZERO_WITHOUT_FREE = "the price is zero but the line does not say FREE"
    FREE_WITH_PRICE = "the line says FREE but has a price"
    SAME_AS_SHAPE = "a SAME_AS line names itself, has a price, or is FREE"
    ANY_FLAG = "a field is ANY without the flag, or the flag is set without such a field"
    THRESHOLD = "a threshold or least quantity is no integer of 64 bits"
    WINDOW = "the window is empty or outside the week"
    OVERLAP = "two lines price the same meter at the same time and threshold"


class LineRefused(PriceError):  # noqa: N818 - says what happened
    """A price line is invalid, or overlaps another line on the same rate card."""

    code = "LINE_REFUSED"
    default_advice = "Correct the line."

    def __init__(self, reason: LineReason, detail: str) -> None:
        super().__init__(f"{detail}: {reason.value}.")
        self.reason = reason


class UsageReason(Enum):
    """The reason that a response's usage cannot be read."""

    NO_USAGE = "there is no usage object"
    UNKNOWN_SHAPE = "no known API reports usage in this shape"
    NO_INPUT_COUNT = "it does not say how much went in"
    NO_OUTPUT_COUNT = "it does not say how much came out, and no total shows that nothing did"
    NULL_DETAILS = "a detail object is null: how the tokens split is unknown"
    NOT_A_COUNT = "a count is no integer of 0 to 2^64 - 1"
    CACHE_ABOVE_INPUT = "more tokens were cached than went in"
    PART_ABOVE_WHOLE = "a part is larger than the whole it is part of"
    TOTAL_MISMATCH = "its total is not the sum of its parts"
    AMBIGUOUS_OVERLAP = "two parts may overlap and it does not say by how much"
    FOREIGN_COUNTS = "it has counts of another API, which this adapter would lose"
    UNREAD = "its price is not known here, so a bill without it could be wrong"
    OTHER_MODEL = "tokens of another model, which has prices of its own"
    CONTRADICTS = "the answer says two things of it"
    PART = "this is a part of an answer, and the rest of it changes the price"


class UsageRefused(PriceError):  # noqa: N818 - says what happened
    """The usage in an API response is missing, inconsistent or ambiguous.

    Attributes:
        reason: Why the usage was rejected.
        field: The offending field, such as `usage.prompt_tokens_details`, or "".
    """

    code = "USAGE_REFUSED"
    default_advice = "Bill from a count of your own (source GATEWAY_COUNTED), or not at all."

    def __init__(self, reason: UsageReason, detail: str = "", field: str = "") -> None:
        super().__init__(f"{detail or 'The usage object'}: {reason.value}.")
        self.reason = reason
        self.field = field


class BookUnreadable(PriceError):  # noqa: N818 - says what happened
    """A price catalog file is missing or malformed."""

    code = "BOOK_UNREADABLE"
    default_advice = "Check the path, and which of the two books it is."
