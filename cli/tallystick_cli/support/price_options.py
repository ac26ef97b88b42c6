"""Options and parsers shared by the commands that price usage."""

import datetime as dt
import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Any, Final, TypeAlias

import typer

from tallystick.building.draft import build
from tallystick.errors import InvalidArgument
from tallystick.prices import (
    Bundled,
    ImportPolicy,
    PriceCatalog,
    Reading,
    Seller,
    Usage,
    bundled_book,
    join_events,
    open_book,
    parse_usage,
    read_usage,
)
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.model_name_matching import bare_name
from tallystick.texts.escaping import for_shell
from tallystick.texts.text_files import read_text
from tallystick_cli.support.ids import parse_id
from tallystick_ledger.config.toml_json_parsing import parse_json
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.ids import NO_ID, NameId
from tallystick_ledger.records import ServedUsage

BUNDLED: Final = {which.name.lower(): which for which in Bundled}
BOOK_HELP: Final = (
    "Price catalog: `litellm` or `genai` for a bundled one, a file in either format, or your own "
    "CSV or TOML price table."
)
_EPOCH: Final = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
_NS_PER_US: Final = 1_000

RepairOption: TypeAlias = Annotated[
    bool,
    typer.Option(
        "--repair",
        help="Round catalog prices that cannot be represented exactly to the nearest valid price.",
    ),
]
FreeZerosOption: TypeAlias = Annotated[
    bool,
    typer.Option(
        "--free-zeros",
        help="Treat a price of zero as free, unless other catalog data contradicts it.",
    ),
]
SameAsOption: TypeAlias = Annotated[
    bool,
    typer.Option(
        "--same-as-parents", help="Bill a meter that has no price at the price of its parent meter."
    ),
]
AsWrittenOption: TypeAlias = Annotated[
    bool,
    typer.Option(
        "--as-written",
        help="Use the catalog as written, without adding announced price changes that it lacks.",
    ),
]
UsageOption: TypeAlias = Annotated[
    str, typer.Option(help="input=1200,cache_read=8000,output=80", metavar="USAGE")
]
TagOption: TypeAlias = Annotated[
    str,
    typer.Option(
        help="Your own ID for what the charge belongs to, such as a job. `history --tag` finds it."
    ),
]
AnswerOption: TypeAlias = Annotated[
    Path | None,
    typer.Option(
        help="File with a provider's JSON response (OpenAI, Anthropic, Gemini, Bedrock or "
        "OpenTelemetry) to read the usage, model and tier from."
    ),
]
NullsOption: TypeAlias = Annotated[
    bool,
    typer.Option(
        "--null-details-are-none",
        help="Treat null token breakdowns in the --answer response as zero.",
    ),
]
FreeOption: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(
        "--free",
        metavar="FIELD",
        help="Usage field in the --answer response to treat as free, named as in the error "
        "message. Repeatable.",
    ),
]

USED_OPTION: Final = typer.Option(
    help="Quantity used of one meter, given by its ID. Repeat it for each meter.",
    metavar="METER=QUANTITY",
)


def read_served(used: list[str], tier: str, region: str) -> ServedUsage:
    """Parses `--used METER=QUANTITY` values with a tier ID and a region ID.

    Raises:
        InvalidArgument: A value is malformed, or the usage exceeds a limit.
    """
    counted: dict[NameId, int] = {}
    for text in used:
        name, _, quantity = text.partition("=")
        meter = NameId(parse_id("meter", name))
        if not (quantity.isascii() and quantity.isdigit()) or meter in counted:
            raise InvalidArgument(
                f"Invalid usage: {text!r}.",
                advice="Expected METER=QUANTITY, with each meter at most once.",
            )
        counted[meter] = int(quantity)
    lines = tuple(sorted(counted.items()))
    return build(ServedUsage, _parse_name("tier", tier), _parse_name("region", region), lines)


def _parse_name(what: str, text: str) -> NameId:
    return NameId(parse_id(what, text) if text else NO_ID)


@dataclass(frozen=True, slots=True)
class ResponseOptions:
    """The options for reading a provider's response: `--null-details-are-none` and `--free`."""

    nulls_are_none: bool = False
    free: Sequence[str] = ()


def read_used(
    usage: str, answer: Path | None, options: ResponseOptions | None = None
) -> tuple[Usage, Reading | None]:
    """Returns the usage from `--usage` or `--answer`, and the parsed response if any.

    Raises:
        InvalidArgument: Neither or both options were given, or the value is invalid.
        UsageRefused: The response's usage is ambiguous.
    """
    if bool(usage) == (answer is not None):
        raise InvalidArgument(
            "Exactly one source of usage is required.", advice="Pass either --usage or --answer."
        )
    if answer is None:
        return parse_usage(usage), None
    reading = read_answer(answer, options)
    return reading.usage, reading


