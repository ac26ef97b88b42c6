"""Selects tests by their tier, which each test declares with a marker.

| marker | runs in |
|---|---|
| none | `make test`, CI and `make test-all` |
| one of `SUITES` | CI and `make test-all` |
| `extended` | `make test-all` |

An extended test belongs to the thorough suite, unless it has the marker of another suite.
"""

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pytest

SUITES: Final = (
    "thorough",
    "install",
    "faults",
    "real",
    "operations",
    "browser",
    "agents",
    "containers",
    "machines",
)
_SLOW: Final = ("extended", *SUITES)
QUICK: Final = " and ".join(f"not {each}" for each in _SLOW)  # the default in pyproject.toml
_TESTS: Final = Path(__file__).resolve().parent


def first_in_ci(cases: Iterable[object]) -> list[object]:
    """Returns the cases of a slow test for `parametrize`, with all but the first one extended."""
    first, *further = cases
    rows = (case if isinstance(case, tuple) else (case,) for case in further)
    return [first, *(pytest.param(*row, marks=pytest.mark.extended) for row in rows)]


def pytest_addoption(parser: pytest.Parser) -> None:
    """Adds the option that `make test-thorough SET=ci` passes."""
    parser.addoption(
        "--test-set", choices=("ci", "extended"), help="run only this tier of a slow suite"
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Saves importing modules that have no selected test. `-m ''` selects all tests."""
    expression = config.option.markexpr
    if collection_path == _TESTS / "external":  # its modules read the data on import
        is_ignored = bool(expression) or not os.environ.get("EXTERNAL_DATA")
    elif collection_path == _TESTS / "stored":  # unless the command line names it
        is_ignored = bool(expression)
    elif collection_path.match("test_*.py"):
        source = collection_path.read_text(encoding="utf-8")
        is_ignored = not _may_have_tests(source, expression, config.getoption("--test-set"))
    else:
        is_ignored = False
    return is_ignored or None


def has_quick_tests(path: Path) -> bool:
    """Whether `make test` collects this file."""
    return (
        path.match("test_*.py")
        and not any(path.is_relative_to(_TESTS / each) for each in ("external", "stored"))
        and _may_have_tests(path.read_text(encoding="utf-8"), QUICK, None)
    )


def _may_have_tests(source: str, expression: str, test_set: str | None) -> bool:
    assignment = re.search(r"^pytestmark = (\[[^]]*|.*)", source, re.MULTILINE)
    of_module = _markers(assignment[1] if assignment else "")
    if expression == QUICK:
        return of_module.isdisjoint(_SLOW)
    if test_set == "ci" and "extended" in of_module:
        return False
    if expression == "thorough" and of_module.isdisjoint(SUITES):
        has_slow_fixture = "each_database" in source  # one of its parameters is thorough
        return has_slow_fixture or not _markers(source).isdisjoint(("thorough", "extended"))
    return expression not in SUITES or expression in _markers(source)


def _markers(source: str) -> set[str]:
    return set(re.findall(r"mark\.(\w+)", source))


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    extended = {item for item in items if item.get_closest_marker("extended")}
    for item in extended:
        if not any(map(item.get_closest_marker, SUITES)):
            item.add_marker("thorough")
    if test_set := config.getoption("--test-set"):
        left_out = extended if test_set == "ci" else set(items) - extended
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]
