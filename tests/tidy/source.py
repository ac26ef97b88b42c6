"""The source files that the tidy rules read, and their findings.

A rule is a pure function from a `Source` to its findings. It opens no files, so its self-test can
pass it a bad sample under any path.
"""

import ast
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatch
from functools import cache
from pathlib import Path
from typing import Final

# Top-level directories are listed explicitly, to skip virtual environments and build output.
DIRECTORIES: Final = (
    ".ci",
    "apps",
    "cli",
    "client",
    "cluster",
    "core",
    "docs",
    "ledger",
    "loadtests",
    "node",
    "proto",
    "tests",
)
PACKAGE_DIRECTORIES: Final = (
    "apps/bridge",
    "apps/console",
    "apps/gateway",
    "cli",
    "client",
    "cluster",
    "ledger",
    "loadtests",
    "node",
)
SKIPPED_PARTS: Final = frozenset({"__pycache__", "target"})
TEXT_SUFFIXES: Final = frozenset(
    {".md", ".mk", ".proto", ".py", ".pyi", ".rs", ".sh", ".toml", ".txt", ".yaml", ".yml"}
)
TEXT_NAMES: Final = frozenset({".gitattributes", ".gitignore", "Makefile", "NOTICE", "run"})
GENERATED: Final = (
    "proto/tallystick_proto/v1/*_pb2*",
    "core/src/format/numbers.rs",
    "core/src/format/records.rs",
    "core/src/format/rows.rs",
)


@dataclass(frozen=True, slots=True)
class Source:
    """One text file: its path from the repository's root, with `/`, and its content."""

    path: str
    text: str

    @property
    def lines(self) -> list[str]:
        return self.text.split("\n")

    @property
    def is_python(self) -> bool:
        return self.path.endswith(".py")

    @property
    def is_rust(self) -> bool:
        return self.path.endswith(".rs")

    @property
    def is_test(self) -> bool:
        return self.path.startswith("tests/")

    @property
    def package(self) -> str:
        """The top-level package: `tallystick_node` for `node/tallystick_node/x.py`."""
        is_packaged = any(self.path.startswith(f"{each}/") for each in PACKAGE_DIRECTORIES)
        parts = module_parts(self.path)
        return parts[0] if is_packaged and len(parts) > 1 else ""

    def nodes(self) -> tuple[ast.AST, ...]:
        return _nodes(self.text, self.path)


@dataclass(frozen=True, slots=True)
class Finding:
    """A rule violation. Rules that measure something also set `size`, and `name` if it has one."""

    path: str
    line: int
    message: str
    name: str = ""
    size: int = 0

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.message}"


Rule = Callable[[Source], Iterator[Finding]]


@cache
def _nodes(text: str, path: str) -> tuple[ast.AST, ...]:
    """Returns all nodes of a module's syntax tree. The walk costs more than the rules do."""
    return tuple(ast.walk(ast.parse(text, filename=path)))


def module_parts(path: str) -> list[str]:
    """Returns the parts of the name under which the file at `path` is imported."""
    return path.removeprefix("apps/").removesuffix(".py").split("/")[1:]


def matches(path: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatch(path, pattern) for pattern in patterns)


def read_sources(root: Path) -> list[Source]:
    """Returns all hand-written text files, excluding generated code and build output."""
    found = [path for path in root.iterdir() if path.is_file()]
    for directory in DIRECTORIES:
        found += [path for path in (root / directory).rglob("*") if path.is_file()]
    sources = []
    for path in sorted(found):
        relative = path.relative_to(root)
        if SKIPPED_PARTS.intersection(relative.parts) or matches(str(relative), GENERATED):
            continue
        if path.suffix in TEXT_SUFFIXES or path.name in TEXT_NAMES:
            sources.append(Source(str(relative), path.read_text(encoding="utf-8")))
    return sources
