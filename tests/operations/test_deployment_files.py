"""The systemd units and the GitHub workflows pass their own tools' checks."""

import json
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from string import Template

import pytest
from tests.manual import section
from tests.operations.network import program, run

from tallystick_cluster import testing
from tallystick_gateway import Settings, limits

pytestmark = [pytest.mark.operations, pytest.mark.extended]


def verified_unit(repository_root: Path, tmp_path: Path, service: str) -> str:
    """Returns the text of a unit, which systemd accepts without a warning."""
    name = f"tallystick-{service}.service"
    text = (repository_root / "deploy/systemd" / name).read_text()
    text = text.replace("ExecStart=", f"ExecStart={Path(sys.executable).parent}/")
    (tmp_path / name).write_text(text)
    verify = [program("systemd-analyze"), "verify", tmp_path / name]
    done = subprocess.run(verify, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert name not in done.stderr  # an unknown setting is only a warning
    return text


def start_command(unit: str, state: Path, **variables: str) -> list[str]:
    unit = unit.replace("\\\n", "").replace("/var/lib", str(state))
    (command,) = re.findall(r"ExecStart=(.+)", unit)
    variables |= dict(re.findall(r"Environment=(\w+)=(.+)", unit))
    return shlex.split(Template(command).substitute(variables))


def compose_services(repository_root: Path, tmp_path: Path) -> dict:
    shutil.copy(repository_root / "deploy/compose.yaml", tmp_path)
    (tmp_path / ".env").write_text("RUN_AS=1:1\nMODEL_KEY=a\n")
    (tmp_path / "admin.env").write_text("AWS_ACCESS_KEY_ID=b\n")
    (tmp_path / "node.env").write_text("AWS_REGION=c\n")
    options = ("--profile", "*", "config", "--format", "json")
    return json.loads(run(program("docker-compose"), *options, cwd=tmp_path))["services"]


@pytest.mark.parametrize("service", ["gateway", "bridge", "shop"])
def test_systemd_unit_is_valid_and_uses_the_expected_settings_path(
    repository_root: Path, tmp_path: Path, service: str
) -> None:
    command = start_command(verified_unit(repository_root, tmp_path, service), tmp_path)
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    missing = "shop has no shop" if service == "shop" else f"{service}.toml"
    assert f"{tmp_path}/tallystick-{service}/{missing}" in done.stderr


@pytest.mark.cluster
def test_the_backup_units_command_backs_up_with_the_files_that_the_manual_names(
    repository_root: Path, tmp_path: Path
) -> None:
    text = verified_unit(repository_root, tmp_path, "backup")
    home, archive = tmp_path / "tallystick-backup", tmp_path / "archive"
    command = start_command(text, tmp_path, ARCHIVE_URL=str(archive))
    with testing.running(tmp_path / "dev") as ledger:
        tallystick = Path(sys.executable).with_name("tallystick")
        run(tallystick, "key", "add", "auditor", "--scope", "audit", cwd=ledger.directory)
        shutil.copytree(ledger.directory, home, ignore=shutil.ignore_patterns("keys", "node-*"))
        shutil.copy(ledger.directory / "keys/auditor.key", home)
        with subprocess.Popen(command, cwd="/", stdout=subprocess.PIPE, text=True) as service:
            try:
                assert service.stdout.readline().startswith("Complete up to record")
            finally:
                service.terminate()
    assert service.returncode == 0
    run(tallystick, "restore", archive)


def test_the_gateway_stops_before_the_nodes(repository_root: Path, tmp_path: Path) -> None:
    unit = (repository_root / "deploy/systemd/tallystick-gateway.service").read_text()
    manual = section("operations/deploy.md", "Nodes on several machines")
    (node,) = re.findall(r"tee /etc/systemd/system/(\S+)", manual)
    assert node in " ".join(re.findall(r"(?m)^After=(.*)", unit)).split()
    services = compose_services(repository_root, tmp_path)
    assert set(services["gateway"]["depends_on"]) == {"node-1", "node-2", "node-3"}


def test_the_workflows_are_valid(repository_root: Path) -> None:
    workflows = sorted(repository_root.glob(".github/workflows/*.yml"))
    assert len(workflows) == 3
    run(program("actionlint"), *workflows)


def test_the_unit_has_a_home_and_outlasts_the_longest_shutdown(repository_root: Path) -> None:
    text = (repository_root / "deploy/systemd/tallystick-gateway.service").read_text()
    unit = dict(re.findall(r"(?m)^(?:Environment=)?(\w+)=(.*)", text))
    assert unit["HOME"] == f"/var/lib/{unit['StateDirectory']}"
    longest_s = max(getattr(x, "le", 0) for x in Settings.model_fields["stop_after_s"].metadata)
    assert int(unit["TimeoutStopSec"]) > longest_s + limits.REUSE_WAIT_S + limits.STOP_MARGIN_S


def test_compose_rotates_logs_and_passes_secrets_only_where_needed(
    repository_root: Path, tmp_path: Path
) -> None:
    services = compose_services(repository_root, tmp_path)
    for variable, wanted in (
        ("MODEL_KEY", {"admin", "gateway"}),
        ("AWS_ACCESS_KEY_ID", {"admin", "backup"}),
        ("AWS_REGION", {"node-1", "node-2", "node-3"}),
    ):
        assert {x for x in services if variable in services[x].get("environment", ())} == wanted
    assert all(each["logging"]["options"]["max-size"] for each in services.values())
