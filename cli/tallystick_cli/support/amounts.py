"""Parsing and formatting of amounts on the command line."""

import re
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from typer.core import TyperCommand

from tallystick.errors import InvalidArgument
from tallystick.texts.amounts import ParsedAmount, format_amount, parse_amount

if TYPE_CHECKING:
    from typer._click.core import Context

__all__ = ["AmountCommand", "ParsedAmount", "format_amount", "parse_amount"]

_NEGATIVE: Final = re.compile(r"-[$]?[0-9]")


class AmountCommand(TyperCommand):
    def parse_args(self, ctx: "Context", args: list[str]) -> list[str]:
        """Raises `InvalidArgument` for a negative amount, then parses the arguments."""
        for before, word in pairwise(["", *args]):
            if _NEGATIVE.match(word) and not before.startswith("-"):
                raise InvalidArgument(
                    f"Invalid amount: {word!r} is negative.",
                    advice="Use a positive amount. The command determines the direction of the "
                    "payment.",
                )
        return super().parse_args(ctx, args)
