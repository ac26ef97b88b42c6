"""The SDK and its commands on Python for Windows, under Wine, against a node on Linux."""

import json
import os
import shutil
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest
from tests.cluster.readme import readme_program

pytestmark = [pytest.mark.operations, pytest.mark.cluster, pytest.mark.extended]
ROOT = Path(__file__).parents[2]
BUILD = ROOT / ".build/windows"
DEBIAN = ROOT / ".build/wine/debian"
# Runs a program of the Debian that has Wine, with this machine's other folders.
IN_DEBIAN = ["bwrap", "--dev-bind", "/", "/", "--ro-bind", DEBIAN / "usr", "/usr"]
IN_DEBIAN += ["--ro-bind", DEBIAN / "etc", "/etc"]
_TIMEOUT_S = 280
# Windows does not let a file be replaced while a program has it open.
REPLACE_AN_OPEN_FILE = """
import pathlib, threading
from tallystick.texts.text_files import write_text

path = pathlib.Path("open.txt")
write_text(path, "old")
threading.Timer(0.3, path.open().close).start()
write_text(path, "new")
print(path.read_text())
"""


class Windows:
    """A new Wine prefix with a copy of Python."""

    def __init__(self, home: Path) -> None:
        self.python = Path(shutil.copytree(BUILD / "python", home / "python")) / "python.exe"
        self.variables = {"PATH": os.defpath, "HOME": home, "WINEPREFIX": home / "prefix"}
        self.variables |= {"WINEDLLOVERRIDES": "mscoree,mshtml=", "WINEDEBUG": "-all"}
        self.variables["XDG_RUNTIME_DIR"] = home

    def run(self, *arguments, cwd=None, exit_code=0) -> str:
        # Python under Wine cannot start with a file as its output.
        streams = {"input": "", "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        options = {"cwd": cwd, "env": self.variables, "timeout": _TIMEOUT_S, "errors": "replace"}
        done = subprocess.run([*IN_DEBIAN, "wine", *arguments], **streams, **options, check=False)
        text = done.stdout
        assert done.returncode == exit_code, text
        return text

    def tallystick(self, line: str, **options) -> str:
        return self.run(
            self.python.with_name("Scripts") / "tallystick.exe", *line.split(), **options
        )


@pytest.fixture(scope="module")
def windows(tmp_path_factory):
    """Installs a copy of the checkout with pip, as the manual says."""
    made, source = Windows(tmp_path_factory.mktemp("windows")), tmp_path_factory.mktemp("source")
    for name in subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines():
        if not name.startswith("tests/"):
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, source / name)
    try:
        made.run("wineboot", "--init")
        made.run("winecfg", "-v", "win10")
        offline = "--no-index", "--find-links", f"Z:{BUILD / 'wheels'}"
        made.run(made.python, "-m", "pip", "install", *offline, ".", cwd=source)
        yield made
    finally:
        subprocess.run([*IN_DEBIAN, "wineserver", "--kill"], env=made.variables, check=False)


@pytest.mark.timeout(900)
def test_the_readme_program_pays_and_its_payment_is_proved_and_billed(windows, tmp_path):
    with readme_program(tmp_path) as program:
        (tmp_path / "pay.py").write_text(program.replace(f"{tmp_path}/", ""))
        for earned in ("13.75", "15.00"):
            assert windows.run(windows.python, "pay.py", cwd=tmp_path) == f"Earned: {earned} USD\n"
        home, month = tmp_path / "dev", datetime.now(UTC).strftime("%Y-%m")
        paid = json.loads(windows.tallystick("transfer acme.USD earnings 1 USD --json", cwd=home))
        windows.tallystick(f"receipt acme.USD {paid['receipt']['sequence']} --out proof", cwd=home)
        assert "Verified." in windows.tallystick("verify proof", cwd=home)
        bills = json.loads(windows.tallystick(f"bill --month {month} -k shop --json", cwd=home))
    assert [(each["charges"], each["total"]) for each in bills["bills"]] == [(2, "2500000000")]


@pytest.mark.parametrize("line", ["dev", "backup folder", "gateway run"])
def test_a_servers_command_says_that_it_needs_linux(windows, tmp_path, line):
    said = windows.tallystick(line, cwd=tmp_path, exit_code=6)
    assert ("needs Linux" in said, "Rust" in said, "pip" in said) == (True, False, False), said


def test_a_file_is_replaced_once_another_program_has_closed_it(windows, tmp_path):
    assert windows.run(windows.python, "-c", REPLACE_AN_OPEN_FILE, cwd=tmp_path) == "new\n"
