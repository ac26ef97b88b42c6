"""Parses and serializes JSON.

orjson does the work. The standard library takes over for what orjson rejects but clients and model
servers send: unpaired surrogates, integers beyond 64 bits, and `-Infinity` in log probabilities.
"""

import codecs
import json
import re
from dataclasses import dataclass
from math import isfinite
from typing import Any, Final, NoReturn, TypeAlias

import orjson

from tallystick_gateway import limits
from tallystick_gateway.problems.errors import ApiError, invalid_request, malformed_response

Json: TypeAlias = dict[str, Any]
_COMPRESSION: Final = re.compile(r"\b(gzip|deflate|br|zstd|compress)\b")
_PLAIN_START: Final = re.compile(rb"\s*+(\Z|[{:]|data:|event:)")  # of JSON or of a stream


class RawJson:
    """JSON text that `dumps` inserts unchanged, such as a cost that must not be converted to a
    float.
    """

    def __init__(self, text: bytes) -> None:
        self.text = text


def _as_fragment(raw: RawJson) -> orjson.Fragment:
    return orjson.Fragment(raw.text)


def dumps(value: object) -> bytes:
    try:
        return orjson.dumps(value, default=_as_fragment)
    except TypeError:
        text = json.dumps(value, separators=(",", ":"), default=lambda each: json.loads(each.text))
        return text.encode()


def parse_response(data: bytes) -> Json:
    """Parses a JSON object from a model server.

    Raises:
        UpstreamError: The data is not a JSON object.
    """
    try:
        value = orjson.loads(data)
    except ValueError:
        try:
            value = json.loads(data.decode("utf-8", "replace"), strict=False)
        except (ValueError, RecursionError):
            raise malformed_response() from None
    if type(value) is not dict:
        raise malformed_response()
    return value


def as_object(value: object) -> Json:
    """Returns the value if it is an object, and an empty one otherwise."""
    return value if type(value) is dict else {}


def objects_in(value: object) -> list[Json]:
    """Returns the JSON objects in a list. The result is empty if the value is not a list."""
    return [each for each in value if type(each) is dict] if type(value) is list else []


def utf8_size(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode("utf-8", "surrogatepass"))


@dataclass(frozen=True, slots=True)
class JsonLimits:
    """Limits on the structure of a request's JSON, which keep parsing time bounded."""

    containers: int = limits.MAX_JSON_CONTAINERS
    values: int = limits.MAX_JSON_VALUES


def parse_request(body: bytes, bounds: JsonLimits) -> Json:
    """Parses a request body strictly: UTF-8, no duplicate keys, finite numbers, bounded nesting.

    Raises:
        ApiError: The body is invalid or exceeds a bound.
    """
    _check_size(body, bounds)
    if body.startswith(codecs.BOM_UTF8):
        raise _invalid_json("The request body is not valid JSON: it starts with a byte-order mark.")
    try:
        # Only UTF-8, because `_check_size` cannot measure UTF-16.
        value = _STRICT_DECODER.decode(body.decode())
    except RecursionError:
        raise _nesting_error() from None
    except ValueError as error:
        raise _invalid_json(f"The request body is not valid JSON: {error}.") from None
    if type(value) is not dict:
        raise _invalid_json("The request body must be a JSON object.")
    level: list[Any] = [value]
    for _ in range(limits.MAX_JSON_DEPTH):
        level = [
            child
            for parent in level
            for child in (parent.values() if type(parent) is dict else parent)
            if type(child) is dict or type(child) is list
        ]
        if not level:
            return value
    raise _nesting_error()


def _check_size(body: bytes, bounds: JsonLimits) -> None:
    def fits(text: bytes) -> bool:
        containers = text.count(b"{") + text.count(b"[")
        return containers <= bounds.containers and text.count(b",") <= bounds.values

    if len(body) <= bounds.containers or fits(body):
        return
    # The brackets and commas may be inside strings, as in source code. Remove these and recount.
    pieces = body.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"', 2 * bounds.values)
    if not fits(b"".join(pieces[::2])):
        raise _invalid_json(
            f"The request body has more than {bounds.containers:,} arrays and objects, or more "
            f"than {bounds.values:,} values. Split it into several requests."
        )


def _reject_duplicate_keys(pairs: list[tuple[str, object]]) -> Json:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("duplicate key in a JSON object")
    return found


def _reject_number(text: str) -> NoReturn:
    raise ValueError(f"{text[:20]} is not a finite number")


def _parse_finite_float(text: str) -> float:
    number = float(text)
    return number if isfinite(number) else _reject_number(text)


def _nesting_error() -> ApiError:
    return _invalid_json(f"The request body is nested more than {limits.MAX_JSON_DEPTH} deep.")


def _invalid_json(message: str) -> ApiError:
    return invalid_request(None, message, "invalid_json")


_STRICT_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=_reject_duplicate_keys,
    parse_constant=_reject_number,
    parse_float=_parse_finite_float,
)


def compression_of(content_encoding: str, body: bytes) -> str:
    """Returns the compression that a header names, or "". A proxy may have undone it already."""
    named = _COMPRESSION.search(content_encoding.lower())
    return named[0] if named and not _PLAIN_START.match(body) else ""
