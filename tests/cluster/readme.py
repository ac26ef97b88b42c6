"""Runs the programs of the README and of the first tutorial on `tallystick dev`."""

import os
import re
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from tests.manual import FENCE, save_programs, section

from tallystick_cluster import testing

FIRST_OUTPUT = "Earned: 13.75 USD\n"
_PREPARATION = re.compile(r"`(tallystick account open .*?)`")


@contextmanager
def readme_program(directory: Path):
    """Runs `tallystick dev` and the README's preparation, and yields the program's text."""
    text = section("../README.md", "From Python")
    with testing.running(directory / "dev") as ledger:
        _run(f"{_PREPARATION.search(text)[1]} -p {ledger.directory}", ledger)
        yield dict(FENCE.findall(text))["python"].replace(
            "tallystick-cluster", str(ledger.directory)
        )


def follow_readme(readme: Path, ledger: testing.DevLedger) -> None:
    """Runs a README's `$` lines and its program beside the ledger, and checks their output."""
    page = readme.read_text(encoding="utf-8")
    commands = re.findall(r"^\$ ((?:.*\\\n)*.*)", page, re.MULTILINE)
    script, urls = re.subn(r"http://\S+/v1", ledger.base_url, "\n".join(commands))
    assert urls == 1
    output = _run(script, ledger)
    assert output.endswith("Verified.\n")
    assert re.search(r'"cost": "(.+?)"', page)[1] in output.partition(".tlog-proof")[2]

    _run(_PREPARATION.search(page)[1], ledger)
    (ledger.directory.parent / "readme.py").write_text(dict(FENCE.findall(page))["python"])
    assert f"It prints `{_run('python readme.py', ledger).strip()}`" in page


def follow_tutorial(tutorial: Path, ledger: testing.DevLedger) -> None:
    """Saves the programs of "Pay from a program", runs its commands, and checks their output."""
    page = tutorial.read_text(encoding="utf-8")
    save_programs(tutorial, ledger.directory.parent)
    start, *scripts = [text for kind, text in FENCE.findall(page) if kind == "sh"]
    assert start == "tallystick dev\n"
    _, paid, held, verified = [_run(script, ledger) for script in scripts]
    first, repeated = paid.split()
    assert first == repeated
    assert f"`{held.splitlines()[0]}`" in page
    assert re.search(r"hold released\s+3.75 USD", held)
    assert "12.50 USD" in verified
    assert verified.endswith("Verified.\n")
    assert f"`{_run('python overspend.py', ledger).splitlines()[0]}`" in page


def _run(script: str, ledger: testing.DevLedger) -> str:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = os.environ | {"API_KEY": ledger.api_key, "PATH": path, "no_proxy": "127.0.0.1"}
    shell = ["bash", "-euo", "pipefail", "-c", script]
    return subprocess.check_output(shell, cwd=ledger.directory.parent, env=environment, text=True)
