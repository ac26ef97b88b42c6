"""Text decodes the same however it was saved. Invalid text is rejected with cause and position."""

import codecs

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick_ledger.config.text_files import decode_text, strip_lines
from tallystick_ledger.errors import SavedTextError

TEXT = 'ca = "zoë"\n\n# 李雷\nend\n'


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        codecs.BOM_UTF8 + TEXT.encode(),
        TEXT.encode("utf-16"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        TEXT.replace("\n", "\r\n").encode("utf-16"),
        TEXT.replace("\n", "\r\n", 1).encode(),
    ],
)
def test_decoding_normalizes_encoding_and_line_endings(data: bytes) -> None:
    assert decode_text(data) == TEXT


@pytest.mark.thorough
@settings(max_examples=30)
@given(
    st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\r\0"), min_size=1),
    st.sampled_from(["utf-8-sig", "utf-16"]),
    st.sampled_from(["\n", "\r\n", "\r"]),
)
def test_byte_order_mark_selects_encoding(text: str, encoding: str, line_end: str) -> None:
    assert decode_text(text.replace("\n", line_end).encode(encoding)) == text


@pytest.mark.parametrize(
    ("data", "line", "column"),
    [
        ("one\r\ntwo é".encode("cp1252"), 2, 5),
        (codecs.BOM_UTF8 + "é\ré".encode() + b"\xe9", 2, 2),
        ("# 李雷".encode("gbk"), 1, 3),
        (b"one\ntw\0o", 2, 3),
        ("a\nb".encode("utf-16") + b"c", 2, 2),
        (b"a\0=\0", 1, 2),  # UTF-16 without a byte-order mark
        ("a".encode("utf-32"), 1, 1),
        (b"\x1f\x8b\x08\x00", 1, 2),
        (b"PK\x03\x04\x14\x00", 1, 6),
    ],
)
def test_any_other_file_is_refused_with_advice(data: bytes, line: int, column: int) -> None:
    with pytest.raises(SavedTextError, match="CSV UTF-8") as caught:
        decode_text(data)
    assert (caught.value.line, caught.value.column) == (line, column)


def test_tidy_lines_strips_surrounding_whitespace() -> None:
    assert strip_lines("\n one \n \t\n— two\t\n\n \n") == "one\n\n— two\n"
    assert strip_lines("one") == "one\n"
    assert strip_lines(" \n") == ""
