"""Fuzzes the decoders for untrusted off-ledger documents and node responses.

Input: one byte that selects the decoder, then a voucher, quote or exchange quote (as bytes or hex),
a record with its CONTs, or a state row (one more byte selects the table). Properties: only
documented errors are raised, and accepted input re-encodes to the same bytes.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from tallystick.errors import InvalidArgument, ProtocolError
from tallystick.off_ledger.exchange_quotes import ExchangeQuote
from tallystick.off_ledger.quotes import Quote
from tallystick.off_ledger.vouchers import Voucher
from tallystick.reading.row_codec import decode_rows
from tallystick_ledger import limits, records
from tallystick_ledger.encoding.continuation_records import cont_hash
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.records import Kind
from tallystick_ledger.state_rows import ROW_TYPES

PAPERS: Final = (Voucher, Quote, ExchangeQuote)
_ROWS: Final = tuple(ROW_TYPES.values())
_CONT: Final = Kind.CONT.to_bytes(2, "little") + bytes(6)
_NONCE: Final = slice(112, 128)


def run(data: bytes) -> None:
    if data:
        READERS[data[0] % len(READERS)](data[1:])


def _paper(data: bytes) -> None:
    for paper in PAPERS:
        with suppress(InvalidArgument):
            assert paper.decode(data).encode() == data


def _text(data: bytes) -> None:
    text = data.decode("latin-1")
    for paper in PAPERS:
        with suppress(InvalidArgument):
            assert paper.from_hex(text).hex() == bytes.fromhex(text.strip()).hex()


def _record(data: bytes) -> None:
    content = _with_grid(data)
    try:
        record = records.decode(content)
    except LedgerError:
        return
    if isinstance(record, records.Raw):
        assert record.data == content
        return
    starts = range(0, len(content), limits.RECORD_BYTES)
    nonces = b"".join(content[start:][_NONCE] for start in starts)
    assert record.encode(nonces if record.nonce_bytes else b"") == content


def _with_grid(data: bytes) -> bytes:
    """Frames the bytes as a head with valid CONTs, which the fuzzer could not guess."""
    size = limits.RECORD_BYTES
    parts = [bytearray(data[at : at + size].ljust(size, b"\0")) for at in range(0, len(data), size)]
    for part in parts:
        part[127] |= 1  # the nonce must be nonzero
    head, conts = (parts or [bytearray(size)])[0], parts[1:][: limits.MAX_CONT_COUNT]
    for cont in conts:
        cont[: len(_CONT)] = _CONT
    if conts:
        head[4:6] = len(conts).to_bytes(2, "little")
        head[80:112] = cont_hash(b"".join(conts))
    return b"".join((head, *conts))


def _row(data: bytes) -> None:
    row_type = _ROWS[data[0] % len(_ROWS)] if data else _ROWS[0]
    with suppress(ProtocolError):
        (row,) = decode_rows(row_type, data[1:], 1)
        assert row is None or row.encode() == data[1:]


READERS: Final[tuple[Callable[[bytes], None], ...]] = (_paper, _text, _record, _row)
