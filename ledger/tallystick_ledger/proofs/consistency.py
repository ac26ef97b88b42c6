"""A consistency proof with the signed checkpoint that it leads to, as text.

The text has the form of a C2SP tlog-witness request: the line `old SIZE`, the proof's hashes, an
empty line, and the checkpoint. Source: https://c2sp.org/tlog-witness.
"""

import base64
import re
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger.errors import ProofError
from tallystick_ledger.proofs.signed_notes import Note, to_base64

# In one response of a gateway. Their sizes then fit into a URL that proxies accept.
MAX_PROOFS_PER_REQUEST: Final = 500


@dataclass(frozen=True, slots=True)
class ConsistencyProof:
    """Shows which tree of `old_size` envelopes the checkpoint's tree extends (RFC 9162)."""

    old_size: int
    hashes: tuple[bytes, ...]
    checkpoint: Note

    def encode(self) -> str:
        lines = (f"old {self.old_size}", *map(to_base64, self.hashes))
        return "\n".join(lines) + "\n\n" + self.checkpoint.encode()

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses a proof without verifying it, raising `ProofError` if it is malformed."""
        proof, _, note = text.partition("\n\n")
        first, *lines = proof.split("\n")
        if not (size := re.fullmatch("old ([0-9]{1,20})", first)):
            raise ProofError("invalid consistency proof: expected the line `old SIZE`")
        try:
            hashes = tuple(base64.b64decode(line, validate=True) for line in lines)
        except ValueError as error:
            raise ProofError(f"invalid consistency proof: {error}") from error
        return cls(int(size[1]), hashes, Note.parse(note))


def split_proofs(text: str) -> list[str]:
    """Splits a text of concatenated proofs."""
    return re.split(r"(?<=\n)(?=old [0-9]+\n)", text)
