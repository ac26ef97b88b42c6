"""Encodes the IDs in requests for state rows, and decodes the rows in responses."""

from collections.abc import Iterator, Sequence
from typing import TypeVar

from tallystick import limits
from tallystick.errors import (
    InvalidArgument,
    ProtocolError,
)
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.state_rows import (
    Row,
)

_Row = TypeVar("_Row", bound=Row)


def id_batches(ids: Sequence[bytes], limit: int = limits.MAX_IDS_PER_READ) -> Iterator[bytes]:
    """Validates IDs and yields them concatenated, in batches of at most `limit`.

    Raises:
        InvalidArgument: An ID is not 16 bytes long.
    """
    for each in ids:
        if len(each) != ID_BYTES:
            shown = repr(each) if type(each) is not bytes else each.hex()
            raise InvalidArgument(f"Invalid id: {shown}. Expected 16 bytes.")
    for start in range(0, len(ids), limit):
        yield b"".join(ids[start : start + limit])


def decode_rows(row_type: type[_Row], rows: bytes, count: int) -> list[_Row | None]:
    """Decodes exactly `count` state rows, with None for each missing (all-zero) row.

    Raises:
        ProtocolError: The data is not `count` valid rows of this type.
    """
    size = row_type.LAYOUT.size
    if len(rows) != count * size:
        raise ProtocolError(
            f"A node returned {len(rows)} bytes. Expected {count} rows of {size} bytes each."
        )
    parts = (rows[start : start + size] for start in range(0, len(rows), size))
    try:
        return [row_type.decode(part) if any(part) else None for part in parts]
    except LedgerError as error:
        raise ProtocolError(f"A node returned an invalid row: {error}") from error


def decode_present_rows(row_type: type[_Row], rows: bytes) -> list[_Row]:
    """Decodes concatenated rows, skipping all-zero ones.

    Raises:
        ProtocolError: The data is not valid rows of this type.
    """
    count = len(rows) // row_type.LAYOUT.size
    return [row for row in decode_rows(row_type, rows, count) if row is not None]
