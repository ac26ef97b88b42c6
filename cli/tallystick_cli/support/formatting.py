"""Formatting of counts, lists, durations and times for CLI output."""

from collections.abc import Collection, Sequence
from typing import Final

from tallystick.texts.timestamps import format_instant
from tallystick_ledger.ids import NS_PER_S

_DAY_NS: Final = 86_400 * NS_PER_S


def listed(count: int, noun: str, *, has_more: bool, oldest: bool) -> str:
    """Returns the summary of a list that `--limit` may have cut short."""
    if has_more:
        return f"The {'oldest' if oldest else 'newest'} {count}; more with -n."
    return f"{counted(count, noun)}."


def counted(count: int, noun: str) -> str:
    """Formats a count with its noun, such as "1 key" or "2 keys"."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def join_names(names: Sequence[str]) -> str:
    """Joins names as "a, b and c"."""
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def span(count: float, noun: str) -> str:
    """Formats a possibly fractional count with its noun, such as "1.5 days"."""
    return f"{count:g} {noun}{'' if count == 1 else 's'}"


def format_duration(length_ns: int) -> str:
    """Formats a duration in days if it is a whole number of days, else in seconds."""
    days, rest_ns = divmod(length_ns, _DAY_NS)
    return f"{length_ns / NS_PER_S:g} s" if rest_ns or not days else span(days, "day")


def moment(at_ns: int) -> str:
    return f"{format_instant(at_ns)} UTC"


def name_nodes(raft_ids: Collection[int]) -> str:
    """Returns "no node", "node 1" or "nodes 1 and 2"."""
    if not raft_ids:
        return "no node"
    return f"node{'s' if len(raft_ids) > 1 else ''} {join_names([*map(str, sorted(raft_ids))])}"
