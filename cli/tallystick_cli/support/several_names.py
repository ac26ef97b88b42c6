"""Lets a command repeat its step for several names, which are separated by commas.

Spaces cannot separate them, because an amount follows, and a name may be a number.
"""

import re
import unicodedata
from collections.abc import Callable, Collection, Sequence
from typing import Final, TypeVar

import typer

from tallystick.errors import InvalidArgument, TallystickError
from tallystick.texts.escaping import for_terminal
from tallystick_cli.support.formatting import join_names
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Report

_Target = TypeVar("_Target")
# What people type instead of a comma, also on Chinese keyboards.
_OTHER_SEPARATOR: Final = re.compile("[;\\uff0c\\uff1b\\u3001]")
_ADVICE: Final = "Separate several names with commas and no spaces, as in a,b,c."


def split_names(text: str, known: Collection[str], amount: Sequence[str] = ()) -> list[str]:
    """Returns the distinct names in a comma-separated argument.

    `known` has the address book's names, which are not split even if they contain a comma. `amount`
    has the words after the argument, where a name ends up if the user separates names by spaces.

    Raises:
        InvalidArgument: A name is empty, an unknown name has another separator than a comma, one
            of the `known` names precedes the amount, or the amount for several names has a comma.
    """
    names = [text] if text in known else [each.strip() for each in text.split(",")]
    if len(names) > 1 and not all(names):
        raise InvalidArgument(f"A name is missing in {text!r}.", advice=_ADVICE)
    for name in filter(_OTHER_SEPARATOR.search, names):
        if _folded(name) not in map(_folded, known):
            listed = ",".join(filter(None, map(str.strip, _OTHER_SEPARATOR.split(text))))
            raise InvalidArgument(
                f"Unknown name: {name!r}.",
                advice=f"Separate several names with ASCII commas: {listed}",
            )
    # An amount may start with a number or with a unit's symbol, and either could also be a name.
    # Neither has lower-case letters, so only a word with such letters is taken for a stray name.
    if len(amount) > 1 and amount[0] in known and amount[0] != amount[0].upper():
        raise InvalidArgument(f"Invalid amount: {amount[0]} is a name.", advice=_ADVICE)
    if len(names) > 1 and is_list(typed := " ".join(amount)):
        raise InvalidArgument(
            f"{typed} is ambiguous: it can be one amount, or an amount for each name.",
            advice="Write one amount without commas, as in 1500.30 USD. For different amounts, "
            "run the command once for each name.",
        )
    return [*dict.fromkeys(names)]


def is_list(text: str) -> bool:
    """Whether the text has a comma, or a separator that is typed instead of one."""
    return "," in text or _OTHER_SEPARATOR.search(text) is not None


def _folded(text: str) -> str:
    return unicodedata.normalize("NFKC", text).casefold()


def report_each(
    options: Options,
    json_key: str,
    targets: dict[str, _Target],
    step: Callable[[_Target], Report],
) -> None:
    """Runs a step for each named target, and prints the reports.

    The steps are not atomic, so a failure says which have taken effect. With `--json`, several
    reports become a list under `json_key`.
    """
    done: dict[str, Report] = {}
    for name, target in targets.items():
        try:
            done[name] = step(target)
        except TallystickError:
            if done:
                note = f"Done for {join_names([*done])}. Stopped at {name}:"
                typer.echo(for_terminal(note), err=True)
            raise
        if not options.as_json:
            options.print(done[name])
    if options.as_json:
        results = [each.data for each in done.values()]
        options.report(results[0] if len(results) == 1 else {json_key: results}, "")
