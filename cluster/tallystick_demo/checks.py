"""The pass or fail results that the demos print at the end of a run."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

SHOWN_PROBLEMS: Final = 3


@dataclass(frozen=True, slots=True)
class Check:
    """One end-of-run check: a machine-readable `name`, and `text` followed by any problems."""

    name: str
    ok: bool
    text: str


def check(name: str, text: str, problems: Iterable[str], *, count: int = 1) -> Check:
    """Builds a `Check` that fails if there are problems or `count` is zero.

    `count` is the number of items compared, so a check cannot pass vacuously.
    """
    found = list(problems)
    if not count:
        found.append("no data to check")
    if not found:
        return Check(name, ok=True, text=text)
    more = f" and {len(found) - SHOWN_PROBLEMS:,} more" if len(found) > SHOWN_PROBLEMS else ""
    return Check(name, ok=False, text=f"{text}: {'; '.join(found[:SHOWN_PROBLEMS])}{more}")
