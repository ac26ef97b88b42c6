"""Builds released versions of Tallystick from this repository's history."""

import io
import os
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import venv
from dataclasses import dataclass
from pathlib import Path

RELEASES = {
    "0.1.0": "958846b",
    "0.2.0": "ba0f914e",
    "0.3.0": "84b1a3f7",
    "0.4.0": "8918299f",
    "0.5.0": "0825e9d0",
    "0.6.0": "4fefe24e",
    "0.7.0": "f20d8855",
    "0.8.0": "69ef0680",
    "0.9.0": "7ef58167",
    "0.10.0": "c7f7857d",
    "0.11.0": "fac13eaf",
    "0.12.0": "44a3c264",
}
LAST = [*RELEASES][-1]
ROOT = Path(__file__).resolve().parents[2]
# Kept between runs: a build takes minutes.
BUILDS = ROOT / ".build" / "released"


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


def build_last() -> Program:
    """Builds the last release with this checkout's Python packages and compiled crates."""
    directory = sources(RELEASES[LAST])
    if not any(directory.glob("core/python/tallystick_core/*.so")):
        _compile_core(directory)
    environment = directory / "environment"
    program = Program(environment / "bin")
    if not (program.binaries / "tallystick").exists():
        venv.create(environment, symlinks=True)
        (packages,) = environment.glob("lib/*/site-packages")
        # Python ignores the .pth files in that folder, and with them this checkout's own code.
        (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
        install = [program.python, "-m", "pip", "install", "--quiet", "--ignore-installed"]
        install += ["--no-deps", "--no-build-isolation", "--editable", directory]
        subprocess.run(install, check=True, env=os.environ | {"TALLYSTICK_CORE": "no"})
    return program


def python_sources(commit: str) -> str:
    """Returns a PYTHONPATH that runs a commit's Python code with this checkout's compiled core."""
    return os.pathsep.join(map(str, package_folders(sources(commit))))


def package_folders(checkout: Path) -> list[Path]:
    """Returns the folders that contain a checkout's Python packages, except the compiled core."""
    patterns = ("*/tallystick*/__init__.py", "apps/*/tallystick*/__init__.py")
    return sorted({file.parents[1] for each in patterns for file in checkout.glob(each)})


def _compile_core(directory: Path) -> None:
    """Compiles in a copy of cargo's output, because cargo cannot tell the two cores apart."""
    target = directory / "core/target"
    if (compiled := ROOT / "core/target/debug").is_dir():
        own = shutil.ignore_patterns("*tallystick*", "lib_core*")
        shutil.copytree(compiled, target / "debug", ignore=own, dirs_exist_ok=True)
    variables = os.environ | {
        "CARGO_TARGET_DIR": str(target),
        "SETUPTOOLS_RUST_CARGO_PROFILE": "dev",
        "TALLYSTICK_CORE": "yes",
    }
    command = [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"]
    subprocess.run(command, check=True, cwd=directory, env=variables)
    shutil.rmtree(target)


def sources(commit: str) -> Path:
    """Returns a folder with the files of a commit."""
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
    return directory
