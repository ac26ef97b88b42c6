"""Keeps the old import paths of moved modules and names working.

`_aliases.txt` lists the moves. An alias is the same object as its target, so `isinstance`,
`mock.patch` and unpickling work through either path. Targets are imported on first use.

The hook is in this package because every other package imports it. A package that has aliases
imports `tallystick_ledger` in its `__init__.py`, so that the hook is installed before Python looks
for a submodule.
"""

import pkgutil
import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Any


class AliasFinder:
    """An import hook that redirects old module paths and names to their new locations.

    Attributes:
        modules: New path of each moved module or package.
        names: New location of each moved name, as `module:name`, by module and old name.
    """

    def __init__(self, table: str) -> None:
        """Parses the alias table, which has one `old new` pair per line."""
        rows = [row for line in table.splitlines() if (row := line.partition("#")[0].split())]
        self.modules = {old: new for old, new in rows if ":" not in old}
        self.names: dict[str, dict[str, str]] = {}
        for old, new in rows:
            module, _, name = old.partition(":")
            if name:
                self.names.setdefault(self.resolve(module), {})[name] = new

    def resolve(self, module: str) -> str:
        """Returns the current name of a module that may have moved."""
        prefix = module
        while prefix and prefix not in self.modules:
            prefix = prefix.rpartition(".")[0]
        return self.resolve(self.modules[prefix] + module[len(prefix) :]) if prefix else module

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Returns an import spec if the module, or a name in it, has moved. Otherwise returns
        None.
        """
        if (current := self.resolve(name)) != name:
            found = find_spec(current)
            if found is None:
                return None
            loader: Any = _MovedModule(found)
            spec = ModuleSpec(name, loader, origin=found.origin)
            spec.submodule_search_locations = found.submodule_search_locations
            return spec
        if name in self.names:
            for finder in sys.meta_path:
                if finder is not self and (found := finder.find_spec(name, path, target)):
                    found.loader = _MovedNames(found, self.names[name])  # type: ignore[assignment]
                    return found
        return None


class _MovedModule:
    """A loader that registers a moved module under its old name."""

    def __init__(self, target: ModuleSpec) -> None:
        self._name = target.name
        self._loader: Any = target.loader

    def create_module(self, _spec: ModuleSpec) -> None:
        """Returns None, so that Python creates the module in the default way."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._name)

    def get_code(self, _name: str) -> CodeType | None:
        """Returns the target module's code, so that `python -m` accepts the old name."""
        code: CodeType | None = self._loader.get_code(self._name)
        return code


class _MovedNames:
    """A loader that adds a module `__getattr__` to resolve names that have moved."""

    def __init__(self, spec: ModuleSpec, names: dict[str, str]) -> None:
        self._spec, self._names = spec, names
        self._loader: Any = spec.loader

    def __getattr__(self, name: str) -> object:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._spec.loader = module.__loader__ = self._loader
        self._loader.exec_module(module)
        own_getattr = vars(module).get("__getattr__")

        def look_up(name: str) -> object:
            if name in self._names:
                return pkgutil.resolve_name(self._names[name])
            if own_getattr is not None:
                return own_getattr(name)
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

        vars(module)["__getattr__"] = look_up


def install() -> AliasFinder:
    """Loads `_aliases.txt` and adds the alias finder to `sys.meta_path`.

    It goes first: otherwise Python would find the submodules of a moved package through the
    package's `__path__`, and execute them a second time under their old names.
    """
    finder = AliasFinder((pkgutil.get_data(__name__, "_aliases.txt") or b"").decode())
    sys.meta_path.insert(0, finder)
    return finder
