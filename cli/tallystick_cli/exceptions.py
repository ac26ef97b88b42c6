"""Converts expected exceptions to CLI errors.

Besides `TallystickError`, the SDK documents `LookupError` (not found), `OSError`, `ValueError` and
`LedgerError`. These are reported in one line. Any other exception, including `KeyError` and
`IndexError`, indicates a bug and keeps its traceback.
"""

import ast
import re
from contextlib import suppress
from typing import Final

from tallystick.errors import InvalidArgument, TallystickError
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.errors import LedgerError

_BYTES_LITERAL: Final = re.compile(r"""\bb(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")""")


def as_command_error(error: BaseException) -> TallystickError | None:
    """Converts an expected exception to a `TallystickError`. Returns None for a bug."""
    if isinstance(error, TallystickError):
        return error
    if isinstance(error, BaseExceptionGroup):  # from a task group
        converted = [as_command_error(each) for each in error.exceptions]
        return None if None in converted else converted[0]
    if isinstance(error, UnicodeEncodeError):
        # Python decodes command-line bytes that are not UTF-8 as lone surrogates.
        return InvalidArgument(
            f"Argument is not valid UTF-8: {error.object!r}.",
            advice="Set your terminal's encoding to UTF-8 and try again.",
        )
    if type(error) is LookupError:
        missing = CommandFailed(
            _error_message(error),
            advice="Check the name or ID, and that the key (-k) is allowed to read it.",
        )
        missing.code = "NOT_FOUND"
        return missing
    if isinstance(error, OSError | ValueError | LedgerError):
        return CommandFailed(_error_message(error))
    return None


def _error_message(error: BaseException) -> str:
    text = str(error) or type(error).__name__
    if isinstance(error, OSError) and error.strerror:
        text = error.strerror if error.filename is None else f"{error.filename}: {error.strerror}"
    return f"{_BYTES_LITERAL.sub(_as_hex, text).removesuffix('.')}."


def _as_hex(literal: re.Match[str]) -> str:
    with suppress(SyntaxError, ValueError):
        return bytes(ast.literal_eval(literal[0])).hex()
    return literal[0]
