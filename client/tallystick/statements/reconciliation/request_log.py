"""Reads a provider's request log: JSON Lines, a JSON array, or CSV."""

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, tzinfo
from functools import lru_cache, partial
from itertools import chain
from pathlib import Path
from typing import Final

from tallystick import limits
from tallystick.errors import InvalidArgument
from tallystick.prices import _server_usage
from tallystick.prices.adapters import detect, read_usage
from tallystick.prices.errors import UsageRefused
from tallystick.prices.meters import Group
from tallystick.prices.usage import Usage
from tallystick.texts.csv_tables import read_csv
from tallystick.texts.text_files import read_lines
from tallystick.texts.timestamps import parse_instant
from tallystick_ledger.config.toml_json_parsing import parse_json
from tallystick_ledger.errors import SavedTextError

# Field names, in order of preference.
_ID: Final = ("x_request_id", "http_x_request_id", "request_id", "requestid", "id")
_STATUS: Final = ("status", "status_code")
_TIME: Final = ("timestamp", "time", "created_at", "created")
_PATH: Final = ("path", "uri", "request_uri", "url", "request")
_INPUT: Final = ("prompt_tokens", "input_tokens", "tokens_in", "prompttokens", "inputtokens")
_OUTPUT: Final = (
    "completion_tokens",
    "output_tokens",
    "tokens_out",
    "completiontokens",
    "outputtokens",
)
_ANTHROPIC: Final = ("cache_read_input_tokens", "cache_creation_input_tokens")
_FAILED: Final = re.compile(r"[45]\d\d|error|fail|cancel|abort|timeout", re.IGNORECASE)
_HOLD: Final = re.compile(r"(?<![0-9a-f])([0-9a-f]{32})(?![0-9a-f])(-probe)?")
# pandas writes 12.0 in a column with gaps. 12.000 could be either, so it does not match.
_COUNT: Final = re.compile(
    r"(\d{1,18})(?:[.,]00?)?"
    r"|(?!\d+\.000$)([1-9]\d{0,2}([,.'\u2019\s])\d{3}(?:\3\d{3}){0,4})(?:(?!\3)[.,]00?)?",
    re.ASCII,
)
# Paths that run no model.
_FREE: Final = re.compile(
    r"(?:\w+ )?[^?\s]*/(?:models|health|metrics|props|tokenize|apply-template|count_tokens)(?:\s|$)"
)
_TOTAL: Final = re.compile(r"(?:(?:grand )?totals?|sum|summe|gesamt|合计|总计):?", re.IGNORECASE)
_BETWEEN_ITEMS: Final = re.compile(r"[\s,]*")
# nginx's, and those of spreadsheets in which the order of day and month is certain.
_TIME_FORMATS: Final = (
    "%d/%b/%Y:%H:%M:%S %z",
    *(f"{day} %H:%M{s}" for day in ("%Y/%m/%d", "%d.%m.%Y", "%d %b %Y") for s in (":%S", "")),
)
_MAX_PROBE_EVENTS: Final = 16  # the Responses API sends about ten events for one token
_DETAILS: Final = {
    Group.INPUT_TOKENS: re.compile(r"cache\w*': \d"),
    Group.OUTPUT_TOKENS: re.compile(r"(?:reasoning|thinking)\w*': \d"),
}
_STATES_OUTPUT: Final = re.compile(r"'(?:completion|output)_tokens': 0")
_ABSENT: Final = frozenset({"", "-"})
_MAX_SHOWN: Final = 80


class InvalidRequestLog(InvalidArgument):
    """A request log cannot be parsed. `line` is the 1-based line number."""

    code = "INVALID_REQUEST_LOG"
    default_advice = (
        "Expected JSON Lines, or CSV with a header, with request_id and either usage or "
        "prompt_tokens and completion_tokens."
    )

    def __init__(self, path: Path, line: int, reason: str) -> None:
        super().__init__(f"Invalid request log {path}, line {line}: {reason.removesuffix('.')}.")
        self.line = line


@dataclass(frozen=True, slots=True)
class Request:
    """One line of a request log.

    Attributes:
        line: The 1-based line number.
        request_id: The ID as logged, possibly shortened.
        hold: The hold ID within the request ID, or empty.
        is_probe: Whether the hub only counted the prompt, and wanted at most one output token.
        is_owed: False for a probe, a path that runs no model, and a failure without output.
        time_ns: The logged time, or None.
        usage: The token counts, or None if the line has none.
        detailed: The meter groups for which the line states cached or reasoning tokens, even 0.
        model: The requested model, or empty.
        events: How many events of a stream the hub received, or 0 if unknown.
        has_output_count: Whether the line states its output tokens, even 0.
        is_interrupted: Whether the call failed, was stopped, or lost its prompt's count.
        min_output_tokens: A lower bound on the output that the hub must have delivered, or None.
    """

    line: int
    request_id: str
    hold: bytes
    is_probe: bool
    is_owed: bool
    time_ns: int | None
    usage: Usage | None
    detailed: frozenset[Group]
    model: str = ""
    events: int = 0
    has_output_count: bool = True
    is_interrupted: bool = False
    min_output_tokens: int | None = None


