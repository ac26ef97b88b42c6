"""The result of a check. A check that compared nothing fails."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

SHOWN_PROBLEMS: Final = 3


@dataclass(frozen=True, slots=True)
class Check:
    """The result of a check.

    Attributes:
        name: A word for programs.
        ok: Whether it passed.
        text: What was compared, and what is wrong if it failed.
    """

    name: str
    ok: bool
    text: str


def check(name: str, text: str, problems: Iterable[str], *, count: int = 1) -> Check:
    """Returns the result of a check.

    Args:
        name: A word for programs.
        text: What was compared.
        problems: What is wrong, if anything.
        count: How much was compared; the check fails if that is nothing.
    """
    found = list(problems)
    if not count:
        found.append("there was nothing to look at")
    if not found:
        return Check(name, ok=True, text=text)
    more = f" and {len(found) - SHOWN_PROBLEMS:,} more" if len(found) > SHOWN_PROBLEMS else ""
    return Check(name, ok=False, text=f"{text}: {'; '.join(found[:SHOWN_PROBLEMS])}{more}")
