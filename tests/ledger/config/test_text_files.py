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
        TEXT.encode("utf-16-le"),
        TEXT.encode("utf-16-be"),
        TEXT.encode("utf-32"),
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
    st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\r\0`"), min_size=1),
    st.sampled_from(["utf-8-sig", "utf-16", "utf-32"]),
    st.sampled_from(["\n", "\r\n", "\r"]),
)
def test_byte_order_mark_selects_encoding(text: str, encoding: str, line_end: str) -> None:
    assert decode_text(text.replace("\n", line_end).encode(encoding)) == text


def test_code_fence_is_stripped_preserving_line_numbers() -> None:
    assert decode_text(b"```toml\na = 1\n```\n") == "\na = 1\n"
    assert decode_text(b"\n``` json\r\n{}\r\n```") == "\n\n{}\n"
    assert decode_text(b"```\nunclosed") == "```\nunclosed"


@pytest.mark.parametrize(
    ("data", "line", "column", "reason"),
    [
        ("one\r\ntwo é".encode("cp1252"), 2, 5, "Windows-1252"),
        ("# 李雷".encode("gbk"), 1, 3, "save it as UTF-8"),
        (b"one\ntw\0o", 2, 3, "not text"),
        (codecs.BOM_UTF16_LE + b"a\0b", 1, 2, "truncated"),
        (b"\x1f\x8b\x08\x00", 0, 0, "gzip"),
        (b"PK\x03\x04", 0, 0, "plain text"),
        (b"%PDF-1.7", 0, 0, "plain text"),
        (b"{\\rtf1\\ansi", 0, 0, "plain text"),
    ],
)
def test_invalid_text_error_reports_cause_and_position(
    data: bytes, line: int, column: int, reason: str
) -> None:
    with pytest.raises(SavedTextError, match=reason) as caught:
        decode_text(data)
    assert (caught.value.line, caught.value.column) == (line, column)
    assert str(caught.value).startswith(
        f"line {line}, column {column}: " if line else "the file is"
    )


def test_tidy_lines_strips_surrounding_whitespace() -> None:
    assert strip_lines("\n one \n \t\n— two\t\n\n \n") == "one\n\n— two\n"
    assert strip_lines("one") == "one\n"
    assert strip_lines(" \n") == ""
