"""Types and helpers shared by the usage adapters.

`Counts` records every field that an adapter reads, and `unknown_fields` checks the rest, because an
unread count could be unbilled usage.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, final

from tallystick.prices import _server_usage
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.limits import MAX_U64
from tallystick.prices.meters import Meter
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.usage import Usage

_INDEX: Final = re.compile(r"\[[0-9]+\]")
# Matches an integer such as `60.0`, from SDKs that parse all numbers as floats.
_WHOLE: Final = re.compile(r"([0-9]{1,15})\.0")
_CAPITAL: Final = re.compile(r"(?<=[a-z])(?=[A-Z])")
_DEFAULT_TIERS: Final = frozenset(
    {"", "default", "auto", "on_demand", "unspecified", "traffic_type_unspecified", STANDARD}
)
_TIERS: Final = {
    "on_demand_priority": "priority",
    "on_demand_flex": "flex",
    "on_demand_offpeak": "offpeak",
    "provisioned_throughput": "provisioned",
}


class Dialect(Enum):
    OPENAI_CHAT = "openai-chat"
    OPENAI_RESPONSES = "openai-responses"
    OPENAI_EMBEDDINGS = "openai-embeddings"
    OPENAI_DURATION = "openai-duration"
    ANTHROPIC = "anthropic"
    GEMINI = "gemini"
    BEDROCK = "bedrock"
    COHERE = "cohere"
    OTEL = "otel"


@dataclass(frozen=True, slots=True)
class Reading:
    """The usage, model, tier and region extracted from one API response.

    Attributes:
        dialect: The response format.
        usage: The disjoint counts by meter.
        model: The model named in the response, or "".
        tier: The service tier, or STANDARD if the response names none.
        region: The region, if the API prices it separately, or else "".
        notes: Human-readable warnings about costs that `usage` may not reflect.
        unstated: Meters that may account for some tokens, because their breakdown was null and the
            caller chose to treat nulls as zero.
    """

    dialect: Dialect
    usage: Usage
    model: str = ""
    tier: str = STANDARD
    region: str = ""
    notes: tuple[str, ...] = ()
    unstated: frozenset[Meter] = frozenset()


class NullPolicy(Enum):
    """How to treat a JSON null in a response field that should hold a count."""

    REFUSED = "the server knows the count and leaves it out"
    DECLARED = "nothing, according to the caller; noted in `Read.nulls`"
    ABSENT = "nothing, by the API's documentation"


@dataclass(slots=True)
class FieldTracker:
    """Tracks which fields of a response have been read, and which the caller declared free of
    charge.

    All `Counts` of one response share an instance. Paths look like `usage.prompt_tokens`, and in
    `free`, `[]` matches any list index. `nulls` were treated as absent at the caller's request.
    """

    paths: set[str] = field(default_factory=set)
    nulls: set[str] = field(default_factory=set)
    free: frozenset[str] = frozenset()

    def is_free(self, path: str) -> bool:
        plain = _INDEX.sub("[]", path)
        return any(
            each == name or each.startswith((f"{name}.", f"{name}["))
            for each in (path, plain)
            for name in self.free
        )


@final
class Counts:
    """A view of one JSON object in a response. It validates fields and records which have been
    read.

    Missing and null are distinct: a missing optional count is zero, while a null one is unknown.
    """

    __slots__ = ("_has_snake_names", "_null", "_path", "_values", "read")

    def __init__(
        self,
        values: Mapping[str, object],
        path: str = "",
        *,
        null: NullPolicy = NullPolicy.REFUSED,
        has_snake_names: bool = False,
        read: FieldTracker | None = None,
    ) -> None:
        self._values = values
        self._path = path
        self._null = null
        self._has_snake_names = has_snake_names
        self.read = FieldTracker() if read is None else read

    def with_nulls_absent(self) -> "Counts":
        """Returns a view that treats null values as missing."""
        return self._child_view(self._values, self._path, null=NullPolicy.ABSENT)

    def with_snake_names(self) -> "Counts":
        return self._child_view(self._values, self._path, has_snake_names=True)

    def where(self, key: str) -> str:
        """Returns the full path of a field, for use in error messages."""
        return f"{self._path}{self._name(key)}"

    def has(self, key: str) -> bool:
        """Returns whether the field is present, even if it is null."""
        return self._name(key) in self._values

    def has_value(self, key: str) -> bool:
        """Returns whether the field is present and not empty."""
        return bool(self._values.get(self._name(key)))

    def count(self, key: str) -> int | None:
        """Returns a field as a non-negative integer, or None if it is missing.

        Raises:
            UsageRefused: The value is null (NULL_DETAILS) or invalid (NOT_A_COUNT).
        """
        value = self._value(key)
        if value is None:
            return None
        whole = _WHOLE.fullmatch(repr(value))
        if whole is not None:
            return int(whole[1])
        if type(value) is not int or not 0 <= value <= MAX_U64:
            where = self.where(key)
            raise UsageRefused(UsageReason.NOT_A_COUNT, f"{where}={value!r}", where)
        return value

    def optional(self, key: str) -> int:
        """Returns a count, or 0 if it is missing.

        Raises `UsageRefused` as `count` does.
        """
        return self.count(key) or 0

    def required(self, key: str, reason: UsageReason) -> int:
        """Returns a count, or raises `UsageRefused` with `reason` if it is missing."""
        count = self.count(key)
        if count is None:
            raise UsageRefused(reason, self.where(key), self.where(key))
        return count

    def nested(self, key: str) -> "Counts":
        """Returns a nested object, which is empty if the field is missing.

        Raises:
            UsageRefused: The value is null (NULL_DETAILS) or not an object (UNKNOWN_SHAPE).
        """
        value = self._value(key)
        if value is None:
            value = {}
        if not isinstance(value, Mapping):
            raise UsageRefused(UsageReason.UNKNOWN_SHAPE, self.where(key), self.where(key))
        return self._child_view(value, f"{self.where(key)}.")

    def root(self, key: str) -> "Counts":
        """Returns the usage object at `key`, or raises `UsageRefused` if it is missing."""
        if self._values.get(self._name(key)) is None:
            raise UsageRefused(UsageReason.NO_USAGE, self._name(key))
        return self.nested(key)

    def objects(self, key: str) -> list["Counts"]:
        """Returns a list of nested objects, which is empty if the field is missing.

        Raises:
            UsageRefused: The value is null (NULL_DETAILS) or not a list of objects (UNKNOWN_SHAPE).
        """
        value = self._value(key)
        if value is None:
            value = []
        if not isinstance(value, list) or not all(isinstance(each, Mapping) for each in value):
            raise UsageRefused(UsageReason.UNKNOWN_SHAPE, self.where(key), self.where(key))
        where = self.where(key)
        return [self._child_view(each, f"{where}[{place}].") for place, each in enumerate(value)]

    def items(self, key: str) -> Iterator["Counts"]:
        """Yields the objects in a list field, ignoring values of any other type."""
        value = self._values.get(self._name(key))
        for place, each in enumerate(value if isinstance(value, list) else ()):
            if isinstance(each, Mapping):
                yield self._child_view(each, f"{self.where(key)}[{place}].", null=NullPolicy.ABSENT)

    def part(self, key: str) -> "Counts":
        """Returns a nested object without validation, or an empty one if there is none."""
        value = self._values.get(self._name(key))
        found = value if isinstance(value, Mapping) else {}
        return self._child_view(found, f"{self.where(key)}.", null=NullPolicy.ABSENT)

    def texts(self, key: str) -> list[str]:
        """Returns the non-empty strings in a list field."""
        value = self._values.get(self._name(key))
        listed = value if isinstance(value, list) else []
        return [each for each in listed if isinstance(each, str) and each]

    def text(self, key: str) -> str:
        """Returns a string field, or "" if it is missing or not a string."""
        value = self._values.get(self._name(key))
        if isinstance(value, str):
            self.read.paths.add(self.where(key))
            return value
        return ""

    def tokens(self, *, excludes_cache: bool = False) -> dict[Meter, int]:
        """Returns the token counts of a usage object in OpenAI's or Anthropic's style.

        Raises:
            UsageRefused: The reader has a doubt that the caller's options do not settle.
        """
        report = _server_usage.read_usage(self._values, excludes_cache=excludes_cache)
        for doubt in report.doubts(self._path):
            if doubt.reason is UsageReason.NULL_DETAILS and self._null is NullPolicy.DECLARED:
                self.read.nulls.add(doubt.field)
            elif not (
                doubt.reason is UsageReason.AMBIGUOUS_OVERLAP and self.read.is_free(doubt.field)
            ):
                raise doubt
        self.read.paths.update(report.known_fields(self._path))
        counts = (report.prompt or {}) | (report.output or {})
        if cached_media := sum(report.cached_media.values()):
            counts[Meter.CACHE_READ] -= cached_media
            counts |= report.cached_media
        return counts

    def refuse(self, reason: UsageReason, key: str, detail: str = "") -> None:
        """Raises `UsageRefused` for a field, unless the caller declared the field free of
        charge.
        """
        where = self.where(key)
        if not self.read.is_free(where):
            raise UsageRefused(reason, detail or where, where)

    def _name(self, key: str) -> str:
        return _CAPITAL.sub("_", key).lower() if self._has_snake_names else key

    def _value(self, key: str) -> object:
        name = self._name(key)
        if name not in self._values:
            return None
        where = self.where(key)
        value = self._values[name]
        if value is None and self._null is NullPolicy.REFUSED:
            raise UsageRefused(UsageReason.NULL_DETAILS, where, where)
        self.read.paths.add(where)
        if value is None and self._null is NullPolicy.DECLARED:
            self.read.nulls.add(where)
        return value

    def _child_view(
        self,
        values: Mapping[str, object],
        path: str,
        *,
        null: NullPolicy | None = None,
        has_snake_names: bool = False,
    ) -> "Counts":
        return Counts(
            values,
            path,
            null=null or self._null,
            has_snake_names=has_snake_names or self._has_snake_names,
            read=self.read,
        )


def remainder(whole: int, parts: int, what: str, reason: UsageReason | None = None) -> int:
    """Returns `whole - parts`, or raises `UsageRefused` if that would be negative.

    The error's reason defaults to PART_ABOVE_WHOLE.
    """
    if parts > whole:
        detail = f"{what}: {parts} of {whole}"
        raise UsageRefused(reason or UsageReason.PART_ABOVE_WHOLE, detail, what)
    return whole - parts


def consistent_count(*stated: tuple[Counts, str]) -> int:
    """Returns the count that several equivalent fields agree on, or 0 if none is set.

    Raises:
        UsageRefused: The fields disagree (CONTRADICTS), or one is not a valid count.
    """
    found = {each.where(key): each.count(key) for each, key in stated}
    counts = {where: count for where, count in found.items() if count is not None}
    if len(set(counts.values())) > 1:
        detail = ", ".join(f"{where}={count}" for where, count in counts.items())
        raise UsageRefused(UsageReason.CONTRADICTS, detail, next(iter(counts)))
    return next(iter(counts.values()), 0)


def normalize_tier(stated: str) -> str:
    """Maps a provider's service tier to its name in price catalogs. Unknown names are
    lowercased.
    """
    name = stated.rpartition(".")[2].lower()  # Python enums print as `TrafficType.FLEX`
    return STANDARD if name in _DEFAULT_TIERS else _TIERS.get(name, name)
