"""RESERVE and EXTEND as a payee signs them under a mandate; see `raw`."""

from typing import Final

from tests.differential.builders.raw import RECORD_BYTES, patched, u16, with_conts

MANDATED: Final = 32


def mandated(record: bytes, mandate_id: bytes = b"") -> bytes:
    """The RESERVE or EXTEND as its payee signs it; a priced RESERVE names the mandate."""
    record = patched(record, 2, u16(int.from_bytes(record[2:4], "little") | MANDATED))
    if not mandate_id:
        return record
    payloads = [
        record[start + 8 :][:104] for start in range(RECORD_BYTES, len(record), RECORD_BYTES)
    ]
    payloads[2] = patched(payloads[2], 216 - 208, mandate_id)
    return with_conts(record[:RECORD_BYTES], payloads)
