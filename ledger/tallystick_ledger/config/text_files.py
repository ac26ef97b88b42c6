"""Reads text files as people save them.

Editors, spreadsheets, e-mail and shells change a file without changing what it says: a byte-order
mark, UTF-16, Windows line ends, spaces at line ends, a code fence around it. `decode_text` reads
all of these. A file that does not say how it is encoded is UTF-8; nothing is guessed. What cannot
be read is an error that names cause and place.

Everything that a person may have saved is read by this: profiles, settings, keys, plans, price
books, receipts. `saved_documents` reads TOML and JSON on top of it.
"""

import codecs
import re
from typing import Final

from tallystick_ledger.errors import SavedTextError

# The longer mark first: that of UTF-32 begins with that of UTF-16.
_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_OTHER_FILES: Final = (
    (b"\x1f\x8b", "it is compressed with gzip; unpack it first"),
    (b"PK\x03\x04", "it is a ZIP archive or an Office document; save it as plain text"),
    (b"%PDF-", "it is a PDF; save it as plain text"),
    (b"{\\rtf", "it is rich text (RTF); save it as plain text"),
)
_LINE_END: Final = re.compile("\r\n?")
# Text copied from a chat or a README together with its fence.
_FENCED: Final = re.compile(r"\A(\s*)```[^\n`]*\n(.*\n)[ \t]*```\s*\Z", re.DOTALL)


def decode_text(data: bytes) -> str:
    """Reads a text file's bytes; its lines end with a newline character, whatever ended them.

    Lines keep their numbers, so that a message about line 4 means line 4 of the file.

    Raises:
        SavedTextError: It is no text, or in an encoding that it does not declare.
    """
    for magic, reason in _OTHER_FILES:
        if data.startswith(magic):
            raise SavedTextError(reason)
    mark, encoding = _encoding(data)
    data = data[len(mark) :]
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        before = _with_newlines(data[: error.start].decode(encoding))
        raise SavedTextError(_undecodable(data, encoding, error), *place(before)) from error
    text = _with_newlines(text)
    if "\0" in text:
        raise SavedTextError("it is not text: a zero byte", *place(text[: text.index("\0")]))
    fenced = _FENCED.match(text)
    return text if fenced is None else f"{fenced[1]}\n{fenced[2]}"


def tidy_lines(text: str) -> str:
    """Returns a text without spaces around its lines and blank lines around it.

    For formats that are compared byte by byte and have neither, such as receipts and checkpoints.
    """
    lines = "\n".join(line.strip() for line in text.split("\n")).strip("\n")
    return f"{lines}\n" if lines else ""


def place(before: str) -> tuple[int, int]:
    """Returns line and column, from 1, of what follows `before` in a text."""
    return before.count("\n") + 1, len(before) - (before.rfind("\n") + 1) + 1


def _encoding(data: bytes) -> tuple[bytes, str]:
    """Returns a file's byte-order mark, maybe none, and its encoding."""
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return mark, encoding
    # A text begins with a plain character, and no text has zero bytes: this is UTF-16 unmarked.
    if data[:2].count(0) == 1:
        return b"", "utf-16-be" if data[0] == 0 else "utf-16-le"
    return b"", "utf-8"


def _undecodable(data: bytes, encoding: str, error: UnicodeDecodeError) -> str:
    if encoding != "utf-8":
        return f"the file is cut off or damaged: this is not {encoding.upper()}"
    return (
        "the file is saved in another encoding than UTF-8, such as Windows-1252 (here is the byte "
        f"{data[error.start]:#04x}); save it as UTF-8"
    )


def _with_newlines(text: str) -> str:
    return _LINE_END.sub("\n", text)
