"""Builds the package, including the Rust core if a toolchain is available.

All other settings are in pyproject.toml. The SDK works without the extension, so a machine without
Linux, Cargo or a C linker installs a pure Python wheel. `TALLYSTICK_CORE` overrides this: `yes`
fails the installation if the extension cannot be compiled, and `no` skips it.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from contextlib import suppress
from pathlib import Path
from typing import Any

from setuptools import setup
from setuptools.errors import CompileError
from setuptools_rust import RustExtension, build_rust

RUNS_NODES = sys.platform == "linux"
QUICK_SIGNING_FROM = (1, 89)
CARGO = os.environ.get("CARGO", "cargo")  # Same lookup as setuptools-rust.
LICENSE_FILE = re.compile("licen[cs]e|copying|copyright|notice", re.IGNORECASE)
ADVICE = """\
The Rust part of Tallystick could not be compiled; cargo gives the reason above.
Only nodes need it: to install the SDK without it, set TALLYSTICK_CORE=no."""
NO_NODE = """
WARNING: No Tallystick node was built, because cargo or a C compiler is missing. The SDK works,
but the extras [node] and [cluster] do not. To get a node, install Rust (https://rustup.rs) and a
C compiler, and repeat the installation with --force-reinstall --no-cache-dir.
"""


class BuildCore(build_rust):
    """Builds the Rust extension and adds troubleshooting advice to build errors."""

    def run(self) -> None:
        """Compiles the extension, raising CompileError on failure."""
        try:
            super().run()
        except Exception as error:
            raise CompileError(f"{error}\n\n{ADVICE}") from error
        if not self.inplace:
            package = Path(self.get_finalized_command("build_ext").build_lib, "tallystick_core")
            (package / "LICENSES-crates.txt").write_text(crate_licenses(), encoding="utf-8")


def crate_licenses() -> str:
    """Returns the licenses of the crates in the extension, which require a copy beside binaries."""
    sections = ["The extension in this folder was compiled from these Rust crates."]
    first_users: dict[str, str] = {}
    for crate in linked_crates():
        name = f"{crate['name']} {crate['version']}"
        sections.append(f"=== {name}: {crate['license']}")
        for path in sorted(Path(crate["manifest_path"]).parent.iterdir()):
            if path.is_file() and LICENSE_FILE.match(path.name):
                text = path.read_text(encoding="utf-8", errors="replace").strip()
                first = first_users.setdefault(text, name)
                sections.append(text if first == name else f"{path.name}: as for {first}.")
    return "\n\n".join(sections) + "\n"


def linked_crates() -> list[dict[str, Any]]:
    """Returns Cargo's description of each crate of other authors, without build and test tools."""
    rustc = subprocess.check_output([os.environ.get("RUSTC", "rustc"), "-vV"], text=True)
    platform = os.environ.get("CARGO_BUILD_TARGET") or rustc.partition("host: ")[2].split()[0]
    command = [CARGO, "metadata", "--locked", "--format-version", "1"]
    command += ["--manifest-path", "core/Cargo.toml", "--features", ",".join(features())]
    metadata = json.loads(subprocess.check_output([*command, "--filter-platform", platform]))
    dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    linked, pending = set(), [metadata["resolve"]["root"]]
    while pending:
        for dependency in dependencies[pending.pop()]:
            is_normal = any(each["kind"] is None for each in dependency["dep_kinds"])
            if is_normal and dependency["pkg"] not in linked:
                linked.add(dependency["pkg"])
                pending.append(dependency["pkg"])
    return [each for each in metadata["packages"] if each["id"] in linked and each["source"]]


def cargo_version() -> tuple[int, ...]:
    """Returns Cargo's (major, minor) version, or an empty tuple if it cannot be run."""
    try:
        said = subprocess.run([CARGO, "--version"], check=True, capture_output=True).stdout
    except (OSError, subprocess.CalledProcessError):
        return ()
    found = re.search(rb"(\d+)\.(\d+)", said)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def can_compile() -> bool:
    """Returns whether Cargo and a C compiler are available."""
    return bool(cargo_version()) and shutil.which("cc") is not None


def features() -> list[str]:
    """Returns the Cargo features to enable for the installed Rust version."""
    return ["python", "quick-signing"] if cargo_version() >= QUICK_SIGNING_FROM else ["python"]


def with_core() -> bool:
    """Returns whether to build the Rust core, honoring `TALLYSTICK_CORE`."""
    wanted = os.environ.get("TALLYSTICK_CORE", "")
    if wanted not in {"", "yes", "no"}:
        raise SystemExit(f"Invalid TALLYSTICK_CORE: {wanted!r}. Expected yes or no.")
    return wanted == "yes" or (not wanted and RUNS_NODES and can_compile())


def warn_of_missing_node() -> None:
    """Writes the warning to the terminal too, because pip hides a successful build's output."""
    sys.stderr.write(NO_NODE)
    if not sys.stderr.isatty():
        with suppress(OSError):  # there is no terminal
            Path("/dev/tty").write_text(NO_NODE, encoding="utf-8")


if with_core():
    # Build one abi3 wheel for Python 3.11 and later, matching core/Cargo.toml. Free-threaded Python
    # has no limited API, and setuptools rejects such a wheel there.
    has_limited_api = not sysconfig.get_config_var("Py_GIL_DISABLED")
    setup(
        cmdclass={"build_rust": BuildCore},
        rust_extensions=[
            RustExtension(
                "tallystick_core._core",
                path="core/Cargo.toml",
                features=features(),
                cargo_manifest_args=["--locked"],
                debug=False,  # also for in-place builds
                quiet=not sys.stderr.isatty(),
            )
        ],
        options={"bdist_wheel": {"py_limited_api": "cp311"}} if has_limited_api else {},
    )
else:
    is_unexpected = RUNS_NODES and not os.environ.get("TALLYSTICK_CORE")
    if is_unexpected and {"bdist_wheel", "editable_wheel"} & {*sys.argv}:
        warn_of_missing_node()
    setup()
