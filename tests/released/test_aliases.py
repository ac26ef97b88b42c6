"""Moved modules and names stay importable through the alias table."""

import pkgutil
import runpy
import subprocess
import sys
from importlib import import_module

import pytest
from tests.released.programs import package_folders

from tallystick_ledger import _ALIASES
from tallystick_ledger._aliases import AliasFinder

pytestmark = pytest.mark.thorough

TABLE = """
shop.oldest shop.old.till  # moved twice
shop.old shop.new
shop.new.till shop.new.billing
shop.old.till:Till shop.new.billing:Billing
shop.new.billing:Queue shop.old.queue:Queue
"""
FILES = {
    "__init__.py": "",
    "new/__init__.py": "",
    "new/__main__.py": "ran_as = __name__",
    "new/billing.py": "class Billing: ...",
    "new/queue.py": "class Queue: ...",
}


def test_every_alias_resolves():
    for old, new in _ALIASES.modules.items():
        assert import_module(old) is import_module(new), old
    for module, names in _ALIASES.names.items():
        for old, new in names.items():
            assert getattr(import_module(module), old) is pkgutil.resolve_name(new), (module, old)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("tallystick.texts.book:Book", "tallystick.texts.address_book:AddressBook"),
        ("tallystick.prices:Book", "tallystick.prices:PriceCatalog"),
        ("tallystick_bridge:Agent", "tallystick_bridge:Relayer"),
    ],
)
def test_a_renamed_public_class_has_both_names(old, new):
    assert pkgutil.resolve_name(old) is pkgutil.resolve_name(new)
    assert pkgutil.resolve_name(old).__name__ == new.partition(":")[2]


def test_no_alias_hides_a_module(repository_root):
    parts = (
        path.relative_to(folder).with_suffix("").parts
        for folder in package_folders(repository_root)
        for path in folder.glob("tallystick*/**/*.py")
    )
    modules = {".".join(each).removesuffix(".__init__") for each in parts}
    assert len(modules) > 500
    assert not {module for module in modules if _ALIASES.resolve(module) != module}


@pytest.mark.parametrize("package", sorted({old.split(".")[0] for old in _ALIASES.modules}))
def test_importing_a_package_installs_the_aliases(package):
    program = f"import sys, {package}; sys.exit('tallystick_ledger._aliases' not in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.fixture
def _shop(tmp_path, monkeypatch):
    (tmp_path / "shop/new").mkdir(parents=True)
    for name, text in FILES.items():
        (tmp_path / "shop" / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", [AliasFinder(TABLE), *sys.meta_path])
    yield
    for name in [name for name in sys.modules if name.split(".")[0] == "shop"]:
        del sys.modules[name]


@pytest.mark.usefixtures("_shop")
def test_chained_aliases_resolve_without_loading_a_module_twice():
    oldest = import_module("shop.oldest")
    assert oldest is import_module("shop.new.billing")
    assert oldest.__name__ == oldest.__spec__.name == "shop.new.billing"
    assert oldest.Till is oldest.Billing
    assert "shop.new.queue" not in sys.modules
    assert oldest.Queue is import_module("shop.new.queue").Queue


@pytest.mark.usefixtures("_shop")
def test_unknown_modules_and_names_raise_the_usual_errors():
    with pytest.raises(ModuleNotFoundError, match=r"shop\.old\.nothing"):
        import_module("shop.old.nothing")
    assert not hasattr(import_module("shop.oldest"), "Nothing")


@pytest.mark.usefixtures("_shop")
def test_an_old_path_runs_as_a_program():
    assert runpy.run_module("shop.old", run_name="__main__")["ran_as"] == "__main__"
    assert "Billing" in runpy.run_module("shop.oldest")
