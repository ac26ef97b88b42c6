"""Declarative binary layouts for records and state rows.

Each record kind and state row declares its fields once, with their types and offsets:

    LAYOUT = Layout(56, account=id_at(0), maximum=u128_at(16), status=u16_at(32, MemberStatus))

Python encodes and decodes from these declarations. `make layouts` generates the kernel's code and
the tables in format.md from them. Bytes outside any field are reserved and written as zero.
Integers are little-endian.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from enum import IntEnum, IntFlag
from functools import partial
from itertools import repeat
from operator import methodcaller
from typing import ClassVar, Final, Self, TypeAlias

from tallystick_ledger.ids import require_length, require_uint
from tallystick_ledger.limits import ID_BYTES

BytesLike: TypeAlias = bytes | bytearray | memoryview
Values: TypeAlias = type[IntEnum] | type[IntFlag] | type[bool]
_FORMATS: Final = {1: "B", 2: "H", 4: "I", 8: "Q"}
_U128_BYTES: Final = 16
_u128_bytes: Final = methodcaller("to_bytes", _U128_BYTES, "little")
_u128: Final = partial(int.from_bytes, byteorder="little")


@dataclass(frozen=True, slots=True)
class Field:
    """The position, size and conversion functions of one field in a layout.

    Attributes:
        start: Offset of the first byte.
        size: Size in bytes.
        item_size: For an array, the size of one item. Unused items are zero and come last.
        is_number: Whether the field holds an integer.
        values: The enum, flag or bool type of the integer, or None for a plain integer.
        pack: Converts a value for `struct.pack`, or None if no conversion is needed.
        unpack: Converts unpacked data to a value. Raises `ValueError` if it is invalid.
    """

    start: int
    size: int
    item_size: int = 0
    is_number: bool = False
    values: Values | None = None
    pack: Callable[..., object] | None = None
    unpack: Callable[..., object] | None = None

    @property
    def end(self) -> int:
        return self.start + self.size

    @property
    def format(self) -> str:
        is_native = self.is_number and self.size in _FORMATS
        return _FORMATS[self.size] if is_native else f"{self.size}s"

    @property
    def is_plain(self) -> bool:
        """Whether the field holds raw bytes or an integer, with no enum or custom codec."""
        return self.values is None and self.pack in (None, _u128_bytes)


def packed_at(start: int, item: "type[Packed]") -> Field:
    return Field(start, item.LAYOUT.size, pack=item.encode, unpack=item.decode)


def u8_at(start: int, values: Values | None = None) -> Field:
    return _integer_field(start, 1, values)


def u16_at(start: int, values: Values | None = None) -> Field:
    return _integer_field(start, 2, values)


def u32_at(start: int) -> Field:
    return _integer_field(start, 4)


def u64_at(start: int) -> Field:
    return _integer_field(start, 8)


def u128_at(start: int) -> Field:
    return Field(start, _U128_BYTES, is_number=True, pack=_u128_bytes, unpack=_u128)


def bytes_at(start: int, size: int) -> Field:
    return Field(start, size)


def id_at(start: int) -> Field:
    return bytes_at(start, ID_BYTES)


def ids_at(start: int, most: int) -> Field:
    """Declares a zero-padded array field that holds a maximum of `most` non-zero ids."""
    return Field(start, ID_BYTES * most, ID_BYTES, pack=b"".join, unpack=_split_ids)


def items_at(start: int, most: int, item: "type[Packed]") -> Field:
    """Declares a zero-padded array field that holds a maximum of `most` `Packed` items. No item may
    be all zeros.
    """
    size = item.LAYOUT.size

    def pack(items: Iterable[Packed]) -> bytes:
        return b"".join(each.encode() for each in items)

    def unpack(data: bytes) -> tuple[Packed, ...]:
        return tuple(item.decode(each) for each in _split(data, size))

    return Field(start, size * most, size, pack=pack, unpack=unpack)


def text_at(
    start: int, size: int, pack: Callable[[str], bytes], unpack: Callable[[bytes], str]
) -> Field:
    """Declares a fixed-size text field with a custom encoder and decoder."""
    return Field(start, size, pack=pack, unpack=unpack)


def or_none(field: Field) -> Field:
    """Makes a field optional, with None encoded as all zeros."""
    nothing = 0 if field.is_number else bytes(field.size)

    def pack(value: object) -> object:
        return nothing if value is None else value

    def unpack(value: object) -> object:
        if value == nothing:
            return None
        return value if field.unpack is None else field.unpack(value)

    return replace(field, values=None, pack=pack, unpack=unpack)


class Layout:
    """A fixed-size, little-endian binary layout of named fields.

    `fields`, `pack` and `unpack` are in ascending order of offset. `gaps` holds the (start, end)
    byte ranges that belong to no field.
    """

    def __init__(self, size: int, /, **fields: Field) -> None:
        """Compiles the layout, raising `ValueError` if fields overlap or exceed `size`."""
        form, end = "<", 0
        gaps = []
        for name, field in [*fields.items(), ("the end", Field(size, 0))]:
            if field.start < end:
                raise ValueError(
                    f"invalid layout: {name} overlaps the previous field, which ends at byte {end}"
                )
            if field.start > end:
                gaps.append((end, field.start))
            form += f"{field.start - end}x{field.format if field.size else ''}"
            end = field.end
        packed = struct.Struct(form)
        self.size: Final = size
        self.fields: Final = fields
        self.gaps: Final = tuple(gaps)
        self.pack: Final = packed.pack
        self.unpack: Final = packed.unpack
        places = list(enumerate(fields.values()))
        self._unpackers: Final = [(place, field.unpack) for place, field in places if field.unpack]
        self._packers: Final = [(place, field.pack) for place, field in places if field.pack]
        plain = [(name, field) for name, field in fields.items() if field.is_plain]
        self._bytes: Final = [(name, field.size) for name, field in plain if not field.is_number]
        self._numbers: Final = [
            (name, 256**field.size - 1) for name, field in plain if field.is_number
        ]

    def slice_of(self, name: str) -> slice:
        field = self.fields[name]
        return slice(field.start, field.end)

    def check(self, source: object) -> None:
        """Raises `FieldError` if a bytes or integer attribute does not fit its field."""
        # Hot path for every record: call the validators only when a value is invalid.
        for name, size in self._bytes:
            value = getattr(source, name)
            if type(value) is not bytes or len(value) != size:
                require_length(name, value, size)
        for name, maximum in self._numbers:
            value = getattr(source, name)
            if type(value) is not int or not 0 <= value <= maximum:
                require_uint(name, value, maximum)

    def write(self, source: object) -> bytes:
        return self.pack(*self.values_of(source))

    def values_of(self, source: object) -> list[object]:
        """Returns the attributes of `source` in field order, converted for `struct.pack`."""
        values = list(map(getattr, repeat(source), self.fields))
        for place, pack in self._packers:
            values[place] = pack(values[place])
        return values

    def read(self, data: BytesLike) -> dict[str, object]:
        """Decodes bytes into a dictionary of field values.

        Raises:
            ValueError: A field has an invalid value, such as an unknown enum member.
        """
        values = list(self.unpack(data))
        for place, unpack in self._unpackers:
            values[place] = unpack(values[place])
        return dict(zip(self.fields, values, strict=True))


class Packed:
    """Base class for dataclasses that are encoded according to their `LAYOUT`.

    Each field needs an attribute or property of the same name. Properties, such as counts, are
    written but ignored when decoding.
    """

    __slots__ = ()
    __match_args__: ClassVar[tuple[str, ...]]  # the dataclass's constructor argument names

    LAYOUT: ClassVar[Layout]

    def encode(self) -> bytes:
        return self.LAYOUT.write(self)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decodes `LAYOUT.size` bytes, raising `ValueError` if a field is invalid."""
        return cls._read(data)

    @classmethod
    def _read(cls, data: bytes) -> Self:
        values = cls.LAYOUT.read(data)
        return cls(**{name: values[name] for name in cls.__match_args__})


def _integer_field(start: int, size: int, values: Values | None = None) -> Field:
    unpack = None if values is None else _enum_decoder(values)
    return Field(start, size, is_number=True, values=values, unpack=unpack)


def _enum_decoder(values: Values) -> Callable[[int], int]:
    """Returns a decoder for an enum or flag type that rejects unknown values."""
    if not issubclass(values, IntFlag):
        return values
    known = sum(flag.value for flag in values)

    def read(number: int) -> int:
        if number & ~known:
            raise ValueError(f"invalid {values.__name__}: {number:#x}")
        return values(number)

    return read


def _split_ids(data: bytes) -> tuple[bytes, ...]:
    return tuple(_split(data, ID_BYTES))


def _split(data: bytes, size: int) -> Iterator[bytes]:
    """Splits bytes into items of `size` bytes, skipping all-zero items."""
    items = (data[start : start + size] for start in range(0, len(data), size))
    return (each for each in items if any(each))
