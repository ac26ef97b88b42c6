"""The pass or fail results that the demos print at the end of a run."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

SHOWN_PROBLEMS: Final = 3


@dataclass(frozen=True, slots=True)
class Check:
    """The result of one end-of-run check. `name` is machine-readable, and `text` describes the
    check and any problems found.
    """

    name: str
    ok: bool
    text: str


def check(name: str, text: str, problems: Iterable[str], *, count: int = 1) -> Check:
    """Builds a check result, which fails if there are problems or if `count`, the number of items
    checked, is zero.

    `count` is the number of items compared, so a check cannot pass vacuously.
    """
    found = list(problems)
    if not count:
        found.append("no data to check")
    if not found:
        return Check(name, ok=True, text=text)
    more = f" and {len(found) - SHOWN_PROBLEMS:,} more" if len(found) > SHOWN_PROBLEMS else ""
    return Check(name, ok=False, text=f"{text}: {'; '.join(found[:SHOWN_PROBLEMS])}{more}")
