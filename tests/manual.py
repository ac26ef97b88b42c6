"""Reads the manual, for the tests that follow it."""

import re
import runpy
import tempfile
from pathlib import Path

DOCS = Path(__file__).parents[1] / "docs"
FENCE = re.compile(r"^```(\w*)\n(.*?)^```", re.MULTILINE | re.DOTALL)


def section(page: str, heading: str) -> str:
    """Returns the text under a page's second-level heading, with its subsections."""
    _, text = (DOCS / page).read_text(encoding="utf-8").split(f"\n## {heading}\n")
    return text.partition("\n## ")[0]


def prompted_commands(page: str) -> list[str]:
    return re.findall(r"(?m)^\$ (.+)", page.replace("\\\n", ""))


def save_programs(page: str | Path, directory: Path) -> None:
    """Writes each program that the page tells its reader to save."""
    text = (DOCS / page).read_text(encoding="utf-8")
    for name, program in re.findall(r"as `(\w+\.py)`:\n\n```python\n(.*?)```", text, re.DOTALL):
        (directory / name).write_text(program)


def run_program(program: str, **names: object) -> dict:
    """Runs a program's text with these further global names, and returns its globals."""
    with tempfile.TemporaryDirectory() as folder:
        (path := Path(folder, "example.py")).write_text(program, encoding="utf-8")
        return runpy.run_path(str(path), names)
