"""Usage: the quantity consumed of each meter.

Write `Usage({"input": 1200, "output": 80})`, with names or `Meter` members as keys, or
`input=1200,output=80` as text. A name may be a seller's own, so only a rate card can tell that it
is misspelled.

A zero count costs the same as an absent one, and compares equal. Only `Hold.observe_usage` tells
them apart: `input=0` replaces an earlier report's prompt. Usages can be added but not subtracted.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, TypeVar, cast, final

from tallystick.errors import InvalidArgument
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.limits import MAX_U64
from tallystick.prices.meters import BY_LABEL, Group, Meter, meter_named
from tallystick_ledger.config.toml_json_parsing import did_you_mean

# A type variable, because `Mapping` is invariant in its keys.
_Key = TypeVar("_Key", bound=Meter | str)

_COUNT: Final = re.compile(r"[0-9]{1,20}")
# What model APIs call a meter, in lowercase, without separators and without "tokens" or "count".
_API_NAMES: Final = {
    **{meter.label.replace("_", ""): meter for meter in Meter},
    **dict.fromkeys(("in", "prompt", "promptcachemiss"), Meter.INPUT),
    **dict.fromkeys(("out", "completion", "candidates"), Meter.OUTPUT),
    **dict.fromkeys(
        ("cached", "cachedinput", "cachedcontent", "cachereadinput", "promptcachehit"),
        Meter.CACHE_READ,
    ),
    **dict.fromkeys(("cachecreation", "cachecreationinput", "cachewriteinput"), Meter.CACHE_WRITE),
    **dict.fromkeys(("thinking", "thoughts"), Meter.REASONING),
}


@final
class Usage:
    """An immutable mapping from meters to the quantities used. Nothing is counted under two meters.

    Args:
        counts: The quantity of each meter. A key is a `Meter`, or the name of any meter, such as
            `input` or `gb_hour`.
        lengths: The input tokens of each model call, if a response took several. Price bands use
            these instead of their sum. Ignored in comparisons.

    Raises:
        UsageRefused: A count is not an `int` from 0 to 2^64 - 1 (NOT_A_COUNT).
        InvalidArgument: A meter is invalid or repeated.
    """

    __slots__ = ("_counts", "_lengths", "_zero_meters")

    def __init__(self, counts: Mapping[_Key, int], lengths: Sequence[int] = ()) -> None:
        self._counts: Final[dict[Meter, int]] = {}
        self._zero_meters: tuple[Meter, ...] = ()
        by_meter = cast("Mapping[Meter, int]", counts)
        for key in counts:
            if type(key) is not Meter:
                by_meter = _with_meters_as_keys(counts)
                break
        for meter in sorted(by_meter):
            count = by_meter[meter]
            if type(count) is not int or not 0 <= count <= MAX_U64:
                raise UsageRefused(UsageReason.NOT_A_COUNT, f"{meter.label}={count!r}")
            if count:
                self._counts[meter] = count
            else:
                self._zero_meters += (meter,)
        self._lengths: Final = tuple(lengths)

    def __getitem__(self, meter: Meter | str) -> int:
        return self._counts.get(_find_meter(meter) if isinstance(meter, str) else meter, 0)

    def __iter__(self) -> Iterator[tuple[Meter, int]]:
        """Yields each used meter and its count, in meter order."""
        return iter(self._counts.items())

    def __add__(self, other: "Usage") -> "Usage":
        total = self._stated_counts()
        for meter, count in other._stated_counts().items():
            total[meter] = total.get(meter, 0) + count
        return Usage(total)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Usage) and self._counts == other._counts

    def __hash__(self) -> int:
        return hash(tuple(self._counts.items()))

    def __bool__(self) -> bool:
        return bool(self._counts)

    def __repr__(self) -> str:
        return f"Usage({self})"

    def __str__(self) -> str:
        """Formats the usage as `parse_usage` accepts it. A stated `input=0` is left out."""
        return ",".join([f"{meter.label}={count}" for meter, count in self._counts.items()])

    def _stated_counts(self) -> dict[Meter, int]:
        """Returns the counts, including those that were given as zero."""
        return dict.fromkeys(self._zero_meters, 0) | self._counts

    @property
    def input_length(self) -> int:
        """The total number of input tokens of all kinds, which determines whether long-context
        prices apply.
        """
        return sum(count for meter, count in self if meter.group is Group.INPUT_TOKENS)

    @property
    def lengths(self) -> tuple[int, ...]:
        """The input length of each model call in the request."""
        return self._lengths or (self.input_length,)

    def is_split_by(self, thresholds: Iterable[int]) -> bool:
        """Returns whether a long-context price threshold lies between the shortest model call's
        input length and the request's total.
        """
        return any(min(self.lengths) <= each < self.input_length for each in thresholds if each)


def _with_meters_as_keys(counts: Mapping[_Key, int]) -> dict[Meter, int]:
    by_meter: dict[Meter, int] = {}
    for key, count in counts.items():
        if (meter := _find_meter(key)) in by_meter:
            raise InvalidArgument(f"Meter {meter.label} is given twice.")
        by_meter[meter] = count
    return by_meter


def _find_meter(key: Meter | str) -> Meter:
    """Returns the meter with this name or number, or raises `InvalidArgument`."""
    if isinstance(key, str):
        return meter_named(key)
    with suppress(ValueError):
        return Meter(key)
    raise InvalidArgument(f"Invalid meter: {key!r}.", advice="Use a name such as input.")


def parse_usage(text: str) -> Usage:
    """Parses a usage such as `input=1200,output=80`.

    Raises:
        InvalidArgument: A meter is invalid or repeated, or a count is not a valid u64.
    """
    counts: dict[Meter, int] = {}
    label = ""
    for part in text.split(","):
        before = label
        label, _, digits = (each.strip() for each in part.partition("="))
        if _COUNT.fullmatch(label) and before and not digits:
            raise InvalidArgument(
                f"Unexpected comma in the count of {before}, before {label!r}.",
                advice="Write counts without thousands separators: input=1200,output=80.",
            )
        if not label:
            raise InvalidArgument(
                f"Missing meter in {text!r}.",
                advice="Write input=1200,output=80, with a comma only between two meters.",
            )
        if _COUNT.fullmatch(digits) is None or int(digits) > MAX_U64:
            raise InvalidArgument(
                f"Invalid count in {part.strip()!r}.",
                advice="Expected whole numbers, as in input=1200,output=80.",
            )
        if (meter := meter_named(label)) in counts:
            raise InvalidArgument(f"Meter {label} is given twice.")
        counts[meter] = int(digits)
    return Usage(counts)


def misspelling_advice(label: str, priced: Collection[str]) -> str:
    """Suggests which of the `priced` meters an unpriced one may stand for, or returns ""."""
    if label in BY_LABEL or label in priced:
        return ""
    stem = re.sub(r"_?tokens?(_?count)?$", "", label.lower())
    meter = _API_NAMES.get(re.sub("[-_ ]", "", stem))
    if meter and meter.group in {Group.INPUT_TOKENS, Group.OUTPUT_TOKENS}:
        # The label is a model API's, such as `prompt_tokens`. An API's counts can overlap, so
        # copying them under the meters' names could charge tokens twice.
        return (
            f"Unknown meter {label!r}; did you mean {meter.label}? Count each token once: input "
            "leaves out cached tokens, and output leaves out those under reasoning."
        )
    near = did_you_mean(stem, priced)
    return near and f"Unknown meter {label!r}{near}"
