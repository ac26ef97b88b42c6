"""The rules by which genai-prices matches model names.

A rule is a tree of `or` and `and` nodes with `equals`, `starts_with`, `ends_with`, `contains` and
`regex` leaves. Names are lowercased before matching, and patterns are used unchanged. A provider's
models are tried in catalog order, and the first match wins. An unmatched name with a compact date
(`gpt-5.2-20251211`) is retried with dashes.

A partial match can also catch models released after the catalog: `claude-opus-5-5` starts with
`claude-opus-5`. `ModelRules.names` distinguishes known names from such guesses.

Rules are untrusted input, so their depth, name length and pattern complexity are limited. A pattern
has no groups and at most one unbounded repetition (`*`, `+`, `?`, `{1,}`), which rules out
exponential backtracking.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import date
from typing import Final

from tallystick.prices.json_numbers import Json
from tallystick.prices.limits import (
    MAX_MODEL_CHARACTERS,
    MAX_PATTERN_CHARACTERS,
    MAX_PATTERN_REPETITIONS,
    MAX_RULE_DEPTH,
)

_FIXED_COUNT: Final = re.compile(r"\{[0-9]{1,2}\}")
# Decorations around a model name: region and vendor prefixes, date and version suffixes.
_AROUND: Final = re.compile(
    r"^(?:[a-z]+\.)+|[-@](?:20\d\d-?\d\d-?\d\d|latest|default)|-v\d+(?::\d+)?$"
)
_COMPACT_DATE: Final = re.compile(r"-(20[0-9]{2})([0-9]{2})([0-9]{2})(?=-|:|$)")


def bare_name(model: str) -> str:
    """Lowercases a model name and strips its provider, region, date and version."""
    return _AROUND.sub("", model.lower().rpartition("/")[2])


class RuleUnreadable(ValueError):  # noqa: N818 - a public name
    """A model matching rule is malformed or too complex."""


@dataclass(frozen=True, slots=True)
class Rule:
    """A condition on a model name: either a text match, or the AND or OR of the rules in `parts`.

    `kind` is `equals`, `starts_with`, `ends_with`, `contains`, `regex`, `or` or `and`. `text` is
    lowercase, except for a regex.
    """

    kind: str
    text: str = ""
    parts: tuple["Rule", ...] = ()

    def names(self, name: str) -> bool:
        """Returns whether the rule lists `name` as an exact match."""
        is_equal = self.kind == "equals" and self.text == name
        return is_equal or any(part.names(name) for part in self.parts)

    def matches(self, name: str) -> bool:
        if self.kind == "or":
            return any(part.matches(name) for part in self.parts)
        if self.kind == "and":
            return all(part.matches(name) for part in self.parts)
        return _LEAVES[self.kind](name, self.text)


_LEAVES: Final[dict[str, Callable[[str, str], bool]]] = {
    "equals": lambda name, text: name == text,
    "starts_with": lambda name, text: name.startswith(text),
    "ends_with": lambda name, text: name.endswith(text),
    "contains": lambda name, text: text in name,
    "regex": lambda name, text: re.search(text, name) is not None,
}


@dataclass(frozen=True, slots=True)
class ModelRules:
    """One provider's model matching rules, tried in order, and its fallback providers. Fallbacks of
    fallbacks are not followed.
    """

    models: tuple[tuple[Rule, str], ...]
    fallbacks: tuple[str, ...] = ()

    def find(self, name: str) -> str | None:
        if len(name) > MAX_MODEL_CHARACTERS:
            return None
        lowered = name.lower()
        found = self._first_match(lowered)
        if found is None:
            dashed = _with_dashes(lowered)
            found = self._first_match(dashed) if dashed != lowered else None
        return found

    def names(self, name: str, model: str) -> bool:
        """Returns whether `name` is a known name of `model`, not just a pattern match.

        Provider prefixes, date suffixes and similar decorations are ignored.
        """
        rules = [rule for rule, each in self.models if each == model]
        said = any(rule.names(each) for rule in rules for each in (name.lower(), bare_name(name)))
        return said or bare_name(name) == bare_name(model)

    def _first_match(self, name: str) -> str | None:
        return next((model for rule, model in self.models if rule.matches(name)), None)


def parse_rule(value: Json, depth: int = 0) -> Rule:
    """Parses a matching rule, raising `RuleUnreadable` if it is invalid."""
    if not isinstance(value, Mapping) or len(value) != 1 or depth > MAX_RULE_DEPTH:
        raise RuleUnreadable(repr(value))
    ((kind, content),) = value.items()
    if kind in {"or", "and"} and isinstance(content, list) and content:
        return Rule(kind, parts=tuple(parse_rule(part, depth + 1) for part in content))
    if kind not in _LEAVES or not isinstance(content, str):
        raise RuleUnreadable(repr(value))
    if kind != "regex":
        return Rule(kind, content.lower())
    _check_pattern(content)
    return Rule(kind, content)


def _check_pattern(pattern: str) -> None:
    open_ended = sum(_FIXED_COUNT.sub("", pattern).count(sign) for sign in "*+?{")
    if (
        len(pattern) > MAX_PATTERN_CHARACTERS
        or "(" in pattern
        or open_ended > MAX_PATTERN_REPETITIONS
    ):
        raise RuleUnreadable(pattern)
    try:
        re.compile(pattern)
    except (re.error, OverflowError) as error:
        raise RuleUnreadable(pattern) from error


def _with_dashes(name: str) -> str:
    return _COMPACT_DATE.sub(_format_iso_date, name)


def _format_iso_date(match: re.Match[str]) -> str:
    year, month, day = (int(part) for part in match.groups())
    try:
        date(year, month, day)
    except ValueError:
        return match[0]  # eight digits, but not a valid date
    return f"-{year:04}-{month:02}-{day:02}"
