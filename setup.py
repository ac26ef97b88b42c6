"""Compiles the Rust extension where that is possible; all else stands in pyproject.toml.

The SDK, which only submits and reads, works without it. So a machine without cargo or a C linker
installs everything else, and its wheel is one for any platform. `TALLYSTICK_CORE` decides instead:
`yes` ends the installation where the extension cannot be compiled, `no` leaves it out.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig

from setuptools import setup
from setuptools.errors import CompileError
from setuptools_rust import RustExtension, build_rust

QUICK_SIGNING_FROM = (1, 89)
ADVICE = """\
The Rust part of Tallystick could not be compiled; cargo gives the reason above.
Only nodes need it: to install the SDK without it, set TALLYSTICK_CORE=no."""


class BuildCore(build_rust):
    """Ends a failed build with what its reader can do."""

    def run(self) -> None:
        """Compiles; raises CompileError."""
        try:
            super().run()
        except Exception as error:
            raise CompileError(f"{error}\n\n{ADVICE}") from error


def cargo_version() -> tuple[int, ...]:
    """Its first two numbers; none if cargo does not run."""
    cargo = os.environ.get("CARGO", "cargo")  # as setuptools-rust finds it
    try:
        said = subprocess.run([cargo, "--version"], check=True, capture_output=True).stdout
    except (OSError, subprocess.CalledProcessError):
        return ()
    found = re.search(rb"(\d+)\.(\d+)", said)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def can_compile() -> bool:
    """Whether cargo runs, and finds the linker that it calls."""
    return bool(cargo_version()) and shutil.which("cc") is not None


def features() -> list[str]:
    """Those of core/Cargo.toml that this compiler can build."""
    return ["python", "quick-signing"] if cargo_version() >= QUICK_SIGNING_FROM else ["python"]


def with_core() -> bool:
    """Whether the extension is to be part of what is installed."""
    wanted = os.environ.get("TALLYSTICK_CORE", "")
    if wanted not in {"", "yes", "no"}:
        raise SystemExit(f"TALLYSTICK_CORE is yes or no, not {wanted!r}.")
    return wanted == "yes" or (not wanted and can_compile())


if with_core():
    # One wheel for this and all later versions of Python, as core/Cargo.toml builds it. But Python
    # without the GIL has no limited API, and setuptools refuses such a wheel there.
    has_limited_api = not sysconfig.get_config_var("Py_GIL_DISABLED")
    setup(
        cmdclass={"build_rust": BuildCore},
        rust_extensions=[
            RustExtension(
                "tallystick_core._core",
                path="core/Cargo.toml",
                features=features(),
                cargo_manifest_args=["--locked"],
                debug=False,  # in place too
                quiet=not sys.stderr.isatty(),
            )
        ],
        options={"bdist_wheel": {"py_limited_api": "cp311"}} if has_limited_api else {},
    )
else:
    setup()
