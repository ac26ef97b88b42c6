"""Reports what is wrong with a file's rows."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick_cli.support.formatting import counted

_SHOWN_PROBLEMS: Final = 20


def problem_of(error: InvalidArgument) -> str:
    is_generic = error.advice == error.default_advice
    return f"{error.details} {'' if is_generic else error.advice}"


def require_valid(path: Path, problems: Mapping[int, str], outcome: str) -> None:
    """Raises if any line has a problem. `outcome` is a sentence such as "Nothing was paid."."""
    if not problems:
        return
    lines = [f"  Line {line}: {problem.strip()}" for line, problem in problems.items()]
    if hidden := lines[_SHOWN_PROBLEMS:]:
        lines[_SHOWN_PROBLEMS:] = [f"  and {len(hidden):,} more"]
    count = counted(len(problems), "invalid row")
    raise InvalidArgument(
        "\n".join([f"{path} has {count}. {outcome}", *lines]),
        advice="Correct the file, and run this command again.",
    )
