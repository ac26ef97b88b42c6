"""Imports the project's scripts."""

import importlib.util
from pathlib import Path
from types import ModuleType

import pytest


def load(script: Path) -> ModuleType:
    """Imports a script that is not part of a package."""
    spec = importlib.util.spec_from_file_location("script", script)
    assert spec
    assert spec.loader
    module = importlib.util.module_from_spec(spec)
    with pytest.MonkeyPatch.context() as patched:
        patched.syspath_prepend(script.parent)
        spec.loader.exec_module(module)
    return module
