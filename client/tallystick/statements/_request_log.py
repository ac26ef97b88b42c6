"""Reads a provider's request log: JSON Lines or CSV, with one request per line."""

import csv
import io
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, tzinfo
from pathlib import Path
from typing import Final

from tallystick import limits
from tallystick.errors import InvalidArgument
from tallystick.prices import _server_usage
from tallystick.prices.adapters import detect, read_usage
from tallystick.prices.errors import UsageRefused
from tallystick.prices.meters import Group
from tallystick.prices.usage import Usage
from tallystick.texts.text_files import read_text
from tallystick.texts.timestamps import parse_instant
from tallystick_ledger.config.toml_json_parsing import parse_json
from tallystick_ledger.errors import SavedTextError

# Field names, in order of preference.
_ID: Final = ("x_request_id", "http_x_request_id", "request_id", "requestid", "id")
_STATUS: Final = ("status", "status_code")
_TIME: Final = ("timestamp", "time", "created_at", "created")
_INPUT: Final = ("prompt_tokens", "input_tokens")
_OUTPUT: Final = ("completion_tokens", "output_tokens")
_ANTHROPIC: Final = ("cache_read_input_tokens", "cache_creation_input_tokens")
_FAILED: Final = re.compile(r"[45]\d\d|error|fail|cancel|abort|timeout", re.IGNORECASE)
_HOLD: Final = re.compile(r"(?<![0-9a-f])([0-9a-f]{32})(?![0-9a-f])(-probe)?")
_COUNT: Final = re.compile(r"([0-9]{1,18})(?:\.0)?")  # pandas writes 12.0 in a column with gaps
_DETAILS: Final = {
    Group.INPUT_TOKENS: re.compile(r"cache\w*': \d"),
    Group.OUTPUT_TOKENS: re.compile(r"(?:reasoning|thinking)\w*': \d"),
}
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
        is_probe: Whether the hub only counted the prompt, with at most one output token.
        is_owed: False for a probe, and for a request that failed without output.
        time_ns: The logged time, or None.
        usage: The token counts, or None if the line has none.
        detailed: The meter groups for which the line states cached or reasoning tokens, even 0.
    """

    line: int
    request_id: str
    hold: bytes
    is_probe: bool
    is_owed: bool
    time_ns: int | None
    usage: Usage | None
    detailed: frozenset[Group]


def tokens(usage: Usage, group: Group) -> int:
    return sum(count for meter, count in usage if meter.group is group)


def read_request_log(path: Path, zone: tzinfo = UTC) -> list[Request]:
    """Reads a request log, detecting its format from its content. `zone` applies to times
    without an offset.

    Raises:
        InvalidArgument: The file cannot be read.
        InvalidRequestLog: A line is invalid.
    """
    text = read_text(path, max_bytes=limits.MAX_RECONCILED_BYTES, error_type=InvalidArgument)
    rows = _json_rows if text.lstrip().startswith(("{", "[")) else _csv_rows
    requests = []
    for line, row in rows(path, text):
        fields = {_field_name(key): value for key, value in row.items()}
        try:
            requests.append(_parse_request(line, fields, zone))
        except (InvalidArgument, UsageRefused) as error:
            raise InvalidRequestLog(path, line, error.details) from error
        except SavedTextError as error:
            raise InvalidRequestLog(path, line, f"invalid usage: {error.reason}") from error
    return requests


def _json_rows(path: Path, text: str) -> Iterator[tuple[int, Mapping[str, object]]]:
    for number, line in enumerate(text.split("\n"), 1):
        try:
            row = parse_json(line) if line.strip() else {}
        except SavedTextError as error:
            raise InvalidRequestLog(path, number, f"invalid JSON: {error.reason}") from error
        if not isinstance(row, dict):
            raise InvalidRequestLog(path, number, "expected one JSON object per line")
        if row:
            yield number, row


def _csv_rows(path: Path, text: str) -> Iterator[tuple[int, Mapping[str, object]]]:
    delimiter = max(",;\t", key=text.lstrip().partition("\n")[0].count)
    reader = csv.reader(io.StringIO(text), delimiter=delimiter, skipinitialspace=True, strict=True)
    rows = (row for row in reader if "".join(row).strip())
    try:
        header = next(rows, [])
        if header and not {_field_name(name) for name in header}.intersection(_ID):
            raise InvalidRequestLog(path, reader.line_num, "the header has no request_id column")
        for row in rows:
            if len(row) != len(header):
                reason = f"expected {len(header)} columns, but found {len(row)}"
                raise InvalidRequestLog(path, reader.line_num, reason)
            yield reader.line_num, dict(zip(header, row, strict=True))
    except csv.Error as error:
        raise InvalidRequestLog(path, reader.line_num, f"invalid CSV: {error}") from error


def _field_name(key: str) -> str:
    """Normalizes a field's name, so that `X-Request-Id` and `usage.prompt_tokens` are found."""
    name = key.strip().lower().replace("-", "_").replace(" ", "_")
    return name.rpartition(".")[2] if name.startswith("usage.") else name


def _first_present(fields: Mapping[str, object], names: tuple[str, ...]) -> str:
    """Returns the first of these fields that has a value, as text, or ""."""
    values = (str(fields[name]).strip() for name in names if fields.get(name) is not None)
    return next((value for value in values if value not in {"", "-"}), "")


def _parse_request(line: int, fields: Mapping[str, object], zone: tzinfo) -> Request:
    if not fields.keys() & _ID:
        raise InvalidArgument("the field request_id is missing")
    request_id, time = _first_present(fields, _ID), _first_present(fields, _TIME)
    found = _HOLD.search(request_id.lower())
    counts = fields.get("usage") or _flat_counts(fields)
    counts = parse_json(counts) if isinstance(counts, str) else counts
    usage = _parse_usage(counts) if counts else None
    output = tokens(usage or Usage({}), Group.OUTPUT_TOKENS)
    is_probe = bool(found and found[2]) and output <= 1
    has_failed = bool(_FAILED.match(_first_present(fields, _STATUS))) and not output
    stated = repr(counts)
    return Request(
        line,
        request_id[:_MAX_SHOWN],
        bytes.fromhex(found[1]) if found else b"",
        is_probe,
        not (is_probe or has_failed),
        parse_instant(time[:_MAX_SHOWN], zone) if time else None,
        usage,
        frozenset(group for group, detail in _DETAILS.items() if detail.search(stated)),
    )


def _flat_counts(fields: Mapping[str, object]) -> dict[str, object]:
    """Returns a line's top-level token counts as a `usage` object, or an empty one."""

    def count(*names: str) -> int | None:
        text = _first_present(fields, names)
        found = _COUNT.fullmatch(text)
        if text and found is None:
            name = next(name for name in names if _first_present(fields, (name,)))
            raise InvalidArgument(f"{name} is {text[:_MAX_SHOWN]!r}, not a whole number")
        return int(found[1]) if found else None

    prompt, output = count(*_INPUT), count(*_OUTPUT)
    if prompt is None and output is None:
        return {}
    cache = {name: found for name in _ANTHROPIC if (found := count(name)) is not None}
    if cache and "input_tokens" in fields:
        return {"input_tokens": prompt, "output_tokens": output or 0, **cache}
    if prompt is not None and (cached := count("cached_tokens") or 0) > prompt:
        raise InvalidArgument(f"cached_tokens is {cached}, but the prompt has only {prompt} tokens")
    return {
        "prompt_tokens": prompt,
        "completion_tokens": output or 0,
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
