"""Encodes many records of one kind at once from columns of field values.

A record is sixteen 64-bit words, and each field occupies whole words. A batch is therefore a grid
whose columns can be copied with strided `memoryview` assignments, with no Python call per record.
Encoding 8,190 transfers takes well under a millisecond.

Ids are passed as concatenated 16-byte values, and amounts as any sequence of integers (`array("Q")`
is fastest). Each function performs the same validation and raises the same errors as the record's
class. Source: format.md section 6.
"""

import struct
from array import array
from collections.abc import Sequence
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.errors import FieldError, RecordError
from tallystick_ledger.records.kinds import CaptureSource, Flags, Kind, ReserveMode

Numbers = Sequence[int]

_WORD_BYTES: Final = 8
_WORDS: Final = limits.RECORD_BYTES // _WORD_BYTES
_U64_BITS: Final = 64
_NONCE_WORD: Final = 14
_IS_LITTLE_ENDIAN: Final = array("H", [1]).tobytes() == b"\x01\x00"
_ZERO_ID: Final = bytes(limits.ID_BYTES)


def transfers(
    debits: bytes,
    credits: bytes,  # noqa: A002 - the other side of a debit
    amounts: Numbers,
    nonces: bytes,
    references: bytes | None = None,
    *,
    unique: bool = False,
) -> bytes:
    """Encodes one TRANSFER record for each row of the given columns.

    Args:
        debits: Debit account ids, 16 bytes per record.
        credits: Credit account ids, 16 bytes per record.
        amounts: Amounts in minor units, from 1 to 2**128 - 1.
        nonces: 16 random bytes per record.
        references: 16 bytes (u128) per record. Defaults to zero.
        unique: Whether the references are idempotency keys.

    Raises:
        FieldError: The columns differ in length, or a value is out of range.
        RecordError: ZERO_AMOUNT, SELF_TRANSFER, or BAD_FIELD for `unique` without a reference.
    """
    grid = _RecordBuffer.with_nonces(
        Kind.TRANSFER, Flags.UNIQUE if unique else Flags.NONE, 0, nonces
    )
    grid.put_ids(1, "debits", debits)
    grid.put_ids(3, "credits", credits)
    grid.put_u128(5, "amounts", amounts)
    grid.put_references(7, references, unique=unique)
    _require_different(debits, credits)
    return grid.data()


def reserves(
    payers: bytes,
    payees: bytes,
    maxima: Numbers,
    expires_at_ns: Numbers,
    nonces: bytes,
    references: bytes | None = None,
    *,
    unique: bool = False,
) -> bytes:
    """Encodes one fixed-amount RESERVE record (no rate card or quote) for each row of the given
    columns.

    Args:
        payers: Payer account ids, 16 bytes per record.
        payees: Payee account ids, 16 bytes per record.
        maxima: Amounts to reserve in minor units, from 1 to 2**128 - 1.
        expires_at_ns: The expiry time of each hold.
        nonces: 16 random bytes per record.
        references: 16 bytes (u128) per record. Defaults to zero.
        unique: Whether the references are idempotency keys.

    Raises:
        FieldError: The columns differ in length, or a value is out of range.
        RecordError: ZERO_AMOUNT, SELF_TRANSFER, or BAD_FIELD for `unique` without a reference.
    """
    flags = Flags.UNIQUE if unique else Flags.NONE
    grid = _RecordBuffer.with_nonces(Kind.RESERVE, flags, ReserveMode.FLAT, nonces)
    grid.put_ids(1, "payers", payers)
    grid.put_ids(3, "payees", payees)
    grid.put_u128(5, "maxima", maxima)
    grid.put_references(7, references, unique=unique)
    grid.put_u64(9, "expires_at_ns", expires_at_ns)
    _require_different(payers, payees)
    return grid.data()


def captures(
    holds: bytes,
    amounts: Numbers,
    source: CaptureSource,
    nonces: bytes,
    *,
    final: bool = False,
    occurred_at_ns: Numbers | None = None,
) -> bytes:
    """Encodes one CAPTURE record for each row of the given columns.

    Args:
        holds: Hold ids, 16 bytes per record.
        amounts: Cumulative amounts, at least 1 unless `final` is set.
        source: How the usage was measured. Applies to all records.
        nonces: 16 random bytes per record.
        final: Whether to close the holds.
        occurred_at_ns: The time of each usage. Defaults to 0 (unknown).

    Raises:
        FieldError: The columns differ in length, or a value is out of range.
        RecordError: ZERO_AMOUNT.
    """
    grid = _RecordBuffer.with_nonces(
        Kind.CAPTURE, Flags.FINAL if final else Flags.NONE, source, nonces
    )
    grid.put_ids(1, "holds", holds)
    grid.put_u128(3, "amounts", amounts, may_be_zero=final)
    if occurred_at_ns is not None:
        grid.put_u64(9, "occurred_at_ns", occurred_at_ns)
    return grid.data()


def vouchers(channels: bytes, cumulatives: Numbers, commitments: bytes, signatures: bytes) -> bytes:
    """Encodes one VOUCHER record for each row of the given columns.

    Args:
        channels: Channel ids, 16 bytes per record.
        cumulatives: Cumulative amounts, at least 1.
        commitments: 24 bytes per record.
        signatures: 64 bytes per record. See `vouchers.sign_voucher`.

    Raises:
        FieldError: The columns differ in length, or a value is out of range.
        RecordError: ZERO_AMOUNT.
    """
    grid = _RecordBuffer(
        Kind.VOUCHER, Flags.NONE, 0, _item_count("channels", channels, limits.ID_BYTES)
    )
    grid.put_ids(1, "channels", channels)
    grid.put_u128(3, "cumulatives", cumulatives)
    grid.put_bytes(5, "commitments", commitments, limits.COMMITMENT_BYTES)
    grid.put_bytes(8, "signatures", signatures, limits.SIGNATURE_BYTES)
    return grid.data()


