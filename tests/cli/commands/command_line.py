"""Fixtures that run the `tallystick` command against a fake cluster."""

import json
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from tests.client.cluster_profile import cluster_in, open_market
from tests.client.fake_node import FakeCluster

from tallystick import cli
from tallystick_cli.command_table import load

ACME = {"litellm_provider": "acme", "input_cost_per_token": 1.5e-6, "output_cost_per_token": 2e-6}


@dataclass
class Ran:
    """The result of running a command line."""

    exit_code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)


Run = Callable[..., Ran]
_load_once = cache(load)  # building a command takes typer as long as running most of them


def commands_built_once():
    return mock.patch("tallystick_cli.command_table.load", lambda name, *_: _load_once(name))


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("TALLYSTICK_PROFILE", raising=False)
    monkeypatch.setattr("tallystick_cli.command_table.load", lambda name, *_: _load_once(name))

    def run_command(*arguments: str) -> Ran:
        monkeypatch.setattr(sys, "argv", ["tallystick", *arguments])
        try:
            cli.main()
            exit_code = 0
        except SystemExit as end:
            exit_code = end.code if isinstance(end.code, int) else 0
        captured = capsys.readouterr()
        return Ran(exit_code, captured.out, captured.err)

    return run_command


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[FakeCluster]:
    with cluster_in(tmp_path) as made:
        yield made


@pytest.fixture
def market(cluster: FakeCluster, run: Run, tmp_path: Path, request: Any) -> FakeCluster:
    """Alice issues USD and has 100; Bob has an account."""
    open_market(cluster, run, tmp_path, request.module.__name__)
    return cluster


@pytest.fixture
def at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes cards take effect on publication, without the one-minute notice."""
    monkeypatch.setattr("tallystick_ledger.limits.MIN_NOTICE_NS", -60 * 10**9)
