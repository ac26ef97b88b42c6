"""Fuzzes the parsers for signed notes, signer keys, checkpoints and receipts.

Input: one byte that selects the parser, then text. For the last parser, the bytes are the extra
line of an otherwise valid receipt. Properties: parsing and verifying raise only the documented
error, accepted input re-encodes to the same text, and only the samples verify.
"""

import base64
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from tests.ledger.receipt_samples import GENESIS, receipt

from tallystick_ledger.errors import ProofError
from tallystick_ledger.proofs.checkpoints import Checkpoint, check
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note, NoteKey

SAMPLES: Final = tuple(receipt(index) for index in range(3))
_LINES: Final = tuple(sample.encode().split("\n") for sample in SAMPLES)
_EXTRA: Final = "extra "
_SHOWN: Final = frozenset((sample.leaf, sample.record, sample.result) for sample in SAMPLES)


def run(data: bytes) -> None:
    if data:
        READERS[data[0] % len(READERS)](data[1:])


def extras() -> list[bytes]:
    """The extra lines of the samples, as bytes."""
    return [base64.b64decode(lines[1].removeprefix(_EXTRA)) for lines in _LINES]


def _note(data: bytes) -> None:
    text = data.decode("utf-8", "surrogateescape")
    with suppress(ProofError):
        note = Note.parse(text)
        assert note.encode() == text
        check(note, GENESIS)


def _key(data: bytes) -> None:
    text = data.decode("utf-8", "surrogateescape")
    with suppress(ProofError):
        assert NoteKey.parse(text).encode() == text


def _checkpoint(data: bytes) -> None:
    text = data.decode("utf-8", "surrogateescape")
    with suppress(ProofError):
        assert Checkpoint.parse(text).encode() == text


def _receipt(data: bytes) -> None:
    _judge(data.decode("utf-8", "surrogateescape"))


def _extra(data: bytes) -> None:
    lines = _LINES[data[0] % len(_LINES)] if data else _LINES[0]
    extra = base64.b64encode(data[1:]).decode()
    _judge("\n".join([lines[0], _EXTRA + extra, *lines[2:]]))


def _judge(text: str) -> None:
    with suppress(ProofError):
        read = SignedReceipt.parse(text)
        assert read.encode() == text
        read.verify(GENESIS)
        assert (read.leaf, read.record, read.result) in _SHOWN


READERS: Final[tuple[Callable[[bytes], None], ...]] = (_note, _key, _checkpoint, _receipt, _extra)
