"""Invalid TOML and JSON raise a typed error that says where the mistake is."""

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
    ("parse", "text", "line"),
    [
        (parse_toml, "a = 1\nb =", 2),
        (parse_toml, "a = 1\nb = “x”\nc = 3", 2),
        (parse_toml, 'a = 1\nb = """x\n\n', 2),
        (parse_toml, "a = 1\n\na = 2\n", 3),
        (parse_toml, "[a]\n[a]", 2),
        (parse_toml, "```toml\na = 1\n```", 1),
        (parse_json, '{"a": 1\n "b": 2}', 2),
        (parse_json, '{}\n{"b": 2}', 2),
        (parse_json, '{"a": [1,\n2\n', 2),
        (parse_json, '{"\\\\ud800":\n"\\ud83d"}', 2),
        (parse_json, "```\n{}\n```", 1),
    ],
)
def test_a_syntax_error_has_its_line(parse, text, line):
    with pytest.raises(SavedTextError) as caught:
        parse(text)
    assert caught.value.line == line


@pytest.mark.parametrize(
    ("parse", "text", "cause"),
    [
        (parse_json, " \n", "empty"),
        (parse_json, '[{"x": 1}, {"w": 0, "x": 1, "\\u0078": 2}]', "'x'"),
        (parse_json, '{"a": NaN}', "NaN"),
        (parse_json, '{"NaN": -Infinity}', "-Infinity"),
        pytest.param(parse_json, "[" * 100_000, "nested", id="deep JSON"),
        pytest.param(parse_json, "9" * 5_000, "digits", id="long JSON"),
        pytest.param(parse_toml, "a = " + "[" * 5_000, "nested", id="deep TOML"),
        pytest.param(parse_toml, "a = " + "9" * 5_000, "digits", id="long TOML"),
    ],
)
@pytest.mark.usefixtures("no_garbage_collection")
def test_ambiguous_or_huge_values_are_refused_with_their_cause(parse, text, cause):
    with pytest.raises(SavedTextError, match=cause):
        parse(text)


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
    assert str(json_error(["a", 1, "b"], "is bad")) == "a[1].b is bad"


def test_misspelt_word_gets_suggestion() -> None:
    assert did_you_mean("name", ["names", "budgets"]) == "; did you mean names?"
    assert did_you_mean("CA", ["ca", "key"]) == "; did you mean ca?"
    assert did_you_mean("colour", ["ca", "key"]) == ""
