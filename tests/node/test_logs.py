"""Tests the node's log output on stderr."""

import json
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tallystick_node.consensus import alarms as alarms_module
from tallystick_node.consensus.actions import FrameRejected
from tallystick_node.consensus.alarms import Alarms
from tallystick_node.metrics import NodeMetrics

CODE = """
import structlog
from tallystick_node.config import LogSettings
from tallystick_node.logs import configure_logs
early = structlog.get_logger("early")
configure_logs(LogSettings(level={level!r}, format={format!r}), raft_id=3)
early.info("peer port open", port=7)
structlog.get_logger("late").error("alarm", kind="bad_block")
"""
FAILURE = """
try:
    1 / 0
except ZeroDivisionError:
    early.exception("failed to build the response")
"""


def run(level: str, form: str) -> list[str]:
    code = CODE.format(level=level, format=form)
    done = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True)
    assert done.stdout == ""
    return done.stderr.splitlines()


@pytest.mark.extended
def test_json_log_has_one_object_per_line_with_node_id() -> None:
    first, second = (json.loads(line) for line in run("info", "json"))
    assert (first["event"], first["port"], first["node"]) == ("peer port open", 7, 3)
    assert second["level"] == "error"
    assert second["timestamp"].endswith("Z")


@pytest.mark.extended
def test_json_log_includes_traceback_in_event(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.modules[__name__], "CODE", CODE + FAILURE)
    last = json.loads(run("error", "json")[-1])
    assert "Traceback" in last["exception"]
    assert last["exception"].endswith("ZeroDivisionError: division by zero")


@pytest.mark.extended
@pytest.mark.parametrize("form", ["json", "console"])
def test_events_below_log_level_are_dropped(form: str) -> None:
    (line,) = run("error", form)
    assert "bad_block" in line


def test_repeated_frame_rejection_is_logged_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    told: list[tuple[str, int, str]] = []
    log = SimpleNamespace(error=lambda _, kind, peer, detail: told.append((kind, peer, detail)))
    monkeypatch.setattr(alarms_module, "_log", log)
    monkeypatch.setattr(alarms_module, "ALARM_LOG_INTERVAL_S", 0.0)
    alarms = Alarms(tmp_path, NodeMetrics().replica, clock_ns=lambda: 0, off_loop=lambda _: None)
    for reason, peer in (("commit", 2), ("commit", 2), ("ack", 2), ("commit", 3), ("commit", 2)):
        alarms.on_frame_rejected(FrameRejected(peer, reason, "292 in a log of 139"))
    assert [(peer, detail.split(":")[0]) for _, peer, detail in told] == [
        (2, "commit"),
        (2, "ack"),
        (3, "commit"),
    ]


@pytest.mark.extended
def test_console_format_escapes_control_characters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.modules[__name__], "CODE", CODE + 'early.error("x", why="\\u202e")')
    assert "\\u202e" in run("error", "console")[-1]
