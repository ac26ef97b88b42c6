"""Fixed layouts: the place of each field, declared once for everything that reads and writes it.

A record kind or a state row names its fields with their types and offsets:

    LAYOUT = Layout(56, account=id_at(0), maximum=u128_at(16), status=u16_at(32, MemberStatus))

Python reads and writes by these. `make layouts` turns them into what the kernel needs and into the
tables of format.md. Bytes of no field are reserved: zero when written. Numbers are
little-endian.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from enum import IntEnum, IntFlag
from functools import partial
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
    """Some bytes of a layout.

    Attributes:
        start: Offset of the first.
        size: How many.
        item_size: Of a list, how many of them each item has; unused items are zero and come last.
        is_number: Whether they are one number.
        values: What the number stands for; None for itself.
        pack: Makes what `struct` writes out of the value; None if it is that.
        unpack: Makes the value; a ValueError means that there is none.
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
        """Offset of the first byte behind it."""
        return self.start + self.size

    @property
    def format(self) -> str:
        """As `struct` has it."""
        is_native = self.is_number and self.size in _FORMATS
        return _FORMATS[self.size] if is_native else f"{self.size}s"

    @property
    def is_plain(self) -> bool:
        """Whether any number, or any bytes, that fit in it are a value."""
        return self.values is None and self.pack in (None, _u128_bytes)


def packed_at(start: int, item: "type[Packed]") -> Field:
    """One item with a layout of its own."""
    return Field(start, item.LAYOUT.size, pack=item.encode, unpack=item.decode)


def u8_at(start: int, values: Values | None = None) -> Field:
    """A number of 1 byte."""
    return _number_at(start, 1, values)


def u16_at(start: int, values: Values | None = None) -> Field:
    """A number of 2 bytes."""
    return _number_at(start, 2, values)


def u32_at(start: int) -> Field:
    """A number of 4 bytes."""
    return _number_at(start, 4)


def u64_at(start: int) -> Field:
    """A number of 8 bytes."""
    return _number_at(start, 8)


def u128_at(start: int) -> Field:
    """A number of 16 bytes: an amount or a reference."""
    return Field(start, _U128_BYTES, is_number=True, pack=_u128_bytes, unpack=_u128)


def bytes_at(start: int, size: int) -> Field:
    """Bytes as they are: a key, a hash, a signature."""
    return Field(start, size)


def id_at(start: int) -> Field:
    """An id."""
    return bytes_at(start, ID_BYTES)


def ids_at(start: int, most: int) -> Field:
    """A tuple of up to so many ids, none of them zero."""
    return Field(start, ID_BYTES * most, ID_BYTES, pack=b"".join, unpack=_ids)


def items_at(start: int, most: int, item: "type[Packed]") -> Field:
    """A tuple of up to so many items, each of which has some bytes that are not zero."""
    size = item.LAYOUT.size

    def pack(items: Iterable[Packed]) -> bytes:
        return b"".join(each.encode() for each in items)

    def unpack(data: bytes) -> tuple[Packed, ...]:
        return tuple(item.decode(each) for each in _split(data, size))

    return Field(start, size * most, size, pack=pack, unpack=unpack)


def text_at(
    start: int, size: int, pack: Callable[[str], bytes], unpack: Callable[[bytes], str]
) -> Field:
    """Text that `pack` turns into so many bytes, and `unpack` back."""
    return Field(start, size, pack=pack, unpack=unpack)


def or_none(field: Field) -> Field:
    """The same field, but zero stands for None."""
    nothing = 0 if field.is_number else bytes(field.size)

    def pack(value: object) -> object:
        return nothing if value is None else value

    def unpack(value: object) -> object:
        if value == nothing:
            return None
        return value if field.unpack is None else field.unpack(value)

    return replace(field, values=None, pack=pack, unpack=unpack)


class Layout:
    """The fields of a record or row, by name and ascending by offset.

    Attributes:
        size: Bytes in all.
        fields: By name.
        gaps: First byte and end of each stretch that belongs to no field.
        pack: That of `struct.Struct`: writes the fields in order.
        unpack: Likewise: reads them.
    """

    def __init__(self, size: int, /, **fields: Field) -> None:
        """Raises ValueError if fields overlap or leave the layout."""
        form, end = "<", 0
        gaps = []
        for name, field in [*fields.items(), ("the end", Field(size, 0))]:
            if field.start < end:
                raise ValueError(f"{name} begins before byte {end}")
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
        """Where a field stands."""
        field = self.fields[name]
        return slice(field.start, field.end)

    def check(self, source: object) -> None:
        """Raises FieldError unless the numbers and plain bytes of an object fit in their fields."""
        # Calls only for what is wrong: each record that a program makes comes by here.
        for name, size in self._bytes:
            value = getattr(source, name)
            if type(value) is not bytes or len(value) != size:
                require_length(name, value, size)
        for name, maximum in self._numbers:
            value = getattr(source, name)
            if type(value) is not int or not 0 <= value <= maximum:
                require_uint(name, value, maximum)

    def write(self, source: object) -> bytes:
        """Returns the bytes of an object that has an attribute for each field."""
        return self.pack(*self.values_of(source))

    def values_of(self, source: object) -> list[object]:
        """Returns what `pack` takes of such an object."""
        values = [getattr(source, name) for name in self.fields]
        for place, pack in self._packers:
            values[place] = pack(values[place])
        return values

    def read(self, data: BytesLike) -> dict[str, object]:
        """Returns the value of each field, by name.

        Raises:
            ValueError: A number stands for nothing.
        """
        values = list(self.unpack(data))
        for place, unpack in self._unpackers:
            values[place] = unpack(values[place])
        return dict(zip(self.fields, values, strict=True))


class Packed:
    """A dataclass whose bytes are those of its layout.

    It has an attribute or property for each field; a property, such as a count, is not read.
    """

    __slots__ = ()
    __match_args__: ClassVar[tuple[str, ...]]  # names of the arguments of a dataclass

    LAYOUT: ClassVar[Layout]

    def encode(self) -> bytes:
        """Returns the bytes."""
        return self.LAYOUT.write(self)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Reads bytes of the right length.

        Raises:
            ValueError: They are none of this class.
        """
        return cls._read(data)

    @classmethod
    def _read(cls, data: bytes) -> Self:
        values = cls.LAYOUT.read(data)
        return cls(**{name: values[name] for name in cls.__match_args__})


def _number_at(start: int, size: int, values: Values | None = None) -> Field:
    unpack = None if values is None else _reader(values)
    return Field(start, size, is_number=True, values=values, unpack=unpack)


def _reader(values: Values) -> Callable[[int], int]:
    """Reads what a number stands for."""
    if not issubclass(values, IntFlag):
        return values
    known = sum(flag.value for flag in values)

    def read(number: int) -> int:
        if number & ~known:
            raise ValueError(f"{number:#x} is no valid {values.__name__}")
        return values(number)

    return read


def _ids(data: bytes) -> tuple[bytes, ...]:
    return tuple(_split(data, ID_BYTES))


def _split(data: bytes, size: int) -> Iterator[bytes]:
    """Yields the items of a list that are not all zero."""
    items = (data[start : start + size] for start in range(0, len(data), size))
    return (each for each in items if any(each))
