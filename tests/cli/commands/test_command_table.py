"""A group that is built with only one subcommand keeps its callback."""

import pytest
import typer

from tallystick_cli.command_table import _only

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize("declared", ["nowhere", "in the constructor", "by the decorator"])
def test_a_group_runs_its_callback_and_its_only_subcommand(declared):
    calls = []

    def callback():
        calls.append("group")

    app = typer.Typer(callback=callback) if declared == "in the constructor" else typer.Typer()
    if declared == "by the decorator":
        app.callback()(callback)
    app.command("show")(lambda: calls.append("show"))
    app.command("close")(lambda: calls.append("close"))

    group = typer.main.get_command(_only("show", app))
    group(["show"], standalone_mode=False)
    assert [*group.commands] == ["show"]
    assert calls == (["show"] if declared == "nowhere" else ["group", "show"])
