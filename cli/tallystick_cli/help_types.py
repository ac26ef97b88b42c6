"""Shows plain type names, such as `<text>` and `<number>`, in `--help`."""

from functools import partial
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from typer._click.core import Command, Context

_PLAIN: Final = {
    "str": "text",
    "int": "number",
    "float": "number",
    "int range": "number",
    "float range": "number",
    "bool": "",
}


def use_plain_types(command: "Command") -> None:
    """Replaces Python type names in the help of a command and its subcommands.

    Typer derives the names from annotations and has no setting for them. If a typer version
    displays types differently, this function has no effect.
    """
    for each in getattr(command, "commands", {}).values():
        use_plain_types(each)
    vars(command)["get_params"] = partial(_plain_params, command.get_params)


def _plain_params(get_params: "Callable[[Context], Sequence[object]]", ctx: "Context") -> object:
    """Returns a command's parameters, patched to display plain type names.

    Patching happens here because typer adds `--help` and the completion options late.
    """
    parameters = get_params(ctx)
    for each in parameters:
        if hasattr(each, "display_type") and "display_type" not in vars(each):
            each.display_type = partial(_display, each.display_type)
    return parameters


def _display(shown: "Callable[[Context], str]", ctx: "Context") -> str:
    label = shown(ctx).strip("<>")
    label = label.removeprefix("list[").removesuffix("]")
    plain = "date" if label.startswith("%") else _PLAIN.get(label, label)
    return f"<{plain}>" if plain else ""
