"""Untrusted text is escaped wherever it is displayed."""

import csv
import io
import json
import shlex

import pytest

from tallystick.texts.escaping import (
    Exact,
    for_csv,
    for_json,
    for_shell,
    for_terminal,
    is_changed_by_spreadsheet,
)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("gpt-5", "gpt-5"),
        ("李雷-模型 zoë", "李雷-模型 zoë"),
        ("👩\u200d🔬", "👩\u200d🔬"),
        ("\u0645\u06cc\u200c\u062e", "\u0645\u06cc\u200c\u062e"),  # Persian
        ("\x1b[31mred", r"\x1b[31mred"),
        ("a\r\nb\tc", r"a\r\nb\tc"),
        ("\u202egpj.exe", r"\u202egpj.exe"),
        ("gpt\u200b-5", r"gpt\u200b-5"),
        ("gpt\u200d-5", r"gpt\u200d-5"),
        ("\ud800", r"\ud800"),
        ("[bold]x[/bold]", "[bold]x[/bold]"),
    ],
)
def test_terminal_escaping_makes_control_characters_visible(text: str, shown: str) -> None:
    assert for_terminal(text) == shown


def test_terminal_escaping_can_keep_newlines() -> None:
    assert for_terminal("one\ntwo\r", keep="\n") == "one\ntwo\\r"


@pytest.mark.parametrize(
    "text",
    ["=1+1", "+1-2", "-2+3", "@SUM(A1)", "\t=1", "\r=1", " =1", "\u00a0=1", "\uff1d1+1", "-", "=5"],
)
def test_csv_escaping_neutralizes_formulas(text: str) -> None:
    assert for_csv(text) == f"'{text}"


@pytest.mark.parametrize("text", ["m-large", "", "a b", "it's", "$(id)", "`id`; id", "a\nb"])
def test_shell_escaping_yields_a_single_argument(text: str) -> None:
    assert shlex.split(f"tallystick {for_shell(text)} x") == ["tallystick", text, "x"]


@pytest.mark.parametrize("text", ["", "m-large", "-12.50", "-5", "0", "0.5", "1=1", "a@b"])
def test_csv_escaping_leaves_safe_cells_unchanged(text: str) -> None:
    assert for_csv(text) == text


@pytest.mark.parametrize(
    "text",
    [
        "1782907200123456789",
        "-1234567891234567",
        "0042",
        "12e3",
        "0" * 64,
        "1" * 32,
        "+4915112345678",
        "+1.5550100",
    ],
)
def test_long_numbers_survive_a_spreadsheet(text: str) -> None:
    """A tab makes a spreadsheet treat it as text, and number parsers ignore the tab."""
    cell = for_csv(text)
    assert cell == f"\t{text}"
    assert float(cell) == float(text)
    assert next(csv.reader(io.StringIO(cell))) == [cell]


def test_spreadsheet_precision_limit_is_fifteen_digits() -> None:
    assert not is_changed_by_spreadsheet("9" * 15)
    assert is_changed_by_spreadsheet("1" + "0" * 15)


def test_json_adds_a_text_field_for_unsafe_javascript_integers() -> None:
    at_ns = 1_782_907_200_123_456_789
    data = {"receipt": {"timestamp_ns": Exact(at_ns)}, "list": [{"ends_at_ns": 0}], "count": 3}
    assert for_json(data) == {
        "receipt": {"timestamp_ns": at_ns, "timestamp_ns_text": str(at_ns)},
        "list": [{"ends_at_ns": 0, "ends_at_ns_text": "0"}],
        "count": 3,
    }
    assert for_json({"count": 2**53, "more": 2**53 + 1, "is_ns": True, "none_ns": None}) == {
        "count": 2**53,
        "more": 2**53 + 1,
        "more_text": str(2**53 + 1),
        "is_ns": True,
        "none_ns": None,
    }
    assert json.loads(json.dumps(data))["receipt"]["timestamp_ns"] == str(at_ns)