def tokens(usage: Usage, group: Group) -> int:
    return sum(count for meter, count in usage if meter.group is group)


def read_request_log(path: Path, zone: tzinfo = UTC) -> Iterator[Request]:
    """Yields the requests of a log, detecting its format from its content. `zone` applies to times
    without an offset.

    Raises:
        InvalidArgument: The file cannot be read.
        InvalidRequestLog: A line is invalid.
    """
    lines = read_lines(path, max_bytes=limits.MAX_RECONCILED_BYTES, error_type=InvalidArgument)
    start = []
    for line in lines:
        start.append(line)
        if line.strip():
            break
    else:
        return
    rows = {"{": _json_rows, "[": _array_rows}.get("".join(start).lstrip()[:1], _csv_rows)
    requests = (_request_of(path, *each, zone) for each in rows(path, chain(start, lines)))
    yield from _without_total(requests) if rows is _csv_rows else requests


def _request_of(path: Path, line: int, row: Mapping[str, object], zone: tzinfo) -> Request:
    try:
        return _parse_request(line, {_field_name(key): value for key, value in row.items()}, zone)
    except (InvalidArgument, UsageRefused) as error:
        raise InvalidRequestLog(path, line, error.details) from error
    except SavedTextError as error:
        raise InvalidRequestLog(path, line, f"invalid usage: {error.reason}") from error


def _without_total(requests: Iterator[Request]) -> Iterator[Request]:
    """Leaves out the last row if it is a spreadsheet's total. A hub chooses the IDs, so a label
    alone must not hide a call.
    """
    if (last := next(requests, None)) is None:
        return
    sums = dict.fromkeys(_DETAILS, 0)
    for following in requests:
        yield last
        for group in sums:
            sums[group] += tokens(last.usage, group) if last.usage else 0
        last = following
    is_sum = not last.usage or all(tokens(last.usage, group) == sums[group] for group in sums)
    if not (last.time_ns is None and is_sum and _TOTAL.fullmatch(last.request_id)):
        yield last


def _json_rows(path: Path, lines: Iterator[str]) -> Iterator[tuple[int, Mapping[str, object]]]:
    for number, line in enumerate(lines, 1):
        try:
            row = parse_json(line) if line.strip() else {}
        except SavedTextError as error:
            raise InvalidRequestLog(path, number, f"invalid JSON: {error.reason}") from error
        if not isinstance(row, dict):
            raise InvalidRequestLog(path, number, "expected one JSON object per line")
        if row:
            yield number, row


def _array_rows(path: Path, lines: Iterator[str]) -> Iterator[tuple[int, Mapping[str, object]]]:
    """Yields each object of a JSON array, with the line on which it starts."""
    text = "".join(lines)
    try:
        rows = parse_json(text)
    except SavedTextError as error:
        raise InvalidRequestLog(path, error.line or 1, f"invalid JSON: {error.reason}") from error
    line, start, end = 1, 0, text.index("[") + 1
    for row in rows:
        gap = _BETWEEN_ITEMS.match(text, end)
        previous, start = start, gap.end() if gap else end
        line += text.count("\n", previous, start)
        if not isinstance(row, dict):
            raise InvalidRequestLog(path, line, "expected an array of JSON objects")
        _, end = json.JSONDecoder().raw_decode(text, start)
        yield line, row


def _csv_rows(path: Path, lines: Iterator[str]) -> Iterator[tuple[int, Mapping[str, object]]]:
    try:
        table = read_csv(lines, lambda cells: any(_field_name(each) in _ID for each in cells))
        if table is None:
            raise InvalidRequestLog(path, 1, "the header has no request_id column")
        for line, row in table.rows:
            if len(row) != len(table.header):
                reason = f"expected {len(table.header)} columns, but found {len(row)}"
                raise InvalidRequestLog(path, line, reason)
            cells = dict(zip(table.header, row, strict=True))
            ids = (cell for name, cell in cells.items() if _field_name(name) in _ID)
            is_label = _TOTAL.fullmatch(row[0]) or not re.search("[0-9]", "".join(row))
            if any(ids) or not is_label:  # a total, or the units below the headings
                yield line, cells
    except SavedTextError as error:
        raise InvalidRequestLog(path, error.line, error.reason) from error


@lru_cache(1_024)
def _field_name(key: str) -> str:
    """Normalizes a field's name, so that `X-Request-Id` and `usage.prompt_tokens` are found."""
    name = "_".join(key.lower().replace("-", " ").split())
    return name.rpartition(".")[2] if name.startswith("usage.") else name


