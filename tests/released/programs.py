"""Builds released versions of Tallystick from this repository's history."""

import io
import os
import subprocess
import sys
import tarfile
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Kept between runs: a build takes minutes.
BUILDS = ROOT / ".build" / "released"
# The build runs for only a few minutes, so optimise for compile time, not speed.
QUICK_BUILD = {
    "CARGO_PROFILE": "dev",
    "CARGO_PROFILE_RELEASE_LTO": "off",  # for 0.1.0, which has no other profile
    "CARGO_PROFILE_RELEASE_OPT_LEVEL": "1",
    "CARGO_PROFILE_RELEASE_CODEGEN_UNITS": "16",
}


@dataclass(frozen=True)
class Program:
    """An installed Tallystick.

    Attributes:
        binaries: The directory of its commands.
    """

    binaries: Path

    @property
    def python(self) -> Path:
        """The Python interpreter that has this version's SDK."""
        return self.binaries / "python"

    def run(self, *arguments: object) -> str:
        """Runs `tallystick` and returns its output.

        Raises:
            AssertionError: The command failed.
        """
        command = [self.binaries / "tallystick", *map(str, arguments)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}"
        return done.stdout


TODAY = Program(Path(sys.executable).parent)


def extract(commit: str, directory: Path) -> None:
    """Writes the files of a commit to a directory."""
    sources = subprocess.check_output(["git", "-C", ROOT, "archive", commit])
    with tarfile.open(fileobj=io.BytesIO(sources)) as archive:
        archive.extractall(directory, filter="data")


def build(commit: str) -> Program:
    """Builds a commit, unless it is already built.

    Raises:
        subprocess.CalledProcessError: This clone does not have the commit, or the build failed.
    """
    git = ["git", "-C", ROOT]
    name = subprocess.run(
        [*git, "rev-parse", "--verify", f"{commit}^{{commit}}"],
        check=True,
        stdout=subprocess.PIPE,
        text=True,
    ).stdout.strip()
    directory = BUILDS / name
    if not directory.exists():
        partial = directory.with_suffix(".partial")
        extract(name, partial)
        partial.rename(directory)
    subprocess.run(["make", "build"], check=True, cwd=directory, env=os.environ | QUICK_BUILD)
    return Program(directory / ".venv" / "bin")
