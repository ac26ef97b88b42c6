"""Each module of the package can be imported first, without the native core."""

import json
import pkgutil
import subprocess
import sys

import pytest

import tallystick_ledger

MODULES = sorted(
    module.name
    for module in pkgutil.walk_packages(tallystick_ledger.__path__, "tallystick_ledger.")
    if not module.name.startswith("tallystick_ledger.spec")
)
# Each import runs in its own process, forked before any of our modules is imported.
IMPORT_EACH = """
import importlib, json, os, sys
failed = []
for module in json.load(sys.stdin):
    if not (child := os.fork()):
        importlib.import_module(module)
        os._exit(0)
    if os.waitpid(child, 0)[1]:
        failed.append(module)
sys.exit(", ".join(failed))
"""


def _run(program: str, given: str = "") -> str:
    """Runs the program and returns its error output."""
    command = [sys.executable, "-c", program]
    ran = subprocess.run(
        command, input=given, capture_output=True, text=True, check=False, timeout=120
    )
    return ran.stderr


@pytest.mark.extended
def test_each_module_can_be_imported_first() -> None:
    assert _run(IMPORT_EACH, json.dumps(MODULES)).strip() == ""


def test_import_check_reports_failing_module() -> None:
    assert _run(IMPORT_EACH, '["json", "not_there"]').splitlines()[-1] == "not_there"


def test_merkle_trees_work_without_native_core() -> None:
    assert not _run(
        "import sys; sys.modules['tallystick_core'] = None\n"
        "from tallystick_ledger.proofs import merkle\n"
        "if merkle.root_of(bytes(48), 16) != merkle.tree_root([bytes(16)] * 3): sys.exit('wrong')\n"
    )
