"""The systemd units and the GitHub workflows pass their own tools' checks."""

import re
import shlex
import subprocess
import sys
from pathlib import Path
from string import Template

import pytest
from tests.operations.network import program, run

pytestmark = pytest.mark.operations


@pytest.mark.parametrize("service", ["gateway", "bridge"])
def test_a_unit_is_valid_and_its_command_looks_for_the_settings(
    repository_root: Path, tmp_path: Path, service: str
) -> None:
    name = f"tallystick-{service}.service"
    text = (repository_root / "deploy/systemd" / name).read_text()
    text = text.replace("ExecStart=", f"ExecStart={Path(sys.executable).parent}/")
    (tmp_path / name).write_text(text)
    verify = [program("systemd-analyze"), "verify", tmp_path / name]
    done = subprocess.run(verify, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert name not in done.stderr  # an unknown setting is only a warning
    (command,) = re.findall(r"ExecStart=(.+)", text.replace("/var/lib", str(tmp_path)))
    command = Template(command).substitute(dict(re.findall(r"Environment=(\w+)=(.+)", text)))
    done = subprocess.run(shlex.split(command), capture_output=True, text=True, check=False)
    assert f"{tmp_path}/tallystick-{service}/{service}.toml" in done.stderr


def test_the_workflows_are_valid(repository_root: Path) -> None:
    workflows = sorted(repository_root.glob(".github/workflows/*.yml"))
    assert len(workflows) == 2
    run(program("actionlint"), *workflows)
