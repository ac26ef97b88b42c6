"""Terminal tables never truncate or omit a number, date or id, at any width."""

import random
import re

import pytest

from tallystick_cli.support.tables import print_table

pytestmark = pytest.mark.thorough

HEADINGS = ("number>", "time, UTC", "what", "amount>", "with")
PIECES = re.compile(r"[0-9a-f]{32}|[+-]?\d[\d.:-]*")


def random_row(rng: random.Random) -> tuple[str, ...]:
    amount = f"{rng.choice('+-')}{rng.randrange(10 ** rng.randrange(1, 39))}.{rng.randrange(10**9)}"
    names = [
        "bob.usd",
        "a-very-long-name-of-an-account-with-50-characters",
        f"{rng.randrange(2**128):032x}",
        "李雷-模型, reference 7",
        "[red]shop[/red] :smile:",
    ]
    day = f"2026-12-{rng.randrange(10, 30)} 19:{rng.randrange(10, 60)}"
    what = rng.choice(("paid", "opened channel", "topped up channel"))
    return str(rng.randrange(2**64)), day, what, f"{amount} USD", rng.choice(names)


@pytest.mark.parametrize("width", [60, 80, 120, 200])
@pytest.mark.parametrize("explains_itself", [True, False])
def test_numbers_are_never_truncated_at_any_width(
    width: int,
    explains_itself: bool,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    rng = random.Random(width)
    for _ in range(30):
        rows = [random_row(rng) for _ in range(rng.randrange(1, 4))]
        print_table(HEADINGS, rows, explains_itself=explains_itself)
        out = capsys.readouterr().out
        assert max(map(len, out.splitlines())) <= width
        found = PIECES.findall(out)
        for row in rows:
            for cell in row[:4]:
                assert set(PIECES.findall(cell)) <= set(found), (cell, out)
        if explains_itself:
            starts = [line.split()[0] for line in out.splitlines() if line.strip()]
            assert {row[0] for row in rows} <= set(starts)


def test_names_are_not_interpreted_as_markup(capsys: pytest.CaptureFixture[str]) -> None:
    print_table(("name", "n>"), [("[red]shop[/red] :smile:", "1")])
    assert "[red]shop[/red] :smile:" in capsys.readouterr().out


def test_the_fast_path_for_many_rows_prints_the_same(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "200")
    rng = random.Random(1)
    rows = [random_row(rng) for _ in range(10)]
    print_table(HEADINGS, rows)
    general = capsys.readouterr().out
    monkeypatch.setattr("tallystick_cli.support.tables._MANY_ROWS", 0)
    print_table(HEADINGS, rows)
    assert capsys.readouterr().out == general
