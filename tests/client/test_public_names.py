"""`tallystick` exports everything that a program needs, and still imports quickly."""

import ast
import inspect
import re
import subprocess
import sys
from pathlib import Path

import pytest

import tallystick
from tallystick import BlockingHold, errors
from tallystick.holding.reservation import Hold
from tallystick.prices import errors as price_errors

# Names in annotations that Python defines, or that only the SDK instantiates.
OTHERS = {
    *("Any", "AsyncGenerator", "Awaitable", "Callable", "Coroutine", "Decimal", "Iterable"),
    *("Iterator", "None", "NoneType", "Optional", "Path", "Sequence", "Union", "UUID"),
    *("BackgroundTasks", "HasPrincipal", "HoldRecords", "ReserveRecord"),
}


def test_type_stub_matches_runtime_exports(repository_root: Path) -> None:
    stub = ast.parse((repository_root / "client/tallystick/__init__.pyi").read_text())
    listed = {
        alias.name: node.module
        for node in stub.body
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
        if alias.asname == alias.name
    }
    assert listed == tallystick._HOMES
    assert set(tallystick.__all__) <= set(dir(tallystick))


def test_each_name_can_be_imported() -> None:
    assert not [name for name in tallystick.__all__ if getattr(tallystick, name) is None]


def test_every_error_is_public() -> None:
    trees = (vars(errors), vars(price_errors))
    tree = {
        name
        for names in trees
        for name, value in names.items()
        if inspect.isclass(value) and issubclass(value, errors.TallystickError)
    }
    assert len(tree) > 70
    assert tree <= set(tallystick.__all__)


@pytest.mark.parametrize(
    "kind", [tallystick.AsyncClient, tallystick.Client, Hold, BlockingHold], ids=str
)
def test_types_in_public_signatures_are_exported(kind: type) -> None:
    signatures = [
        inspect.signature(method)
        for name, method in inspect.getmembers(kind, inspect.isfunction)
        if not name.startswith("_") or name == "__init__"
    ]
    said = [
        str(annotation)
        for signature in signatures
        for annotation in (
            signature.return_annotation,
            *(parameter.annotation for parameter in signature.parameters.values()),
        )
    ]
    named = set(re.findall(r"\b[A-Z]\w+", " ".join(said)))
    assert named - OTHERS <= set(tallystick.__all__)


def test_package_import_loads_submodules_lazily() -> None:
    program = (
        "import sys, tallystick; print([n for n in sys.modules if n.startswith('tallystick')])"
    )
    said = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert set(re.findall(r"[\w.]+", said.stdout)) == {"tallystick"}


def test_an_unknown_name_is_an_attribute_error() -> None:
    with pytest.raises(AttributeError, match="has no attribute 'Clientele'"):
        _ = tallystick.Clientele  # type: ignore[attr-defined]
