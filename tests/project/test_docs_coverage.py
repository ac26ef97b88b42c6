"""The docs on load tools and nodes are complete."""

import re
from collections.abc import Iterable
from dataclasses import fields
from pathlib import Path

import pytest
import typer

from tallystick_loadtests.baselines.baseline_interface import RunStatistics
from tallystick_loadtests.baselines.comparison import Comparison, Comparisons
from tallystick_loadtests.bench import app as bench_app
from tallystick_loadtests.hardware_probes import Machine
from tallystick_loadtests.profiles import Profile
from tallystick_loadtests.rate_sweep import RateMeasurement, Sweep
from tallystick_loadtests.report import OpenLoop, Report
from tallystick_loadtests.swarm.__main__ import app as swarm_app
from tallystick_loadtests.swarm.report_statistics import RequestStatistics, SwarmReport
from tallystick_node.consensus.actions import AlarmKind

pytestmark = pytest.mark.thorough


def _quoted(page: Path) -> set[str]:
    """Returns all words within backticks."""
    return {
        word
        for code in re.findall(r"`([^`\n]+)`", page.read_text(encoding="utf-8"))
        for word in re.findall(r"[\w-]+", code)
    }


def _options(app: typer.Typer, command: str = "") -> list[str]:
    found = typer.main.get_command(app)
    if command:
        found = found.commands[command]  # type: ignore[attr-defined] # a group
    names = [name for each in found.params for name in each.opts]
    return [name for name in names if name.startswith("--") and "completion" not in name]


def _missing(names: Iterable[str], page: Path) -> list[str]:
    quoted = _quoted(page)
    return [name for name in names if name not in quoted]


def test_every_load_test_option_is_documented(repository_root: Path) -> None:
    page = repository_root / "loadtests/README.md"
    bench, swarm = _options(bench_app), _options(swarm_app, "run")
    assert "--profile" in bench
    assert "--steps" in swarm
    assert _missing(bench + swarm, page) == []


@pytest.mark.parametrize(
    "figures",
    [
        *(Report, OpenLoop, Machine, RateMeasurement, Sweep, RequestStatistics, SwarmReport),
        *(RunStatistics, Comparison, Comparisons),
    ],
)
def test_every_report_field_is_documented(repository_root: Path, figures: type) -> None:
    page = repository_root / "loadtests/README.md"
    assert _missing([each.name for each in fields(figures)], page) == []


def test_every_benchmark_profile_is_documented(repository_root: Path) -> None:
    assert _missing(Profile, repository_root / "loadtests/README.md") == []


def test_every_alarm_is_documented(repository_root: Path) -> None:
    assert _missing(AlarmKind, repository_root / "docs/operations/monitoring.md") == []


def test_undocumented_name_is_detected(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("`--one`, two, and `three four`\n")
    assert _missing(["--one", "two", "three", "four"], page) == ["two"]
