"""The checked-in lists of mutation testing, and what a run keeps for the next one."""

import hashlib
import json
import tomllib
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

FOLDER: Final = Path(__file__).resolve().parent
ROOT: Final = FOLDER.parents[1]
BUILD: Final = ROOT / ".build/mutation"
CODE: Final = BUILD / "code"
PLAN: Final = BUILD / "plan.json"
RECORDING: Final = BUILD / "recording.json"
RESULTS: Final = BUILD / "results.jsonl"


class Result(NamedTuple):
    """`inputs` is a digest of what the trial depended on. A survivor has no `killer`."""

    inputs: str
    killer: str | None


def listed_modules() -> dict[str, str]:
    """Returns the area of each deciding module, by its path."""
    areas = tomllib.loads((FOLDER / "modules.toml").read_text())
    return {
        f"{folder}/{name}.py": area
        for area, folders in areas.items()
        for folder, names in folders.items()
        for name in names
    }


def reasons() -> dict[str, str]:
    """Returns why each harmless mutant is harmless, by the mutant's key."""
    return {
        f"{path}: {name}": reason
        for file in sorted(FOLDER.glob("harmless/*.toml"))
        for path, of_module in tomllib.loads(file.read_text()).items()
        for name, reason in of_module.items()
    }


def save_result(key: str, result: Result) -> None:
    with RESULTS.open("a") as file:
        file.write(json.dumps([key, *result]) + "\n")


def saved_results() -> dict[str, Result]:
    lines = RESULTS.read_text().splitlines() if RESULTS.exists() else []
    return {key: Result(*fields) for key, *fields in map(json.loads, lines)}


def inputs(code: str, tests: list[str]) -> str:
    """Returns a digest of the product's digest `code`, and of the tests that decided a trial."""
    return digest([code, *(each + file_digest(module_of(each)) for each in sorted(tests))])


def module_of(test: str) -> str:
    return test.partition("::")[0]


def digest(texts: Iterable[str]) -> str:
    return hashlib.sha256("\0".join(texts).encode()).hexdigest()[:16]


@cache
def file_digest(path: str) -> str:
    file = ROOT / path
    return digest([file.read_text(errors="replace")]) if file.exists() else ""
