"""Tests how layouts encode their fields and which declarations they reject."""

from types import SimpleNamespace
from typing import Final

import pytest

from tallystick_ledger.encoding.binary_layout import (
    Layout,
    id_at,
    ids_at,
    or_none,
    u8_at,
    u16_at,
    u128_at,
)
from tallystick_ledger.records import Flags, Scope

LAYOUT: Final = Layout(
    72,
    flags=u16_at(0, Flags),
    scope=or_none(u8_at(2, Scope)),
    amount=u128_at(8),
    names=ids_at(24, 3),
)


def test_fields_are_written_and_read_by_name() -> None:
    names = (b"a" * 16, b"b" * 16)
    values = {"flags": Flags.UNIQUE, "scope": Scope.READ, "amount": 2**127 + 1, "names": names}
    data = LAYOUT.write(SimpleNamespace(**values))
    number = (2**127 + 1).to_bytes(16, "little")
    assert data == b"\1\0\7" + bytes(5) + number + b"".join(names) + bytes(16)
    assert LAYOUT.read(data) == values
    assert data[LAYOUT.slice_of("amount")] == number
    assert LAYOUT.gaps == ((3, 8),)


def test_none_is_encoded_as_zero() -> None:
    values = {"flags": Flags.NONE, "scope": None, "amount": 0, "names": ()}
    assert LAYOUT.write(SimpleNamespace(**values)) == bytes(72)
    assert LAYOUT.read(bytes(72)) == values


@pytest.mark.parametrize("start", [b"\0\x80", b"\0\0\x63"], ids=["flag", "member"])
def test_unknown_enum_value_is_rejected(start: bytes) -> None:
    with pytest.raises(ValueError, match="valid"):
        LAYOUT.read(start.ljust(72, b"\0"))


@pytest.mark.parametrize(
    "fields",
    [
        {"one": id_at(0), "two": id_at(15)},
        {"one": id_at(16), "two": id_at(0)},
        {"one": id_at(17)},
    ],
    ids=["overlapping", "descending", "beyond the end"],
)
def test_overlapping_fields_are_rejected(fields: dict) -> None:
    with pytest.raises(ValueError, match="overlaps the previous field"):
        Layout(32, **fields)
