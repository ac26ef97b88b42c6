"""The durable record of calls that were served but not charged."""

import json
from dataclasses import replace

import pytest
from typer.testing import CliRunner

from tallystick import ConfigurationError
from tallystick_gateway.cli import commands
from tallystick_gateway.settings import FILE_NAME
from tallystick_gateway.store import uncharged_calls
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.maintenance import back_up, restore
from tallystick_gateway.store.uncharged_calls import UnchargedCall

CALLS = [
    UnchargedCall(3, "cc" * 16, "ab" * 16, 2**127, "m", "too late"),
    UnchargedCall(2, "aa" * 16, "ab" * 16, 0, "m", "too late"),
    UnchargedCall(1, "bb" * 16, "ab" * 16, None, None, "no provider"),
]


def test_a_hold_that_is_added_twice_keeps_its_first_row(tmp_path):
    database = Database(tmp_path)
    for calls in ([], CALLS[1:], [replace(CALLS[1], time=9), CALLS[0]]):
        uncharged_calls.add(database, calls)
    assert uncharged_calls.latest(database, 9) == CALLS
    assert uncharged_calls.latest(database, 2) == CALLS[:2]


def test_a_restore_brings_back_uncharged_calls_and_overwrites_none(tmp_path):
    old, new = Database(tmp_path / "old"), Database(tmp_path / "new")
    uncharged_calls.add(old, CALLS)
    back_up(old, tmp_path / "backup")
    restore(new, tmp_path / "backup")
    assert uncharged_calls.latest(new, 9) == CALLS
    with pytest.raises(ConfigurationError, match="not empty"):
        restore(new, tmp_path / "backup")


def test_the_command_lists_the_latest_uncharged_calls(tmp_path):
    (tmp_path / FILE_NAME).touch()
    uncharged_calls.add(Database(tmp_path), CALLS)

    def listed(*options):
        return CliRunner().invoke(commands.app, ["uncharged", "--dir", str(tmp_path), *options])

    assert [x["amount"] for x in json.loads(listed("--json").output)["calls"]] == [
        str(2**127),
        "0",
        None,
    ]
    assert "3 calls." in listed().output
    assert "2 calls." in listed("--limit", "2").output
