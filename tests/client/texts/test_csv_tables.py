"""A table is found below its titles, whatever its delimiter, and its rows keep their lines."""

import pytest

from tallystick.texts.csv_tables import read_csv
from tallystick_ledger.errors import SavedTextError


def read(text):
    return read_csv(text, lambda cells: "key" in cells)


@pytest.mark.parametrize("delimiter", ",;\t|")
def test_titles_empty_rows_and_repeated_headers_are_not_rows(delimiter):
    text = 'March, April; May\n\n"key"# amount \na# "1,50"\n # \nkey#amount\nb#"2\n3"\n'
    table = read(text.replace("#", delimiter))
    assert (table.delimiter, table.header, table.header_line) == (delimiter, ["key", "amount"], 3)
    assert [*table.rows] == [(4, ["a", "1,50"]), (8, ["b", "2\n3"])]


@pytest.mark.parametrize(
    ("line", "header"),
    [
        ("key", ["key"]),
        ("key;city, street, number", ["key", "city, street, number"]),
        ("key;a,key;b", ["key", "a,key", "b"]),
        ('"sum\n(USD)";key', ["sum\n(USD)", "key"]),
    ],
)
def test_the_header_decides_the_delimiter(line, header):
    assert read(f"{line}\n").header == header


def test_a_title_may_span_lines_or_have_a_stray_quotation_mark():
    assert [*read('"per\n1K",x\n,\nkey,a\n').title_rows()] == [(2, ["per\n1K", "x"])]
    assert [*read('"March\nkey,a\nb,1\n').rows] == [(3, ["b", "1"])]


def test_the_header_must_be_within_the_first_fifty_lines():
    assert read("\n" * 49 + "key,a\n").header_line == 50
    assert read("\n" * 50 + "key,a\n") is None
    assert read("") is None
    assert read("x" * 200_000) is None


def test_invalid_csv_has_its_line():
    with pytest.raises(SavedTextError) as caught:
        list(read('title\nkey,a\nb,1\nc,"2"3\n').rows)
    assert caught.value.line == 4
