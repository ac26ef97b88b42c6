"""Reads receipts and checkpoints that editors or email may have reformatted.

`tallystick_ledger` parses these C2SP formats strictly. `parse_sent` first undoes Windows line
endings, byte-order marks, trailing spaces, `>` quoting, line wrapping, and hyphens in place of the
em dash. This is safe, because the signatures are still verified.
"""

import re
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from tallystick_ledger.config.text_files import decode_text, strip_lines
from tallystick_ledger.governance import restore
from tallystick_ledger.proofs.signed_notes import Note

_T = TypeVar("_T")
_QUOTED: Final = re.compile(r"^> ?", re.MULTILINE)
_DASH: Final = re.compile(r"^(?:-{1,3}|\N{EN DASH}|\N{EM DASH})\s+", re.MULTILINE)
_EXTRA: Final = "extra"


def parse_sent(data: bytes, parse: Callable[[str], _T]) -> _T:
    """Decodes a proof file, undoes any reformatting, and parses it with `parse`.

    Raises:
        SavedTextError: The data is not text.
        ProofError: The text is invalid even after cleanup.
    """
    return parse(restored(decode_text(data)))


def encode_decisions(decisions: Sequence[Note]) -> str:
    """Returns restore decisions as a file for `tallystick verify --restored`."""
    return restore.encode_all(decisions)


def restored(text: str) -> str:
    """Undoes email quoting, dash substitution and line wrapping in a proof's text."""
    text = strip_lines(text)
    if all(line.startswith(">") for line in text.splitlines()):
        text = strip_lines(_QUOTED.sub("", text))
    lines: list[str] = []
    for line in _DASH.sub("\N{EM DASH} ", text).split("\n"):
        if lines and _is_folded(lines[-1]):
            lines[-1] += f" {line}"
        else:
            lines.append(line)
    return "\n".join(lines)


def _is_folded(line: str) -> bool:
    """Whether a line was wrapped and continues on the next line."""
    is_signature = line.startswith("\N{EM DASH}")
    return line == _EXTRA or (is_signature and len(line.split()) < len(("dash", "name", "bytes")))
