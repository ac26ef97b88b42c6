"""Checks options that take one value, but were given several.

The parser keeps the last value, and scripts rely on that to override their defaults. So it stays in
force, with a warning. The exceptions are `--usage` and `--price`, where the values are more likely
parts of one list. `command_table.load` applies this check to every command.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import typer

from tallystick.errors import InvalidArgument

if TYPE_CHECKING:
    from typer._click.core import Command, Context, Parameter
    from typer._click.parser import _OptionParser

# Each parameter's value by name, the remaining words, and the parameters in the order of their use.
_Parsed: TypeAlias = "tuple[dict[str, Any], list[str], list[Parameter]]"

_METER_LISTS: Final = frozenset({"--usage", "--price"})  # such as input=1200,output=80


def check_repeated_options(command: "Command") -> None:
    """Adds the check to a command and its subcommands."""
    for each in getattr(command, "commands", {}).values():
        check_repeated_options(each)
    vars(command)["make_parser"] = partial(_checking_parser, command.make_parser)


def _checking_parser(make_parser: "Callable[[Context], _OptionParser]", ctx: "Context") -> object:
    parser = make_parser(ctx)
    if not ctx.resilient_parsing:  # shell completion must print nothing
        vars(parser)["parse_args"] = partial(_parse, parser, ctx)
    return parser


def _parse(parser: "_OptionParser", ctx: "Context", args: list[str]) -> _Parsed:
    """Parses a command line, and chooses the value of each option that takes only one.

    Raises:
        InvalidArgument: Several `--usage` values come with several models, or a value names a meter
            twice.
    """
    # This function replaces the instance's `parse_args`, so the original is taken from the class.
    # It gets a copy of `args`, because it consumes the list.
    values, rest, order = type(parser).parse_args(parser, [*args])
    options = [each for each in dict.fromkeys(order) if each.param_type_name == "option"]
    by_name = _all_values(parser, ctx, args)
    given = {_long_name(each): by_name[str(each.name)] for each in options}
    # Each usage is probably meant for its own model, so merging them would misprice the calls.
    if len(given.get("--usage", ())) > 1 and _has_several_models(given):
        raise InvalidArgument(
            "--usage is repeated, with different values of --model.",
            advice="Run the command once for each model.",
        )
    for each in options:
        if not each.multiple:
            values[str(each.name)] = _one_value(each, given)
    return values, rest, order


def _all_values(parser: "_OptionParser", ctx: "Context", args: list[str]) -> dict[str, Any]:
    """Returns the list of all values of each option, by parameter name.

    It parses the command line again, with copies of the parameters that are marked as repeatable.
    """
    collector = type(parser)(ctx)
    for each in map(copy, ctx.command.get_params(ctx)):
        each.multiple = True
        each.add_to_parser(collector, ctx)
    return collector.parse_args([*args])[0]


def _long_name(option: "Parameter") -> str:
    return max(option.opts, key=len)


def _has_several_models(given: Mapping[str, Sequence[object]]) -> bool:
    return len({*given.get("--model", ())}) > 1


def _one_value(parameter: "Parameter", given: Mapping[str, Sequence[object]]) -> object:
    """Returns the merged values of an option, or else the last one. Warns if that drops another.

    Only the lists of `--usage` and `--price` are merged, and only if they name different meters for
    one model. An empty last value overrides them, as with any other option.

    Raises:
        InvalidArgument: A value names a meter twice.
    """
    option = _long_name(parameter)
    distinct, last = [*dict.fromkeys(given[option])], given[option][-1]
    reason = "with different values"
    # A list of meters has a string as its default. The `--usage` of a voucher is a file, and its
    # default is None.
    if option in _METER_LISTS and isinstance(parameter.default, str):
        lists = [str(each) for each in distinct if each]
        meters = [_meters_in(option, each) for each in lists]
        if shared := _repeated([meter for each in meters for meter in each]):
            reason = f"and its values share the meter {shared!r}, so they are not merged"
        elif last and all(meters) and not _has_several_models(given):
            return ",".join(lists)
    if len(distinct) > 1:
        # It shows no value, because some are secrets, or URLs with a password.
        warning = f"{option} is repeated, {reason}. Only the last value is used."
        typer.echo(f"tallystick: warning: {warning}", err=True)
    return last


def _meters_in(option: str, text: str) -> list[str]:
    """Returns the meters in a list such as `input=1200,output=80`. Refuses a repeated meter."""
    meters = [part.partition("=")[0].strip() for part in text.split(",") if "=" in part]
    if twice := _repeated(meters):
        raise InvalidArgument(
            f"Meter {twice} is given twice in {option}.", advice="Name each meter once."
        )
    return meters


def _repeated(meters: Sequence[str]) -> str:
    """Returns the first meter that occurs more than once, or "" if there is none."""
    return next((meter for meter, count in Counter(meters).items() if count > 1), "")
