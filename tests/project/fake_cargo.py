"""Fake cargo, rustc and C compiler programs.

They let packaging be tested in seconds. They respond to setuptools-rust like the real tools, but
"compile" a file of a few bytes.
"""

import sys
from pathlib import Path

LIBRARY = b"compiled"

_CARGO = f"""\
#!{sys.executable}
import json, pathlib, sys
if "--version" in sys.argv:
    sys.exit(print("cargo VERSION"))
manifest = str(pathlib.Path(sys.argv[sys.argv.index("--manifest-path") + 1]).resolve())
if "metadata" in sys.argv:
    packages = [{{"id": "core", "manifest_path": manifest}}]
    resolve = {{"root": "core", "nodes": [{{"id": "core", "deps": []}}]}}
    sys.exit(print(json.dumps({{"packages": packages, "resolve": resolve}})))
FAILURE
pathlib.Path(sys.argv[0]).with_name("arguments").write_text(" ".join(sys.argv))
library = pathlib.Path("target/libtallystick_core.so")
library.parent.mkdir(exist_ok=True)
library.write_bytes({LIBRARY!r})
target = {{"kind": ["cdylib", "rlib"]}}
made = {{"package_id": "core", "target": target, "filenames": [str(library.resolve())]}}
print(json.dumps({{"reason": "compiler-artifact", **made}}))
"""
_RUSTC = f"""\
#!{sys.executable}
import sys
print('target_os="linux"' if "cfg" in sys.argv else "rustc 1.95.0 (0)\\nhost: linux")
"""


def install(directory: Path, *, failure: str = "", version: str = "1.95.0") -> Path:
    """Writes the programs and returns their directory. With a failure, compiling fails."""
    directory.mkdir()
    failing = f"sys.exit({failure!r})" if failure else ""
    for name, text in {
        "cargo": _CARGO.replace("FAILURE", failing).replace("VERSION", version),
        "rustc": _RUSTC,
        "cc": "#!/bin/sh\n",
    }.items():
        program = directory / name
        program.write_text(text)
        program.chmod(0o755)
    return directory
