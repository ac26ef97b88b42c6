"""Decodes hand-edited text files in any Unicode encoding and line-ending style.

Editors, spreadsheets, email and shells alter files without changing their meaning: they add a
byte-order mark, UTF-16 encoding, Windows line endings, trailing spaces or a code fence.
`decode_text` accepts all of these. A file with no recognizable encoding is read as UTF-8. Errors
give the cause and the position.

All user-supplied files are read this way: profiles, settings, keys, plans, price catalogs and
receipts. `toml_json_parsing` parses TOML and JSON on top of it.
"""

import codecs
import re
from collections.abc import Callable
from typing import Final

from tallystick_ledger.errors import SavedTextError

# Longer marks first, because the UTF-32 mark starts with the UTF-16 mark.
_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_OTHER_FILES: Final = (
    (b"\x1f\x8b", "the file is compressed with gzip; unpack it first"),
    (b"PK\x03\x04", "the file is a ZIP archive or an Office document; save it as plain text"),
    (b"%PDF-", "the file is a PDF; save it as plain text"),
    (b"{\\rtf", "the file is rich text (RTF); save it as plain text"),
)
_LINE_END: Final = re.compile("\r\n?")
# Matches text copied from a chat or a README together with its Markdown fence.
_FENCED: Final = re.compile(r"\A(\s*)```[^\n`]*\n(.*\n)[ \t]*```\s*\Z", re.DOTALL)


def decode_text(data: bytes, fallback: Callable[[bytes], str] | None = None) -> str:
    """Decodes a text file, normalizing line endings and removing a Markdown fence.

    Line numbers are preserved, so error messages match the original file. `fallback` decodes a
    file that is not valid UTF-8.

    Raises:
        SavedTextError: The file is binary, or uses an unsupported encoding.
    """
    for magic, reason in _OTHER_FILES:
        if data.startswith(magic):
            raise SavedTextError(reason)
    mark, encoding = _detect_encoding(data)
    data = data[len(mark) :]
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        if fallback is None or encoding != "utf-8":
            before = _normalize_newlines(data[: error.start].decode(encoding))
            raise SavedTextError(
                _decode_error_message(data, encoding, error), *line_and_column(before)
            ) from error
        text = fallback(data)
    text = _normalize_newlines(text)
    if "\0" in text:
        raise SavedTextError(
            "the file is not text: it contains a null byte",
            *line_and_column(text[: text.index("\0")]),
        )
    fenced = _FENCED.match(text)
    return text if fenced is None else f"{fenced[1]}\n{fenced[2]}"


def strip_lines(text: str) -> str:
    """Strips whitespace from both ends of each line, and removes leading and trailing blank lines.

    Used for formats that are compared byte for byte, such as receipts and checkpoints.
    """
    lines = "\n".join(line.strip() for line in text.split("\n")).strip("\n")
    return f"{lines}\n" if lines else ""


def line_and_column(before: str) -> tuple[int, int]:
    """Returns the 1-based line and column of the character that follows the text `before`."""
    return before.count("\n") + 1, len(before) - (before.rfind("\n") + 1) + 1


def _detect_encoding(data: bytes) -> tuple[bytes, str]:
    """Detects the encoding and returns the byte-order mark and the codec name."""
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return mark, encoding
    # Text starts with an ASCII character and has no null bytes, so this is UTF-16 without a BOM.
    if data[:2].count(0) == 1:
        return b"", "utf-16-be" if data[0] == 0 else "utf-16-le"
    return b"", "utf-8"


def _decode_error_message(data: bytes, encoding: str, error: UnicodeDecodeError) -> str:
    if encoding != "utf-8":
        return f"invalid {encoding.upper()}: the file is truncated or corrupt"
    return (
        f"invalid UTF-8 (byte {data[error.start]:#04x}): the file uses another encoding, such as "
        "Windows-1252; save it as UTF-8"
    )


def _normalize_newlines(text: str) -> str:
    return _LINE_END.sub("\n", text)