class _RecordBuffer:
    """A buffer of records that is filled one column of 64-bit words at a time."""

    __slots__ = ("_buffer", "_count", "_words")

    def __init__(self, kind: Kind, flags: Flags, subtype: int, count: int) -> None:
        self._count = count
        self._buffer = bytearray(limits.RECORD_BYTES * count)
        self._words = memoryview(self._buffer).cast("Q")
        first = struct.pack("<HHHH", kind, flags, 0, subtype) * count
        self._put_column(0, memoryview(first).cast("Q"))

    @classmethod
    def with_nonces(cls, kind: Kind, flags: Flags, subtype: int, nonces: bytes) -> Self:
        """Creates a buffer with one record per nonce and fills in the nonces."""
        grid = cls(kind, flags, subtype, _item_count("nonces", nonces, limits.NONCE_BYTES))
        _refuse_zero_ids(nonces, FieldError("a nonce must not be all zero"))
        grid.put_ids(_NONCE_WORD, "nonces", nonces)
        return grid

    def data(self) -> bytes:
        return bytes(self._buffer)

    def put_ids(self, word: int, name: str, ids: bytes) -> None:
        """Writes one 16-byte id into each record, starting at word offset `word`."""
        self.put_bytes(word, name, ids, limits.ID_BYTES)

    def put_bytes(self, word: int, name: str, data: bytes, size: int) -> None:
        """Writes `size` bytes of `data` into each record, starting at word offset `word`."""
        if len(data) != size * self._count:
            raise FieldError(
                f"{name}: expected {size} bytes for each of {self._count} records, got "
                f"{len(data)} bytes"
            )
        source, words = memoryview(data).cast("B").cast("Q"), size // _WORD_BYTES
        for part in range(words):
            self._put_column(word + part, source[part::words])

    def put_references(self, word: int, references: bytes | None, *, unique: bool) -> None:
        """Writes one reference into each record. References must be non-zero if `unique` is set."""
        if unique:
            error = RecordError(Code.BAD_FIELD, "UNIQUE requires a non-zero reference")
            _refuse_zero_ids(_ZERO_ID if references is None else references, error)
        if references is not None:
            self.put_ids(word, "references", references)

    def put_u64(self, word: int, name: str, values: Numbers) -> None:
        self._require_count(name, values)
        self._put_column(word, _to_u64_words(name, values))

    def put_u128(self, word: int, name: str, values: Numbers, *, may_be_zero: bool = False) -> None:
        """Writes one 128-bit amount into each record, rejecting zero unless allowed."""
        self._require_count(name, values)
        if not may_be_zero and 0 in values:
            raise RecordError(Code.ZERO_AMOUNT, f"{name}: amounts must not be zero")
        try:
            halves = _split_u128(values)
        except TypeError as error:
            raise FieldError(f"{name}: all values must be integers") from error
        for place, half in enumerate(halves):
            self._put_column(word + place, _to_u64_words(name, half))

    def _require_count(self, name: str, values: Numbers) -> None:
        if len(values) != self._count:
            raise FieldError(
                f"{name}: expected {self._count} values, one per record, got {len(values)}"
            )

    def _put_column(self, word: int, column: memoryview) -> None:
        if self._count:
            self._words[word::_WORDS] = column


def _item_count(name: str, data: bytes, size: int) -> int:
    """Returns the number of `size`-byte items in `data`, rejecting a partial item."""
    count, odd = divmod(len(data), size)
    if odd:
        raise FieldError(f"{name}: expected a multiple of {size} bytes, got {len(data)}")
    return count


def _split_u128(values: Numbers) -> tuple[Numbers, ...]:
    """Splits 128-bit values into a low and a high 64-bit column. The high column is omitted if it
    is all zeros.
    """
    if isinstance(values, array) or max(values, default=0) <= limits.MAX_U64:
        return (values,)
    pairs = [divmod(value, 1 << _U64_BITS) for value in values]
    return [lower for _, lower in pairs], [upper for upper, _ in pairs]


def _to_u64_words(name: str, values: Numbers) -> memoryview:
    """Returns the values as little-endian 64-bit words."""
    if isinstance(values, array) and values.typecode == "Q" and _IS_LITTLE_ENDIAN:
        return memoryview(values)
    try:
        return memoryview(struct.pack(f"<{len(values)}Q", *values)).cast("Q")
    except struct.error as error:
        raise FieldError(f"{name}: a value is not an integer or is out of range") from error


def _require_different(left: bytes, right: bytes) -> None:
    """Raises SELF_TRANSFER if the two id columns are equal in any row.

    Equal ids show up as 16 aligned zero bytes in the XOR of the columns.
    """
    difference = int.from_bytes(left, "little") ^ int.from_bytes(right, "little")
    _refuse_zero_ids(
        difference.to_bytes(len(left), "little"),
        RecordError(Code.SELF_TRANSFER, "the source and destination accounts are the same"),
    )


def _refuse_zero_ids(data: bytes, error: Exception) -> None:
    """Raises `error` if any 16-byte id in `data` is all zeros."""
    if _ZERO_ID not in data:
        return  # fast path: a single scan
    places = range(0, len(data), limits.ID_BYTES)
    if any(data[place : place + limits.ID_BYTES] == _ZERO_ID for place in places):
        raise error
