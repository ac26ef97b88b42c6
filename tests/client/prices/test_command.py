"""`tallystick prices`: offline, with typed errors."""

import functools
import json
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tallystick import cli
from tallystick.prices import Dialect, Reading, Usage, bundled_book
from tallystick_cli.support.price_options import model_notes

pytestmark = pytest.mark.thorough

Run = Callable[..., tuple[int, str, str]]

AT = ("--at", "2026-07-01T12:00:00Z")
ANSWER = {
    "model": "gpt-5-mini-2025-08-07",
    "service_tier": "default",
    "usage": {"prompt_tokens": 1200, "completion_tokens": 80, "total_tokens": 1280},
}


# Importing a public catalog takes a second, so the commands in this file share one import.
_imported_once = functools.cache(bundled_book)


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    monkeypatch.setattr("tallystick_cli.support.price_options.bundled_book", _imported_once)

    def run_command(*arguments: str) -> tuple[int, str, str]:
        monkeypatch.setattr(sys, "argv", ["tallystick", "prices", *arguments])
        try:
            cli.main()
            code = 0
        except SystemExit as end:
            code = end.code if isinstance(end.code, int) else 0
        captured = capsys.readouterr()
        return code, captured.out, captured.err

    return run_command


def test_charge_command_prices_a_response(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "answer.json"
    path.write_text(json.dumps(ANSWER))
    code, out, _ = run("charge", "genai", "openai", "--answer", str(path), *AT, "--json")
    assert code == 0
    said = json.loads(out)
    assert said["usage"] == "input=1200,output=80"
    assert said["amount_nano"] == str(1_200 * 250 + 80 * 2_000)
    assert [part["meter"] for part in said["parts"]] == ["input", "output"]


def test_import_command_lists_report_items(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "book.json"
    entry = {"litellm_provider": "p", "input_cost_per_token": 1e-6, "output_cost_per_token": 0}
    path.write_text(json.dumps({"m": entry}))
    code, out, _ = run("import", str(path), "--json")
    assert code == 0
    (item,) = json.loads(out)["items"]
    assert (item["action"], item["reason"], item["what"]) == (
        "refused",
        "ZERO",
        "output_cost_per_token",
    )
    code, out, _ = run("import", str(path), "--free-zeros")
    assert code == 0
    assert "added 1 (FREE_ZERO 1)" in out.splitlines()[-1]


USAGE = ("--usage", "input=1,output=1")


@pytest.mark.parametrize(
    ("arguments", "code", "word"),
    [
        (("import", "no-such-file"), 1, "BOOK_UNREADABLE"),
        (("charge", "genai", "openai", *AT), 2, "INVALID_ARGUMENT"),
        (("charge", "genai", "openai", *USAGE, *AT), 2, "INVALID_ARGUMENT"),
        (("charge", "genai", "openai", *USAGE, "--at", "noon"), 2, "INVALID_ARGUMENT"),
        (
            ("charge", "genai", "openai", *USAGE, "--at", "2026-07-01T12:00:00"),
            2,
            "INVALID_ARGUMENT",
        ),
        (("charge", "genai", "openai", "--answer", "none", *AT), 2, "INVALID_ARGUMENT"),
        (("charge", "genai", "openai", "--answer", "list.json", *AT), 2, "INVALID_ARGUMENT"),
        (("charge", "genai", "openai", "--answer", "text.json", *AT), 2, "INVALID_ARGUMENT"),
        (("charge", "genai", "openai", "--answer", "empty.json", *AT), 1, "USAGE_REFUSED"),
        (("charge", "genai", "openai", "--model", "x", *USAGE, *AT), 1, "UNKNOWN_MODEL"),
        (
            ("charge", "genai", "openai", "--model", "gpt-5-mini", "--usage", "page=1", *AT),
            1,
            "UNPRICED",
        ),
    ],
)
def test_errors_have_an_exit_code_and_a_json_code(
    run: Run,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    arguments: tuple[str, ...],
    code: int,
    word: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    for name, text in (("list", "[]"), ("text", "x"), ("empty", "{}")):
        (tmp_path / f"{name}.json").write_text(text)
    exit_code, out, err = run(*arguments, "--json")
    assert exit_code == code
    assert json.loads(out)["error"]["code"] == word
    assert err.startswith("tallystick: ")


# --- responses as users save them

PLAIN = json.dumps(ANSWER)
OPENAI = ("charge", "genai", "openai", *AT)


@pytest.mark.parametrize(
    "content",
    [
        PLAIN.encode("utf-8-sig"),
        PLAIN.encode("utf-16"),
        json.dumps(ANSWER, indent=2).replace("\n", "\r\n").encode(),
        f'data: {{"usage": null}}\n\ndata: {PLAIN}\n\ndata: [DONE]\n'.encode(),
    ],
)
def test_saved_response_file_is_priced(run: Run, tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "answer.json"
    path.write_bytes(content)
    code, out, err = run(*OPENAI, "--answer", str(path))
    assert (code, err) == (0, "")
    assert out.splitlines()[-1] == "0.00046 USD for input=1200,output=80."


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "the file is empty"),
        (f"{PLAIN}\n{PLAIN}\n".encode(), "the file contains 2 responses, one per line"),
        (f"[{PLAIN}]".encode(), "the file is a list of 1 values"),
        (b'{"model": "caf\xe9"}', "line 1, column 15"),
        (b'{"usage": {"prompt_tokens": 5,}}', "line 1, column"),
        (f"data: {PLAIN}\n\ndata: {PLAIN}\n".encode(), "not the complete stream of one response"),
    ],
)
def test_invalid_response_file_error_names_cause_and_location(
    run: Run, tmp_path: Path, content: bytes, cause: str
) -> None:
    path = tmp_path / "answer.json"
    path.write_bytes(content)
    code, _, err = run(*OPENAI, "--answer", str(path))
    assert code == 2
    assert cause in err


def test_error_advice_names_options_that_fix_the_error(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "answer.json"
    usage = ANSWER["usage"] | {"novel_tokens": 7, "prompt_tokens_details": None}
    path.write_text(json.dumps(ANSWER | {"usage": usage}))
    refused = run(*OPENAI, "--answer", str(path))[2]
    assert "usage.novel_tokens=7" in refused
    assert "--free usage.novel_tokens`" in refused
    free = ("--free", "usage.novel_tokens")
    refused = run(*OPENAI, "--answer", str(path), *free)[2]
    assert "--null-details-are-none" in refused
    said = run(*OPENAI, "--answer", str(path), *free, "--null-details-are-none", "--json")[1]
    assert json.loads(said)["amount_nano"] == "460000"
    refused = run(*OPENAI, "--model", "gpt-4o", "--usage", "input_audio=1")[2]
    assert "--same-as-parents to bill input_audio at the price of input" in refused


@pytest.mark.parametrize("field", ["input_cost_per_tokn", "Input_Cost_Per_Token"])
def test_misspelled_price_field_is_named_in_the_error(run: Run, tmp_path: Path, field: str) -> None:
    book = {"own": {"litellm_provider": "p", field: 1e-6, "output_cost_per_token": 4e-6}}
    path = tmp_path / "book.json"
    path.write_text(json.dumps(book))
    refused = run("charge", str(path), "p", "--model", "own", "--usage", "input=5", *AT)[2]
    assert f"The model's price field {field} matches no known meter" in refused


def test_null_details_are_accepted_if_they_cannot_affect_the_price(
    run: Run, tmp_path: Path
) -> None:
    book = {"own": {"litellm_provider": "p", "input_cost_per_token": 1e-6}}
    (tmp_path / "book.json").write_text(json.dumps(book))
    usage = {"prompt_tokens": 5, "total_tokens": 5, "prompt_tokens_details": None}
    (tmp_path / "answer.json").write_text(json.dumps({"model": "own", "usage": usage}))
    files = (str(tmp_path / "book.json"), "p", "--answer", str(tmp_path / "answer.json"))
    assert run("charge", *files, *AT)[1].endswith("0.000005 USD for input=5.\n")


@pytest.mark.extended
def test_tier_and_region_options_select_the_price(run: Run) -> None:
    asked = ("charge", "litellm", "openai", "--model", "gpt-5-mini", "--usage", "input=1000", *AT)
    assert run(*asked, "--tier", "batch")[1].endswith("0.000125 USD for input=1000.\n")
    assert "for no region" in run(*asked, "--region", "mars")[2]


def test_implausible_price_produces_a_note(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "book.json"
    path.write_text(json.dumps({"m": {"litellm_provider": "p", "input_cost_per_token": 0.25}}))
    out = run("charge", str(path), "p", "--model", "m", "--usage", "input=1000", *AT)[1]
    assert "note  input_cost_per_token 0.25 is 250000.00 USD for a million" in out


def test_commands_list_providers_and_meters_and_suggest_models(run: Run, tmp_path: Path) -> None:
    entry = {"litellm_provider": "acme", "input_cost_per_token": 1.5e-6}
    path = tmp_path / "book.json"
    path.write_text(json.dumps({"acme-1": entry, "bad": entry | {"input_cost_per_token": "5"}}))
    assert run("providers", str(path))[1].splitlines() == ["acme\t1", "1 providers."]
    listed = run("models", str(path), "acme")[1].splitlines()
    assert listed[:-1] == ["acme-1\tinput\tstandard\t*\t\t\t1.50 USD"]
    assert listed[-1].startswith("1 models of acme, 1 prices. Left out: bad: ")
    price = ("--usage", "input=1", *AT)
    assert "did you mean acme?" in run("charge", str(path), "acmee", "--model", "x", *price)[2]
    assert "did you mean acme-1?" in run("charge", str(path), "acme", "--model", "acme1", *price)[2]
    assert (
        "the value is not a number" in run("charge", str(path), "acme", "--model", "bad", *price)[2]
    )
    assert any(line.startswith("reasoning\ttoken") for line in run("meters")[1].splitlines())


@pytest.mark.parametrize(
    ("usage", "word"),
    [
        ("input=1,200", "separators"),
        ("inptu=5", "did you mean input?"),
        ("input=", "Invalid count"),
    ],
)
def test_a_mistyped_usage_is_explained(run: Run, usage: str, word: str) -> None:
    assert word in run("charge", "genai", "openai", "--model", "gpt-5", "--usage", usage, *AT)[2]


@pytest.mark.parametrize(
    ("answered", "priced", "is_another"),
    [
        ("gpt-5-mini-2025-08-07", "gpt-5-mini", False),
        ("kimi-k2.5", "moonshot/kimi-k2.5", False),
        ("claude-sonnet-4-5-20250929", "eu.anthropic.claude-sonnet-4-5-20250929-v1:0", False),
        ("gpt-5-mini", "gpt-5", True),
        ("gpt-5.2", "gpt-5.1", True),
        ("", "gpt-5", False),
    ],
)
def test_note_is_added_if_response_and_priced_model_differ(
    answered: str, priced: str, *, is_another: bool
) -> None:
    reading = Reading(Dialect.OPENAI_CHAT, Usage({}), answered)
    assert bool(model_notes(reading, priced)) is is_another
