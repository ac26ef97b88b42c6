"""Refuses an option that takes one value, but was given several.

The parser would keep only the last. The values of `--usage` and `--price` are parts of one list,
and are merged. `command_table.load` applies this check to every command.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias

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
        InvalidArgument: An option has different values that cannot be merged.
    """
    # This function replaces the instance's `parse_args`, so the original is taken from the class.
    # It gets a copy of `args`, because it consumes the list.
    values, rest, order = type(parser).parse_args(parser, [*args])
    given = _all_values(parser, ctx, args)
    for each in dict.fromkeys(order):
        if each.param_type_name == "option" and not each.multiple:
            values[str(each.name)] = _one_value(each, given[str(each.name)])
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


def _one_value(parameter: "Parameter", given: Sequence[object]) -> object:
    """Returns an option's only value, or the merged lists of `--usage` or `--price`."""
    option, distinct = max(parameter.opts, key=len), [*dict.fromkeys(given)]
    # A list of meters has a string as its default. The `--usage` of a voucher is a file, and its
    # default is None.
    is_list = option in _METER_LISTS and isinstance(parameter.default, str)
    if is_list and all("=" in str(each) for each in given):
        merged = ",".join(map(str, given))
        meters = Counter(x.partition("=")[0].strip() for x in merged.split(",") if "=" in x)
        if twice := [meter for meter, count in meters.items() if count > 1]:
            raise InvalidArgument(
                f"Meter {twice[0]} is given twice in {option}.", advice="Name each meter once."
            )
        return merged
    if len(distinct) > 1:
        # It shows no value, because some are secrets, or URLs with a password.
        raise InvalidArgument(
            f"{option} is repeated, with different values.", advice="Pass it only once."
        )
    return distinct[0]
