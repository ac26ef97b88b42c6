"""docs/guides/price-lists.md: the examples run, and the figures match the code."""

import re
import shlex
import subprocess
import sys

import pytest
from tests.external.usage_samples import EXPECTED, READ
from tests.manual import section

from tallystick.prices import Action, PriceCatalog, import_book, parse_usage
from tallystick.prices.genai_prices_import import meter_of
from tallystick.prices.litellm_fields import Field, classify
from tallystick.prices.meters import BY_LABEL
from tallystick_cli.commands.prices import app

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def document() -> str:
    return section("guides/price-lists.md", "Price lists")


def test_the_example_runs(document: str) -> None:
    examples = re.findall(r"^```python\n(.*?)^```", document, re.MULTILINE | re.DOTALL)
    assert len(examples) == 1
    assert examples[0].count("assert") == 3
    subprocess.run([sys.executable, "-c", examples[0]], check=True)


def test_command_output_matches_the_guide(document: str) -> None:
    (line,) = re.findall(r"^\$ tallystick (.*)$", document, re.MULTILINE)
    program = "from tallystick.cli import main; main()"
    command = [sys.executable, "-c", program, *shlex.split(line)]
    ran = subprocess.run(command, check=True, capture_output=True, text=True)
    says = re.search(r"^The command .*? ends with `(.*?)`$", document, re.MULTILINE)
    assert says is not None
    assert ran.stdout.splitlines()[-1] == says[1]


def test_example_price_lists_in_the_guide_are_parsed(document: str) -> None:
    lists = re.findall(r"^```json\n(.*?)^```", document, re.MULTILINE | re.DOTALL)
    usage = parse_usage("input=1000,cache_read=1000,output=1000")
    assert len(lists) == 2
    for each in lists:
        book = import_book(each.encode())
        assert not book.report.items
        assert book.price("acme", "acme-large", usage, 0).amount_nano == 7_650_000
    for name in re.findall(
        r"`([a-z]+_[a-z_]+)`", document[: document.index("## Price a request in Python")]
    ):
        is_known = meter_of(name) or isinstance(classify(name, "audio_transcription"), Field)
        assert is_known or name in BY_LABEL or name.startswith("_")


def test_example_tables_in_the_guide_give_equal_cards(document: str) -> None:
    _, csv, toml = re.findall(r"^```\w*\n(.*?)^```", document, re.MULTILINE | re.DOTALL)[:3]
    books = [import_book(each.encode()) for each in (csv, toml)]
    assert books[0].cards == books[1].cards


def test_documented_subcommands_exist(document: str) -> None:
    named = set(re.findall(r"`prices ([a-z]+)", document))
    assert named == {str(each.name or each.callback.__name__) for each in app.registered_commands}


def test_documented_import_statistics_match_the_code(
    document: str, litellm: PriceCatalog, genai: PriceCatalog
) -> None:
    books = (litellm, genai)
    reports = [book.report for book in books]
    rows = {
        "Entries": [f"{each.entries:,}" for each in reports],
        "Token prices that convert exactly to nano-units per million": [
            f"{each.exact_token_prices:,} of {each.token_prices:,}" for each in reports
        ],
        "Price lines, rate cards": [f"{each.lines:,}, {each.cards}" for each in reports],
        "Rejected": [f"{_count(book, Action.REFUSED):,}" for book in books],
        "Flagged as implausible but kept": [f"{_count(book, Action.FLAGGED):,}" for book in books],
    }
    for title, cells in rows.items():
        assert f"| {title} | {' | '.join(cells)} |" in document


def test_documented_conformance_statistics_match_the_tests(document: str) -> None:
    words = " ".join(document.split())
    read = sum(count for name, count in READ.items() if name.islower())
    fitting = sum(EXPECTED.values()) - EXPECTED["FOREIGN_COUNTS"]
    fitting -= EXPECTED["read by another API's reader"]
    assert f"has {sum(READ.values())} real responses" in words
    assert f"parses {read}. The test data gives the expected price for {fitting:,} pairs" in words
    assert f"matches {EXPECTED['exact']:,} of those prices exactly" in words


def test_documented_errors_and_policies_exist(document: str) -> None:
    import tallystick.prices as package  # noqa: PLC0415 - by name, as the document does

    named = re.findall(r"`([A-Z][A-Za-z]+)`", document)
    assert {"Unpriced", "ImportPolicy", "UsageRefused"} <= set(named)
    unknown = {name for name in named if not hasattr(package, name)}
    assert unknown == {"BOOK"}  # an argument of the command
    policies = re.findall(r"^\| `(\w+)` \| (?:`--|\|)", document, re.MULTILINE)
    assert set(policies) == set(package.ImportPolicy.__dataclass_fields__)


def _count(book: PriceCatalog, action: Action) -> int:
    return sum(book.report.counts([action])[action.value].values())
