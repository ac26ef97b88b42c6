"""The console reaches customers, members and API keys only through the gateway's operations."""

import ast
import re

import pytest

from tallystick_console.web.text import PACKAGE

_STORE = re.compile(
    r"tallystick_gateway\.store\.(api_keys|customers|members|key_\w+|terms|schema)\b"
)
# They open the store, and pass it to the operations.
_OPENERS = {"__main__.py", "console.py"}


def uses_of_the_store(source: str, *, may_open: bool = False) -> list[str]:
    found = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            names = [prefix + each.name for each in node.names]
            found += filter(_STORE.match, names)
            found += [name for name in names if name.endswith(".ApiKeys") and not may_open]
        elif isinstance(node, ast.Attribute) and node.attr in {"keys", "_keys"}:
            owner = ast.unparse(node.value).rpartition(".")[2]
            if owner in {"console", "customers", "lookup", "self", "service"}:
                found.append(ast.unparse(node))
    return found


def test_console_does_not_use_the_store_of_customers_and_keys():
    for path in PACKAGE.rglob("*.py"):
        source = path.read_text("utf-8")
        assert uses_of_the_store(source, may_open=path.name in _OPENERS) == [], path


@pytest.mark.parametrize(
    "source",
    [
        "from tallystick_gateway.store import members",
        "from tallystick_gateway.store.customers import find",
        "from tallystick_gateway.api_keys import ApiKeys",
        "console.customers.keys.revoke(name)",
    ],
)
def test_a_use_of_the_store_is_found(source):
    assert uses_of_the_store(source)
