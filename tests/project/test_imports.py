"""The Python modules have no import cycles."""

import ast
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

pytestmark = pytest.mark.thorough

PACKAGES = (
    "ledger",
    "client",
    "node",
    "apps/gateway",
    "apps/console",
    "apps/bridge",
    "cli",
    "cluster",
    "loadtests",
    "core/python",
    "proto",
)


def modules_in(root: Path) -> dict[str, Path]:
    """Returns each module's file, keyed by its full name."""
    return {
        ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__"): path
        for path in root.rglob("*.py")
    }


def imported(tree: ast.AST) -> Iterator[str]:
    """Returns the modules, or names within modules, that a module imports.

    Imports inside functions and for type checkers count too, because a reader still needs the other
    module.
    """
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


def graph_of(files: dict[str, Path]) -> dict[str, set[str]]:
    """Returns the modules that each module imports."""
    graph = {}
    for name, path in files.items():
        names = set(imported(ast.parse(path.read_text(encoding="utf-8"))))
        homes = {each if each in files else each.rpartition(".")[0] for each in names}
        graph[name] = (homes & files.keys()) - {name}
    return graph


def test_modules_have_no_import_cycles(repository_root):
    files = {}
    for package in PACKAGES:
        files |= modules_in(repository_root / package)
    graph = graph_of(files)
    assert sum(map(len, graph.values())) > 1_000
    TopologicalSorter(graph).prepare()


@pytest.mark.parametrize(
    "closing",
    [
        "from one import y\n",
        "def f():\n    import one\n",
        "if TYPE_CHECKING:\n    from one import y\n",
    ],
)
def test_import_cycle_is_detected(tmp_path, closing):
    (tmp_path / "one.py").write_text(
        "import json\ntry:\n    from two import x\nfinally:\n    y = 1\n"
    )
    (tmp_path / "two.py").write_text("import three\n")
    (tmp_path / "three.py").write_text("import json\n")
    TopologicalSorter(graph_of(modules_in(tmp_path))).prepare()
    (tmp_path / "three.py").write_text(closing)
    with pytest.raises(CycleError, match="one"):
        TopologicalSorter(graph_of(modules_in(tmp_path))).prepare()
