"""Lists the modules and files that the SDK loads by name, which PyInstaller cannot trace."""

from importlib.metadata import files
from pathlib import Path

import tallystick

_SDK = Path(tallystick.__file__).parent
_MODULES = (path.relative_to(_SDK.parent).with_suffix("") for path in _SDK.rglob("*.py"))
# Programs import the last two themselves, and those would add optional packages to every build.
_LEFT_OUT = {"__init__", "_pyinstaller", "cli", "statements"}

hiddenimports = [
    "_cffi_backend",  # PyNaCl's compiled module imports it
    "tzdata",
    *vars(tallystick)["_NAMES"],
    *(".".join(module.parts) for module in _MODULES if _LEFT_OUT.isdisjoint(module.parts)),
]
datas = [
    (str(_SDK / "prices/data"), "tallystick/prices/data"),
    *((str(x.locate()), x.parent.name) for x in files("tallystick") or () if x.name == "METADATA"),
]