def usage_notes(reading: Reading | None) -> list[tuple[str, str]]:
    return [] if reading is None else [("note", note) for note in reading.notes]


def model_notes(reading: Reading | None, priced: str) -> list[str]:
    """Returns a warning if the response names a different model than the one priced.

    Provider prefixes, date suffixes and similar decorations are ignored.
    """
    answered = "" if reading is None else reading.model
    if not answered or bare_name(answered) == bare_name(priced):
        return []
    return [f"the response is from {answered}, but was priced as {priced}"]


def check_split(reading: Reading | None, priced: Iterable[str]) -> None:
    """Raises `UsageRefused` if a null token count in the response could hide usage that has its own
    price.

    `priced` lists the labels of the meters that have their own price. The error's reason is
    NULL_DETAILS.
    """
    hidden = set() if reading is None else {meter.label for meter in reading.unstated}
    found = sorted(hidden & set(priced))
    if found:
        error = UsageRefused(
            UsageReason.NULL_DETAILS, f"Some tokens may be {found[0]}, which is priced separately"
        )
        error.advice = _ADVICE[UsageReason.NULL_DETAILS]
        raise error


def format_instant(at_ns: int) -> str:
    """Formats a nanosecond timestamp as ISO 8601 in UTC."""
    moment = _EPOCH + dt.timedelta(microseconds=at_ns // _NS_PER_US)
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")


def open_source(source: str, policy: ImportPolicy, seller: Seller | None = None) -> PriceCatalog:
    """Loads a bundled price catalog by name, or a catalog file by path.

    `seller` is needed for price tables, which do not name their seller.

    Raises:
        BookUnreadable: The file is missing or is not a price catalog.
    """
    if source in BUNDLED:
        return bundled_book(BUNDLED[source], policy)
    return open_book(Path(source), policy, seller)


def read_answer(path: Path, options: ResponseOptions | None = None) -> Reading:
    """Reads the usage from a saved provider API response.

    Null counts are listed in the result's `unstated` unless `nulls_are_none` is set. See
    `check_split`.

    Raises:
        InvalidArgument: The file is missing or is not a single JSON response.
        UsageRefused: The response's usage is ambiguous.
    """
    options = options or ResponseOptions()
    text = read_text(path, error_type=InvalidArgument)
    try:
        body = _parse_single_response(text)
    except SavedTextError as error:
        raise InvalidArgument(f"Failed to read {path}: {error}.") from error
    try:
        reading = read_usage(body, null_details_are_none=True, free=options.free)
    except UsageRefused as error:
        error.advice = _ADVICE.get(error.reason, _BY_HAND).format(field=for_shell(error.field))
        raise
    return replace(reading, unstated=frozenset()) if options.nulls_are_none else reading


_BY_HAND: Final = "Pass the counts manually: --usage input=1200,output=80."
_ADVICE: Final = {
    UsageReason.UNREAD: (
        "If the field is free, add `--free {field}`. Otherwise pass the counts "
        "manually: --usage input=1200,output=80."
    ),
    UsageReason.OTHER_MODEL: "Price each model's tokens separately with --usage and --model.",
    UsageReason.NULL_DETAILS: "If null means zero here, add --null-details-are-none.",
}


def _parse_single_response(text: str) -> dict[str, Any]:
    """Parses one API response, given as a JSON object or as server-sent events.

    Raises:
        SavedTextError: The text does not contain exactly one response.
    """
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    events = [line.removeprefix("data:").strip() for line in lines if line.startswith("data:")]
    if events:
        answer = join_events(each for each in map(_parse_json_object, events) if each)
        if answer is None:
            raise SavedTextError(
                "the file is not the complete stream of one response; the last event carries the "
                "usage"
            )
        return dict(answer)
    if len(lines) > 1 and all(map(_parse_json_object, lines)):
        raise SavedTextError(
            f"the file contains {len(lines)} responses, one per line; save a single response to a "
            "file"
        )
    body = parse_json(text)
    if isinstance(body, list):
        raise SavedTextError(
            f"the file is a list of {len(body)} values; save a single response to a file"
        )
    if not isinstance(body, dict):
        raise SavedTextError("the file is valid JSON, but a response must be an object")
    return body


def _parse_json_object(line: str) -> dict[str, Any] | None:
    try:
        value = json.loads(line) if line.startswith("{") else None
    except (ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None
