"""The Makefile explains a failed installation, and git knows which files are generated."""

import os
import shutil
import subprocess
import sys

import pytest
from tests.project.scripts import load

pytestmark = pytest.mark.thorough

# Runs the program of `-c` under another version number.
FAKE_PYTHON = """\
#!{executable}
import sys
sys.version_info = (3, {minor})
print("Python 3.{minor}.0") if sys.argv[1] == "--version" else exec(sys.argv[2])
"""


@pytest.mark.parametrize(("minor", "is_too_new"), [(14, False), (15, True)])
def test_failed_installation_on_a_newer_python_names_the_supported_versions(
    repository_root, tmp_path, minor, is_too_new
):
    for folder in (".venv/bin", "tests", "core/src", "core/server"):
        (tmp_path / folder).mkdir(parents=True)
    for name in ("Makefile", "tests/programs.mk", "constraints.txt"):
        shutil.copy(repository_root / name, tmp_path / name)
    python, pip = tmp_path / ".venv/bin/python", tmp_path / ".venv/bin/pip"
    python.write_text(FAKE_PYTHON.format(executable=sys.executable, minor=minor))
    pip.write_text("#!/bin/sh\necho 'no matching wheel' >&2; exit 1\n")
    for program in (python, pip):
        program.chmod(0o755)
    result = subprocess.run(
        ["make", "build", f"PYTHON={python}"],
        cwd=tmp_path,
        env={"PATH": os.environ["PATH"]},
        check=False,
        capture_output=True,
        text=True,
    )
    assert result.returncode != 0
    assert "no matching wheel" in result.stderr
    assert ("supports Python 3.11 to 3.14" in result.stderr) is is_too_new
    assert not (tmp_path / ".venv/.stamp-tools").exists()


def test_files_of_make_layouts_are_marked_as_generated(repository_root):
    rust = load(repository_root / "core/generate_layouts.py")
    paths = [
        *load(repository_root / "client/generate.py").files(),
        *(rust.TARGET / name for name in rust.generate()),
    ]
    command = ["git", "check-attr", "linguist-generated", *paths]
    lines = subprocess.check_output(command, cwd=repository_root, text=True).splitlines()
    assert len(lines) > 5
    assert [line for line in lines if not line.endswith(": set")] == []