def _first_present(fields: Mapping[str, object], names: tuple[str, ...]) -> str:
    """Returns the first of these fields that has a value, as text, or ""."""
    for name in names:
        if (value := fields.get(name)) is not None and (text := str(value).strip()) not in _ABSENT:
            return text
    return ""


def _parse_request(line: int, fields: Mapping[str, object], zone: tzinfo) -> Request:
    if not fields.keys() & _ID:
        raise InvalidArgument("the field request_id is missing")
    request_id, time = _first_present(fields, _ID), _first_present(fields, _TIME)
    found = _HOLD.search(request_id.lower())
    counts = fields.get("usage") or _flat_counts(fields)
    counts = parse_json(counts) if isinstance(counts, str) else counts
    unquoted = _unquoted(counts)
    usage = _parse_usage(unquoted) if counts else None
    output, events = tokens(usage or Usage({}), Group.OUTPUT_TOKENS), _count(fields, "events") or 0
    is_short = output <= 1 and events <= (_MAX_PROBE_EVENTS if usage else 0)
    is_short |= _first_present(fields, ("max_tokens",)) == "1"  # even if the server ignored it
    is_probe = bool(found and found[2]) and is_short
    is_interrupted = bool(_FAILED.match(_first_present(fields, _STATUS)))
    has_failed = is_interrupted and not (output or events)
    is_free = not usage and bool(_FREE.match(_first_present(fields, _PATH)))
    stated = repr(unquoted)
    return Request(
        line,
        request_id[:_MAX_SHOWN],
        bytes.fromhex(found[1]) if found else b"",
        is_probe,
        not (is_probe or has_failed or is_free),
        _parse_time(time[:_MAX_SHOWN], zone) if time else None,
        usage,
        frozenset(group for group, detail in _DETAILS.items() if detail.search(stated)),
        _first_present(fields, ("model",)),
        events,
        bool(output or _STATES_OUTPUT.search(stated)),
        is_interrupted or fields.get("uncounted") == "prompt",
        _count(fields, "min_output_tokens"),
    )


def _parse_time(text: str, zone: tzinfo) -> int:
    try:
        return parse_instant(text, zone)
    except InvalidArgument:
        for form in _TIME_FORMATS:
            with suppress(ValueError):
                local = datetime.strptime(text, form)  # noqa: DTZ007 - `zone` applies
                return parse_instant(local.isoformat(), zone)
        raise


def _count(fields: Mapping[str, object], *names: str) -> int | None:
    if not (text := _first_present(fields, names)):
        return None
    found = _COUNT.fullmatch(" ".join(text.split()))
    if found is None:
        name = next(name for name in names if _first_present(fields, (name,)))
        raise InvalidArgument(
            f"{name} is {text[:_MAX_SHOWN]!r}. Expected a whole number, such as 12000"
        )
    return int(re.sub(r"\D", "", found[1] or found[2]))


def _unquoted(counts: object, depth: int = 2) -> object:
    """Converts the counts in a `usage` object that were saved as text."""
    if not isinstance(counts, dict) or not depth:
        return counts
    return {
        name: _count(counts, name)
        if isinstance(value, str) and name.endswith("tokens")
        else _unquoted(value, depth - 1)
        for name, value in counts.items()
    }


def _flat_counts(fields: Mapping[str, object]) -> dict[str, object]:
    """Returns a line's top-level token counts as a `usage` object, or an empty one."""
    count = partial(_count, fields)
    prompt, output = count(*_INPUT), count(*_OUTPUT)
    if prompt is None and output is None:
        return {}
    cache = {name: found for name in _ANTHROPIC if (found := count(name)) is not None}
    if cache and "prompt_tokens" not in fields:
        return {"input_tokens": prompt, "output_tokens": output, **cache}
    if prompt is not None and (cached := count("cached_tokens") or 0) > prompt:
        raise InvalidArgument(f"cached_tokens is {cached}, but the prompt has only {prompt} tokens")
    return {
        "prompt_tokens": prompt,
        "completion_tokens": output,
        "prompt_tokens_details": {"cached_tokens": count("cached_tokens")},
        "completion_tokens_details": {"reasoning_tokens": count("reasoning_tokens")},
    }


def _parse_usage(counts: object) -> Usage:
    """Reads usage as the gateway does. The adapters read the formats that no gateway serves, or
    say what is missing.
    """
    if isinstance(counts, dict):
        is_anthropic = "prompt_tokens" not in counts and any(each in counts for each in _ANTHROPIC)
        report = _server_usage.read_usage(counts, excludes_cache=is_anthropic)
        is_invalid = report.output is None and any(counts.get(each) for each in _OUTPUT)
        if report.prompt is not None and not is_invalid:
            return Usage(report.prompt | (report.output or {}))
    body = {"usage": counts}
    return read_usage(body, detect(body), null_details_are_none=True, free=["usage"]).usage
