"""The kernel's folders import each other in one direction, and its files have no cycles."""

import re
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

pytestmark = pytest.mark.thorough

KERNEL = "core/src/kernel"
# Each imports only from those before it.
FOLDERS = ("rows", "state", "codec", "rules", "read")

_COMMENT_OR_TESTS = re.compile(r"//.*|^#\[cfg\(test\)\]\nmod tests \{[\s\S]*", re.MULTILINE)
_USE = re.compile(r"^(?:pub )?use ([^;]+);", re.MULTILINE)
_INLINE = re.compile(r"\b(?:super|crate::kernel)(?:::\w+)+")
_GROUP = re.compile(r"([\w:]+::)\{([^{}]*)\}")

Module = tuple[str, ...]


def paths_in(text: str) -> Iterator[str]:
    """Returns all paths that a file imports or calls, excluding its tests."""
    code = _COMMENT_OR_TESTS.sub("", text)
    yield from _INLINE.findall(_USE.sub("", code))
    for tree in _USE.findall(code):
        yield from (path.split()[0] for path in _without_groups(tree).split(",") if path.strip())


def _without_groups(tree: str) -> str:
    """Expands `a::{b, c}` to `a::b,a::c`, innermost group first."""
    group = _GROUP.search(tree)
    if not group:
        return tree
    names = [group[1] + name.strip() for name in group[2].split(",") if name.strip()]
    return _without_groups(tree[: group.start()] + ",".join(names) + tree[group.end() :])


def graph_of(kernel: Path) -> dict[Module, set[Module]]:
    """Returns the kernel modules that each one imports. The kernel root has the empty name."""
    files = {}
    for path in kernel.rglob("*.rs"):
        name = path.relative_to(kernel).with_suffix("").parts
        files[name[:-1] if name[-1] == "mod" else name] = path
    graph = {}
    for module, path in files.items():
        found = (_module_of(each, module, files) for each in paths_in(path.read_text("utf-8")))
        graph[module] = {each for each in found if each is not None} - {module}
    return graph


def _module_of(path: str, importer: Module, files: dict[Module, Path]) -> Module | None:
    """Returns the module that defines a path's target, or None outside the kernel."""
    names = tuple(path.split("::"))
    if names[:2] == ("crate", "kernel"):
        names = names[2:]
    elif names[0] == "super" and importer:
        while names[0] == "super":
            importer, names = importer[:-1], names[1:]
        names = importer + names
    elif (*importer, names[0]) in files:
        names = importer + names
    else:
        return None
    while names not in files:
        names = names[:-1]
    return names


def wrong_ways(graph: dict[Module, set[Module]]) -> list[str]:
    """Returns the imports in which a folder depends on a later folder."""
    place = {folder: number for number, folder in enumerate(FOLDERS)}
    return [
        f"{'/'.join(module)} imports {'/'.join(other)}"
        for module, others in graph.items()
        for other in others
        if module and other and place[module[0]] < place[other[0]]
    ]


def test_kernel_imports_respect_the_layer_order(repository_root):
    graph = graph_of(repository_root / KERNEL)
    assert {module[0] for module in graph if module} == set(FOLDERS)
    assert sum(map(len, graph.values())) > 300
    assert wrong_ways(graph) == []
    TopologicalSorter(graph).prepare()


def test_layer_violations_and_cycles_are_detected(tmp_path):
    files = {
        "mod.rs": "mod rows;\npub use rows::{\n    a::A,\n    b::{B, C as D},\n};\n",
        "rows/mod.rs": "pub mod a;\npub mod b;\n",
        "rows/a.rs": "use crate::kernel::state::{self, State};\nfn f() { super::b::g() }\n",
        "rows/b.rs": "use std::fmt;\nuse super::a::A;\n#[cfg(test)]\nmod tests {\n use super::*;\n",
        "state/mod.rs": "pub struct State;\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    graph = graph_of(tmp_path)
    assert graph == {
        (): {("rows", "a"), ("rows", "b")},
        ("rows",): set(),
        ("rows", "a"): {("rows", "b"), ("state",)},
        ("rows", "b"): {("rows", "a")},
        ("state",): set(),
    }
    assert wrong_ways(graph) == ["rows/a imports state"]
    with pytest.raises(CycleError):
        TopologicalSorter(graph).prepare()
