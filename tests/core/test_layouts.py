"""Generated descriptions of record kinds and rows match the Python declarations."""

import importlib.util
from pathlib import Path
from types import ModuleType

import pytest

ROOT = Path(__file__).resolve().parents[2]


def generator() -> ModuleType:
    """Imports `core/generate_layouts.py`, which is not in a package."""
    spec = importlib.util.spec_from_file_location(
        "generate_layouts", ROOT / "core" / "generate_layouts.py"
    )
    assert spec
    assert spec.loader
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


GENERATOR = generator()


def squeezed(text: str) -> str:
    """Strips everything that a formatter may add or remove."""
    return "".join(text.split()).replace(",)", ")").replace(",}", "}").replace(",]", "]")


@pytest.mark.parametrize("name", GENERATOR.generate())
def test_generated_files_are_current(name: str) -> None:
    written = (GENERATOR.TARGET / name).read_text("utf-8")
    assert squeezed(GENERATOR.generate()[name]) == squeezed(written), "run `make layouts`"
