"""Common mistakes in hand-written TOML and JSON are reported with their line and column."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick_ledger.config.toml_json_parsing import (
    did_you_mean,
    json_error,
    parse_json,
    parse_toml,
    toml_error,
)
from tallystick_ledger.errors import SavedTextError


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("a = 1\nb =", "line 2, column 4: missing or invalid value"),
        ("a = ca.pem", "line 1, column 5: missing or invalid value; strings need quotes"),
        ("a = “x”", "line 1, column 5: unexpected left double quotation mark"),
        ("a\u00a0= 1", "line 1, column 2: unexpected no-break space; type a plain space"),
        ("a = \u200b1", "line 1, column 5: unexpected invisible character"),
        ("a = True", "line 1, column 5: write true in lowercase"),
        ('a = "C:\\keys"', r"line 1, column 10: invalid escape; write \\ for a backslash"),
        ('a = "x', "line 1, column 7: missing closing quote for a string"),
        ("a = 1\n\na = 2\n", "line 3: duplicate key"),
        ("[a]\n[a]", "line 2: duplicate key"),
        ("a: 1", "line 1, column 2: expected an equals sign"),
        ("a = " + "[" * 5_000, "the file is nested too deeply"),
        ("a = " + "9" * 5_000, "a number in the file has too many digits"),
    ],
)
@pytest.mark.usefixtures("no_garbage_collection")
def test_toml_error_reports_cause_and_position(text: str, told: str) -> None:
    with pytest.raises(SavedTextError) as caught:
        parse_toml(text)
    assert str(caught.value).startswith(told)


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("", "the file is empty"),
        ('{"a": 1,\n}', "line 2, column 1: trailing comma; delete the comma before this"),
        ("[1,]", "line 1, column 4: trailing comma; delete the comma before this"),
        ("// mine\n{}", "line 1, column 1: JSON does not allow comments"),
        ('{"a": “x”}', "line 1, column 7: unexpected left double quotation mark"),
        ("{'a': 1}", "line 1, column 2: expected a key in double quotes"),
        ('{"a": None}', "line 1, column 7: missing or invalid value"),
        ('{"a": TRUE}', "line 1, column 7: write true in lowercase"),
        ('{"a": 1\n "b": 2}', "line 2, column 2: missing comma"),
        ('{"a": "C:\\x"}', r"line 1, column 10: invalid escape; write \\ for a backslash"),
        ('{}\n{"b": 2}', "line 2, column 1: unexpected data after the JSON value"),
        ('{"a":\n NaN}', "line 2, column 2: invalid number NaN"),
        ('{"NaN": -Infinity}', "line 1, column 9: invalid number -Infinity"),
        (
            '[{"x": 1}, {"x": 1,\n "x": 2}]',
            "line 2, column 2: [1].x: duplicate key",
        ),
        (
            '{"\\\\ud800": "\\ud83d"}',
            "line 1, column 14: invalid escape \\ud83d: unpaired surrogate",
        ),
        ("```\n{}", "line 1, column 1: unexpected Markdown code fence"),
        ('{"a": [1,\n2\n', "line 2, column 2: unexpected end of file"),
        ("[" * 100_000, "the file is nested too deeply"),
        ("9" * 5_000, "a number in the file has too many digits"),
    ],
)
@pytest.mark.usefixtures("no_garbage_collection")
def test_json_error_reports_cause_and_position(text: str, told: str) -> None:
    with pytest.raises(SavedTextError) as caught:
        parse_json(text)
    assert str(caught.value).startswith(told)


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=8,
)


@pytest.mark.thorough
@settings(max_examples=30)
@given(JSON, st.booleans())
def test_valid_json_is_parsed(value: object, ascii_only: bool) -> None:
    text = json.dumps(value, ensure_ascii=ascii_only)
    assert parse_json(text) == value
    assert parse_json("[1.50]", parse_float=str) == ["1.50"]


def test_error_position_is_located_by_key_path() -> None:
    toml = 'x = 1\n[a.b]\nlist = [\n "q = 3",\n]\n"odd key" = 4\n[c]\nin = { z = 1 }\n'
    assert str(toml_error(toml, ["x"], "is bad")) == "line 1: x is bad"
    assert toml_error(toml, ["a", "b", "list"], "bad").line == 3
    assert toml_error(toml, ["a", "b", "odd key"], "bad").line == 6
    assert toml_error(toml, ["c", "in", "z"], "bad").line == 8
    assert str(toml_error(toml, ["d"], "is missing")) == "d is missing"
    text = '{"a": [\n  1,\n  {"b": 2}], "c": {"d": 1}}'
    assert str(json_error(text, ["a", 1, "b"], "bad")) == "line 3, column 4: a[1].b bad"
    assert str(json_error(text, ["a", 0], "bad")) == "line 2, column 3: a[0] bad"
    assert json_error(text, ["c", "d"], "bad").column == 20


def test_misspelt_word_gets_suggestion() -> None:
    assert did_you_mean("name", ["names", "budgets"]) == "; did you mean names?"
    assert did_you_mean("CA", ["ca", "key"]) == "; did you mean ca?"
    assert did_you_mean("colour", ["ca", "key"]) == ""


@pytest.mark.parametrize("name", ["chat", '"gpt-4.1"'])
@pytest.mark.parametrize(
    "table", ['{\n  input = "1" }', '{ input = "1",  # each\n  output = "4" }', '{ input = "1"\n}']
)
def test_an_inline_table_over_several_lines_is_told_its_header(name, table):
    with pytest.raises(SavedTextError) as caught:
        parse_toml(f'[routes.{name}]\nupstream = "u"\nprices = {table}\nmax_output = 1\n')
    assert f"the line [routes.{name}.prices]," in str(caught.value)


def test_a_trailing_comma_in_an_inline_table_is_named():
    with pytest.raises(SavedTextError, match="trailing comma"):
        parse_toml('prices = { input = "1", }')
