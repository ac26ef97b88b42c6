"""The systemd unit file for a node."""

import time
from configparser import ConfigParser
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick_cli import app
from tallystick_cluster.layout import create_cluster
from tallystick_node.fatal_errors import ExitCode


@pytest.fixture
def text(tmp_path: Path) -> str:
    layout = create_cluster(tmp_path / "100 %d", node_count=1, now_ns=time.time_ns())
    done = CliRunner().invoke(app, ["node", "unit", str(layout.node_directory(1))])
    assert done.exit_code == 0, done.output
    return done.stdout


def test_systemd_does_not_restart_a_node_after_a_permanent_failure(text: str) -> None:
    parser = ConfigParser(interpolation=None)
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    parser.read_string(text)
    service = parser["Service"]
    assert service["Restart"] == "always"
    assert str(int(ExitCode.REFUSED)) in service["RestartPreventExitStatus"].split()
    assert str(int(ExitCode.FATAL)) not in service["RestartPreventExitStatus"].split()
    assert str(int(ExitCode.TEMPORARY)) not in service["RestartPreventExitStatus"].split()
    assert service["ExecStart"].endswith('/100 %%d/node-1"')
    assert parser["Unit"]["RequiresMountsFor"] == service["ReadWritePaths"]
