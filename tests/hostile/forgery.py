"""Builds envelopes with forged or corrupted signatures."""

import os
import time
from typing import Final

from tallystick_ledger.ids import new_envelope_id

_ID: Final = slice(80, 96)
_VALID_UNTIL: Final = slice(96, 104)
_S: Final = slice(224, 256)
_LIFE_NS: Final = 60_000_000_000


def spoilt(envelope: bytes, at: int, to: bytes) -> bytes:
    """Returns the envelope with its bytes overwritten at offset `at`."""
    assert envelope[at : at + len(to)] != to
    return envelope[:at] + to + envelope[at + len(to) :]


def flipped(envelope: bytes, at: int) -> bytes:
    """The envelope with one bit changed."""
    return spoilt(envelope, at, bytes([envelope[at] ^ 1]))


def forged_message(template: bytes, count: int, *, age_s: int = 0) -> bytes:
    """Builds envelopes that name a victim's key, with signatures that are costly to reject.

    R is a valid point and S is below the group order, so only the full verification fails.

    Args:
        template: One of the victim's envelopes.
        count: The number of envelopes.
        age_s: The age of their ids. They are valid for a minute from that time.
    """
    made_ns = time.time_ns() - age_s * 1_000_000_000
    forged = bytearray(template)
    forged[_VALID_UNTIL] = (made_ns + _LIFE_NS).to_bytes(8, "little")
    out = []
    for _ in range(count):
        forged[_ID] = new_envelope_id(made_ns // 1_000_000, os.urandom(10))
        forged[_S] = os.urandom(31) + b"\0"
        out.append(bytes(forged))
    return b"".join(out)
