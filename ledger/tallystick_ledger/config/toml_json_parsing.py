"""Parses TOML and JSON, and raises the parsers' own messages as `SavedTextError`.

`parse_toml` and `parse_json` take the output of `text_files.decode_text`. Unlike the standard
library, `parse_json` rejects duplicate keys, NaN and unpaired surrogates. Code that rejects a value
after parsing raises `toml_error` or `json_error`, which name the value by its key path.
"""

import json
import re
import tomllib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NoReturn

from tallystick_ledger.config.text_files import line_and_column
from tallystick_ledger.errors import SavedTextError

# Before Python 3.14, only the message of a TOML error has its position.
_TOML_PLACE: Final = re.compile(r" \(at line (\d+), column (\d+)\)$")
_TOML_HEAD: Final = re.compile(r"^[ \t]*(\[[^\]\n]+\]|[^=\n#\[]+=)", re.MULTILINE)
# Matches any escape. Group 1 captures an unpaired surrogate.
_JSON_ESCAPE: Final = re.compile(
    r"\\(?:u[dD][89abAB]..\\u[dD][c-fC-F]..|(u[dD][89a-fA-F]..)|.)", re.DOTALL
)


def parse_toml(text: str, *, parse_float: Callable[[str], Any] | None = None) -> dict[str, Any]:
    """Parses TOML, raising `SavedTextError` with the line and column if invalid."""
    text = text.rstrip() + "\n"  # so that an error in the last line gets a line number
    try:
        return tomllib.loads(text, **({"parse_float": parse_float} if parse_float else {}))
    except tomllib.TOMLDecodeError as error:
        found = _TOML_PLACE.search(str(error))
        place = (int(found[1]), int(found[2])) if found else line_and_column(text[:-1])
        raise SavedTextError(_TOML_PLACE.sub("", str(error)), *place) from error
    except (ValueError, RecursionError) as error:
        raise _limit_error(error) from error


def parse_json(
    text: str,
    *,
    parse_float: Callable[[str], Any] | None = None,
) -> Any:  # noqa: ANN401
    """Parses JSON strictly, raising `SavedTextError` if invalid."""
    if not text.strip():
        raise SavedTextError("the file is empty")
    try:
        value = json.loads(
            text.rstrip(),  # so that an error at the end is in the last line
            parse_float=parse_float,
            parse_constant=_reject_constant,
            object_pairs_hook=_build_object,
        )
    except json.JSONDecodeError as error:
        # Some messages end with "at", for the position to follow.
        raise SavedTextError(error.msg.removesuffix(" at"), error.lineno, error.colno) from error
    except SavedTextError:
        raise
    except (ValueError, RecursionError) as error:
        raise _limit_error(error) from error
    if half := next((each for each in _JSON_ESCAPE.finditer(text) if each[1]), None):
        raise SavedTextError(
            f"invalid escape {half[0]}: unpaired surrogate", *line_and_column(text[: half.start()])
        )
    return value


def toml_error(text: str, keys: Sequence[str | int], reason: str) -> SavedTextError:
    """Creates an error that points to the line of the key path `keys` in TOML text.

    If the path does not exist in full, the deepest existing key is used. `reason` is a predicate
    such as "must be a list".
    """
    offsets: dict[tuple[str, ...], int] = {}
    for each, offset in _toml_keys(text):
        for count in range(1, len(each) + 1):  # [a.b] also marks the start of a
            offsets.setdefault(each[:count], offset)
    path = tuple(map(str, keys))  # a model may report a key as an int
    while path and path not in offsets:
        path = path[:-1]
    line = line_and_column(text[: offsets[path]])[0] if path else 0
    return SavedTextError(f"{_format_key_path(keys)} {reason}", line)


def json_error(keys: Sequence[str | int], reason: str) -> SavedTextError:
    """Creates an error about the value at the key path `keys`. `reason` is a predicate."""
    return SavedTextError(f"{_format_key_path(keys)} {reason}")


def did_you_mean(word: str, known: Iterable[str]) -> str:
    from difflib import get_close_matches  # noqa: PLC0415 - only errors need it

    by_small_letters = {each.casefold(): each for each in known}
    close = get_close_matches(word.casefold(), by_small_letters, n=1)
    return f"; did you mean {by_small_letters[close[0]]}?" if close else ""


def _limit_error(error: Exception) -> SavedTextError:
    if isinstance(error, RecursionError):
        return SavedTextError("the file is nested too deeply")
    return SavedTextError("a number in the file has too many digits")


def _reject_constant(name: str) -> NoReturn:
    raise SavedTextError(f"invalid number {name}; use a finite number or null")


def _build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    made = dict(pairs)
    if len(made) < len(pairs):
        ((key, _),) = Counter(key for key, _ in pairs).most_common(1)
        raise SavedTextError(f"duplicate key {key!r}; keep only one")
    return made


def _toml_keys(text: str) -> Iterator[tuple[tuple[str, ...], int]]:
    """Yields the path and offset of every key and table header in TOML text.

    Keys of inline tables are skipped.
    """
    section: tuple[str, ...] = ()
    for match in _TOML_HEAD.finditer(text):
        head = match[1]
        try:
            found = _table_path(tomllib.loads(head if head.startswith("[") else f"{head}0"))
        except tomllib.TOMLDecodeError:
            continue  # inside a multi-line string or array
        if head.startswith("["):
            section = found
        yield found if head.startswith("[") else section + found, match.start(1)


def _table_path(tables: Any) -> tuple[str, ...]:  # noqa: ANN401 - what tomllib makes of one line
    path: tuple[str, ...] = ()
    while isinstance(tables, dict) and tables:
        ((key, tables),) = tables.items()
        path += (key,)
    return path


def _format_key_path(keys: Sequence[str | int]) -> str:
    parts = (f"[{key}]" if isinstance(key, int) else f".{key}" for key in keys)
    return "".join(parts).removeprefix(".") or "the file"
