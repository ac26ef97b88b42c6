"""RESERVE and CAPTURE with a destination, and RELEASE with a reason; see `raw`."""

from typing import Final

from tests.differential.builders import raw


def destination(account: bytes = b"p" * 16, amount: int = 90, ledger: bytes = b"nrth") -> bytes:
    return account + amount.to_bytes(12, "little") + ledger


NORTH: Final = destination()


def bound(record: bytes, to: bytes = NORTH) -> bytes:
    """Adds a destination to a FLAT RESERVE or CAPTURE."""
    return raw.patched(record, 80, to)


def delivered(
    hold: bytes, amount: int, sequence: int = 7, to: bytes = NORTH, *, flags: int = raw.FINAL
) -> bytes:
    """Builds a CAPTURE that cites the paying record on the other ledger."""
    return raw.patched(bound(raw.capture(hold, amount, flags=flags), to), 40, raw.u64(sequence))


def returned(hold: bytes, reason: int) -> bytes:
    return raw.patched(raw.release(hold), 6, raw.u16(reason))
