"""Decodes the text files that users supply: UTF-8, or UTF-16 with a byte-order mark.

Profiles, settings, keys, plans, tables and receipts are all read this way. No other encoding is
guessed, because a wrong guess can change a currency sign or a name. `toml_json_parsing` parses TOML
and JSON on top of it.
"""

from typing import Final

import webencodings

from tallystick_ledger.errors import SavedTextError

_NOT_TEXT: Final = (
    'the file is not UTF-8 text; save it as UTF-8, or from a spreadsheet as "CSV UTF-8"'
)


def decode_text(data: bytes) -> str:
    """Decodes a text file, and normalizes its line endings.

    Raises:
        SavedTextError: The file has another encoding, or a null byte.
    """
    try:
        text, _ = webencodings.decode(data, webencodings.UTF8, errors="strict")
    except UnicodeDecodeError as error:
        before = _normalize_newlines(error.object[: error.start].decode(error.encoding))
        raise SavedTextError(_NOT_TEXT, *line_and_column(before)) from error
    text = _normalize_newlines(text)
    if "\0" in text:
        raise SavedTextError(_NOT_TEXT, *line_and_column(text.partition("\0")[0]))
    return text


def strip_lines(text: str) -> str:
    """Strips whitespace from both ends of each line, and removes leading and trailing blank lines.

    Used for formats that are compared byte for byte, such as receipts and checkpoints.
    """
    lines = "\n".join(line.strip() for line in text.split("\n")).strip("\n")
    return f"{lines}\n" if lines else ""


def line_and_column(before: str) -> tuple[int, int]:
    """Returns the 1-based line and column of the character that follows the text `before`."""
    return before.count("\n") + 1, len(before) - (before.rfind("\n") + 1) + 1


def _normalize_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")
