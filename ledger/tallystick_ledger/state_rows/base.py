"""The table numbers and the base class of all state rows."""

from collections.abc import Callable
from enum import IntEnum
from functools import cache
from operator import itemgetter
from typing import ClassVar, Final, Self

from tallystick_ledger.encoding.binary_layout import Packed
from tallystick_ledger.errors import RowError

_INTEGER_BYTES: Final = 8


class Table(IntEnum):
    """The number of each state table, which also gives its order in the digest."""

    LEDGER = 1
    PRINCIPAL = 2
    KEY = 3
    NAME = 4
    UNIT = 5
    ACCOUNT = 6
    HOLD = 7
    LIVE_ID = 8
    REFERENCE = 9
    CHANNEL = 10
    CARD = 11
    PRICE_LINE = 12
    QUOTE = 13
    TERMS = 14
    CORRECTION = 15
    DISPUTE = 16
    MANDATE = 17
    GRANT = 18
    SHARES = 19
    LIMIT = 20
    LINE = 21
    MARK = 22
    ZONE = 23
    LIST = 24
    RELATION = 25
    DEFERRED_UNIT = 26
    MEMBER = 27
    WINDOW = 28
    PAIR = 29
    CLAIM = 30
    RECOVERY = 31
    EXCHANGE = 32
    RULES = 33
    ORDER = 34
    ADMISSION = 35
    QUOTE_KEY = 36
    FORGOTTEN_KEY = 37
    REFERENCE_WINDOW = 38
    CHANGE_OVER = 39
    NODE = 40
    QUORUM = 41
    AUTHORITY = 42
    MANDATED_HOLD = 43
    DESTINATION = 44
    UNIT_CONTROL = 45
    CONSENT = 46


class Row(Packed):
    """Base class for the rows of the state tables.

    Attributes:
        TABLE: The row's table.
        LAYOUT: The row's binary layout, starting with the primary key.
        KEY_FIELDS: The number of leading fields that form the primary key.
    """

    __slots__ = ()

    TABLE: ClassVar[Table]
    KEY_FIELDS: ClassVar[int] = 1

    def key_bytes(self) -> bytes:
        """Returns the row's primary key as bytes that sort in digest order."""
        return self.key_reader()(self.encode())

    @classmethod
    def key_size(cls) -> int:
        """Returns the size of the primary key in bytes."""
        fields = list(cls.LAYOUT.fields.values())[: cls.KEY_FIELDS]
        return fields[-1].end if fields else 0

    @classmethod
    @cache
    def key_reader(cls) -> Callable[[bytes], bytes]:
        """Returns a function that extracts the sortable primary key from an encoded row."""
        parts, end = [], 0
        fields = list(cls.LAYOUT.fields.values())[: cls.KEY_FIELDS]
        for field in fields:
            if field.is_number and field.size == _INTEGER_BYTES:
                before = field.start - 1 if field.start else None
                parts += [slice(end, field.start), slice(field.end - 1, before, -1)]
                end = field.end
        parts.append(slice(end, fields[-1].end if fields else 0))
        if len(parts) == 1:
            return itemgetter(parts[0])
        return lambda content: b"".join([content[part] for part in parts])

    @classmethod
    def split(cls, rows: bytes) -> list[bytes]:
        """Splits concatenated encoded rows, raising `RowError` if the last is truncated."""
        size = cls.LAYOUT.size
        if len(rows) % size:
            raise RowError(f"invalid length of rows: {len(rows)} bytes is not a multiple of {size}")
        return [rows[start : start + size] for start in range(0, len(rows), size)]

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decodes a row, raising `RowError` if it is invalid or not canonical."""
        if len(data) != cls.LAYOUT.size:
            raise RowError(
                f"invalid {cls.__name__} length: expected {cls.LAYOUT.size} bytes, got {len(data)}"
            )
        try:
            row = cls._read(data)
        except ValueError as error:
            raise RowError(f"invalid {cls.__name__}: {error}") from error
        if row.encode() != data:
            raise RowError(f"reserved bytes of a {cls.__name__} are not zero")
        return row
