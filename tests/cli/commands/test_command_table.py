"""The command list: each command is in one group, loads lazily, and has shell completion."""

import pytest
from tests.cli.commands.command_line import Run, run

from tallystick_cli.command_table import OVERVIEW, entries, panels
from tallystick_gateway.cli.help_panels import PANELS

__all__ = ["run"]  # a fixture


def test_each_command_is_in_one_panel() -> None:
    names = [name for panel in panels().values() for name in panel]
    assert sorted(names) == sorted(set(names)) == sorted(entries())
    assert all(2 <= len(panel) <= 10 for panel in panels().values())
    # Must fit after the name on an 80-column line.
    assert all(entry.help.endswith(".") and len(entry.help) <= 62 for entry in entries().values())


def titles(help_text):
    return [line.split("─")[1].strip() for line in help_text.splitlines() if line[:1] == "╭"]


def test_the_full_help_shows_all_panels(run: Run) -> None:
    assert titles(run("--help-all").out) == ["Options", *panels()]


def test_every_gateway_command_is_listed_in_a_panel_with_one_sentence(run: Run) -> None:
    shown = run("gateway", "--help").out
    assert titles(shown) == ["Options", *PANELS]
    assert "Requires" not in shown
    assert "Requires" in run("gateway", "init", "--help").out


@pytest.mark.parametrize("option", ["-h", "--help"])
def test_help_shows_the_overview_on_one_screen(run: Run, option: str) -> None:
    shown = run(option)
    assert shown.exit_code == 0
    assert titles(shown.out) == ["Options", *OVERVIEW]
    assert all(f"│ {name} " in shown.out for names in OVERVIEW.values() for name in names)
    assert len(shown.out.splitlines()) <= 40
    assert "tallystick --help-all" in shown.out
    assert "account to pay from" in run("transfer", option).out


@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("tallystick tran", ["transfer"]),
        ("tallystick nett", ["netting"]),
        ("tallystick cluster d", ["down"]),
        ("tallystick gateway cus", ["customers", "customer", "custody"]),
    ],
)
def test_the_shell_completes_commands(
    run: Run, monkeypatch: pytest.MonkeyPatch, typed: str, offered: list[str]
) -> None:
    monkeypatch.setenv("_TALLYSTICK_COMPLETE", "complete_bash")
    monkeypatch.setenv("COMP_WORDS", typed)
    monkeypatch.setenv("COMP_CWORD", str(typed.count(" ")))
    assert run().out.split() == offered


def test_the_old_name_of_a_command_works_but_is_not_listed(run: Run) -> None:
    listed = {line.split()[1] for line in run("--help-all").out.splitlines() if line[:1] == "│"}
    assert "proposal" in listed
    assert "order" not in listed
    assert run("order", "sign", "--help").exit_code == 0
