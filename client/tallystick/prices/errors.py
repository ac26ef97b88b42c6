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
    NO_LINE = "no price line matches this model, meter, tier and region"
    NOT_NOW = "no price line covers this time and input length"
    SAME_AS = "its SAME_AS line refers to a meter that has no price of its own"
    NO_TIER = "the service tier is not on the rate card"
    NO_REGION = "the region is not on the rate card"
    AMBIGUOUS = "the name is ambiguous on the rate card"
    SEVERAL_BANDS = "the model calls in this response fall into different input-length price bands"
    NOT_IN_FORCE = "the rate card is not in force at that time"
    NO_CARD = "the model is not on any of this provider's rate cards in force"
    NO_BAND = "the price list covers only shorter requests"
    NOT_ACCEPTED = "the hub has not accepted the rate card's prices"


class Unpriced(PriceError):  # noqa: N818 - a public name
    """A usage includes a meter for which the rate card has no price.

    Attributes:
        provider: The provider whose card was searched.
        model: The model that served the request.
        meter: The meter's name.
        reason: Why there is no price.
    """

    code = "UNPRICED"
    default_advice = (
        "Add a price line to the rate card, or a SAME_AS or FREE line if that is intended."
    )

    def __init__(
        self, provider: str, model: str, meter: str, reason: UnpricedReason, *, advice: str = ""
    ) -> None:
        message = f"{provider} {model} has no price for {meter}: {reason.value}."
        super().__init__(message, advice=advice)
        self.provider = provider
        self.model = model
        self.meter = meter
        self.reason = reason


class UnknownModel(PriceError):  # noqa: N818 - a public name
    """The price catalog has no such provider or model."""

    code = "UNKNOWN_MODEL"
    default_advice = "See `PriceCatalog.providers` and `Card.models` for the available names."


class LineReason(Enum):
    NAME = "a name is empty, too long or contains control characters"
    PRICE_RANGE = "the price is not an unsigned 64-bit integer"
    ZERO_WITHOUT_FREE = "the price is zero but the line is not marked FREE"
    FREE_WITH_PRICE = "the line is marked FREE but has a price"
    SAME_AS_SHAPE = "a SAME_AS line refers to itself, has a price, or is FREE"
    ANY_FLAG = "a field is ANY without the flag, or the flag is set without such a field"
    THRESHOLD = "a threshold or minimum quantity is not an unsigned 64-bit integer"
    WINDOW = "the window is empty or outside the week"
    OVERLAP = "two lines price the same meter at the same time and threshold"


class LineRefused(PriceError):  # noqa: N818 - a public name
    """A price line is invalid, or overlaps another line on the same rate card."""

    code = "LINE_REFUSED"
    default_advice = "Fix the price line."

    def __init__(self, reason: LineReason, detail: str) -> None:
        super().__init__(f"{detail}: {reason.value}.")
        self.reason = reason


class UsageReason(Enum):
    NO_USAGE = "the response has no usage object"
    UNKNOWN_SHAPE = "the usage format is not recognised"
    NO_INPUT_COUNT = "the input count is missing"
    NO_OUTPUT_COUNT = "the output count is missing, and no total shows that it is zero"
    NULL_DETAILS = "a details object is null, so the token breakdown is unknown"
    NOT_A_COUNT = "a count is not an integer from 0 to 2^64 - 1"
    CACHE_ABOVE_INPUT = "the cached token count exceeds the input token count"
    PART_ABOVE_WHOLE = "a partial count exceeds the total that includes it"
    TOTAL_MISMATCH = "the total does not equal the sum of its parts"
    AMBIGUOUS_OVERLAP = "two counts may overlap by an unknown amount"
    FOREIGN_COUNTS = "it contains counts in another API's format, which would be lost"
    UNREAD = "its price is unknown, so ignoring it could produce a wrong bill"
    OTHER_MODEL = "it includes tokens of another model, which has its own prices"
    CONTRADICTS = "the response contains conflicting values"
    PART = "the response is incomplete, and the missing part affects the price"


class UsageRefused(PriceError):  # noqa: N818 - a public name
    """The usage in an API response is missing, inconsistent or ambiguous.

    Attributes:
        reason: Why the usage was rejected.
        field: The offending field, such as `usage.prompt_tokens_details`, or "".
    """

    code = "USAGE_REFUSED"
    default_advice = (
        "Bill from your own token count (source GATEWAY_COUNTED), or do not bill this request."
    )

    def __init__(self, reason: UsageReason, detail: str = "", field: str = "") -> None:
        super().__init__(f"{detail or 'The usage object'}: {reason.value}.")
        self.reason = reason
        self.field = field


class BookUnreadable(PriceError):  # noqa: N818 - a public name
    """A price catalog file is missing or malformed."""

    code = "BOOK_UNREADABLE"
    default_advice = "Check the path, and that the file is a LiteLLM or genai-prices catalog."
