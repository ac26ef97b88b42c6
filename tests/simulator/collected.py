"""Collects all scripted scenes and planted faults from their folders."""

import importlib
import inspect
from pathlib import Path
from types import ModuleType
from typing import Final

from tests.simulator.faults.planting import FAULTS
from tests.simulator.simulation import Scene

__all__ = ["FAULTS", "SCENES"]


def _modules(folder: str) -> list[ModuleType]:
    files = sorted((Path(__file__).parent / folder).glob("*.py"))
    return [importlib.import_module(f"tests.simulator.{folder}.{file.stem}") for file in files]


SCENES: Final[list[Scene]] = [
    scene
    for module in _modules("scenes")
    for name, scene in inspect.getmembers(module, inspect.iscoroutinefunction)
    if scene.__module__ == module.__name__ and not name.startswith("_")
]
_modules("faults")  # each module registers its faults
