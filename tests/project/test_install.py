"""The project installs and runs in an empty environment outside the checkout.

It is installed once from the wheel and once from a git URL, which uses the last commit.
"""

import json
import os
import re
import shlex
import subprocess
import sys
import urllib.request
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = [pytest.mark.install, pytest.mark.cluster, pytest.mark.timeout(1200)]


class Place:
    """An empty directory with its own virtual environment, for running commands as a user would."""

    def __init__(self, directory: Path, repository_root: Path) -> None:
        """Creates the virtual environment."""
        self.directory = directory
        venv.create(directory / "environment")
        programs = directory / "environment/bin"
        self.pip = (sys.executable, "-m", "pip", "--python", str(programs / "python"))
        self.variables = os.environ | {
            # `make build` has already compiled the dependencies here.
            "CARGO_TARGET_DIR": str(repository_root / "core/target"),
            "SETUPTOOLS_RUST_CARGO_PROFILE": "dev",
            "PIP_CONSTRAINT": str(repository_root / "constraints.txt"),
            "PATH": f"{programs}:{os.environ['PATH']}",
        }
        for name in ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE"):
            self.variables.pop(name, None)

    def run(self, *command: str) -> str:
        """Runs a command, which must succeed, and returns its output."""
        ran = subprocess.run(
            command,
            cwd=self.directory,
            env=self.variables,
            capture_output=True,
            text=True,
            check=False,
        )
        assert ran.returncode == 0, f"{shlex.join(command)}\n{ran.stdout}{ran.stderr}"
        return ran.stdout


@pytest.fixture(scope="module", params=["wheel", "git"])
def place(
    request: pytest.FixtureRequest, repository_root: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Place]:
    """An environment with the project installed, including the node's dependencies."""
    made = Place(tmp_path_factory.mktemp(request.param), repository_root)
    if request.param == "git":
        source = f"git+{repository_root.as_uri()}"
    else:
        options = (f"WHEELS={made.directory}", "CARGO_PROFILE=dev")
        made.run("make", "-C", str(repository_root), "wheel", *options)
        (wheel,) = made.directory.glob("tallystick-*-cp311-abi3-manylinux_*.whl")
        source = wheel.as_uri()
    made.run(*made.pip, "install", "--quiet", "--no-compile", f"tallystick[cluster] @ {source}")
    if request.param == "git":  # or cargo confuses the commit's core with the working tree's
        manifest = str(repository_root / "core/Cargo.toml")
        made.run("cargo", "clean", "--manifest-path", manifest, "--package", "tallystick_core")
    yield made
    made.run("tallystick", "cluster", "down")


def test_all_that_is_needed_comes_with_it(place: Place) -> None:
    place.run(*place.pip, "check")
    home = place.run("python", "-c", "import tallystick_core; print(tallystick_core.__file__)")
    assert Path(home).is_relative_to(place.directory)


def test_a_paid_model_answers_to_one_command(place: Place) -> None:
    command = [str(place.directory / "environment/bin/tallystick"), "dev", "--json", "--dir", "dev"]
    with subprocess.Popen(
        command, cwd=place.directory, env=place.variables, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        said = json.loads(process.stdout.readline())
        body = {"model": said["model"], "messages": [{"role": "user", "content": "Hello!"}]}
        headers = {"Authorization": f"Bearer {said['api_key']}"}
        address = f"{said['base_url']}/chat/completions"
        request = urllib.request.Request(address, json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=60) as response:
            assert json.load(response)["usage"]["cost"] > 0
        process.terminate()
    assert process.returncode == 0


def test_a_cluster_starts_and_its_first_payment_is_proved(place: Place) -> None:
    started = place.run("tallystick", "cluster", "up")
    lines = re.findall(r"^  (tallystick .*)$", started, re.MULTILINE)
    assert lines
    said = [place.run(*shlex.split(line)) for line in lines]
    assert said[-1].splitlines()[-1] == "Verified."


def test_the_example_of_the_readme_runs(place: Place, repository_root: Path) -> None:
    readme = (repository_root / "README.md").read_text(encoding="utf-8")
    (example,) = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
    (profile,) = re.findall(r'from_profile\("(.*?)"\)', example)
    said = place.run("python", "-c", example.replace(profile, "tallystick-cluster"))
    assert said.split()[1:] == ["7250", "2750"]


def test_the_demo_runs(place: Place) -> None:
    assert "exactly once" in place.run("tallystick", "demo")
