"""Receipts and checkpoints as people keep and send them.

Both formats are C2SP's, and `tallystick_ledger` reads them strictly: one way to write each. Editors
and e-mail leave another: Windows line ends, a byte-order mark, spaces at line ends, a `>` before
each line, long lines folded at their spaces, a hyphen for the long dash. `parse_sent` changes that
back first. Nothing is believed because of it: signatures decide, as they do for the original.
"""

import re
from collections.abc import Callable
from typing import Final, TypeVar

from tallystick_ledger.config.text_files import decode_text, tidy_lines

_T = TypeVar("_T")
_QUOTED: Final = re.compile(r"^> ?", re.MULTILINE)
_DASH: Final = re.compile(r"^(?:-{1,3}|\N{EN DASH}|\N{EM DASH})\s+", re.MULTILINE)
_EXTRA: Final = "extra"


def parse_sent(data: bytes, parse: Callable[[str], _T]) -> _T:
    """Reads a receipt or checkpoint.

    Args:
        data: The file.
        parse: `SignedReceipt.parse` or `Note.parse`.

    Raises:
        SavedTextError: It is no text.
        ProofError: It is none, also without what its way here has changed.
    """
    return parse(restored(decode_text(data)))


def restored(text: str) -> str:
    """Returns a receipt's or checkpoint's text as its writer wrote it."""
    text = tidy_lines(text)
    if all(line.startswith(">") for line in text.splitlines()):
        text = tidy_lines(_QUOTED.sub("", text))
    lines: list[str] = []
    for line in _DASH.sub("\N{EM DASH} ", text).split("\n"):
        if lines and _is_folded(lines[-1]):
            lines[-1] += f" {line}"
        else:
            lines.append(line)
    return "\n".join(lines)


def _is_folded(line: str) -> bool:
    """Whether a line lacks its end: `extra` its bytes, a signature its name or bytes."""
    is_signature = line.startswith("\N{EM DASH}")
    return line == _EXTRA or (is_signature and len(line.split()) < len(("dash", "name", "bytes")))
