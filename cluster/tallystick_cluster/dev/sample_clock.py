"""A clock that can be set back, for sample traffic and for the pytest fixture.

The ledger dates each record by its node's clock, and log time never goes backwards. So for a month
of history, or for a rate card whose notice period is over, a new ledger is created under an earlier
clock. A program and the node that it starts get that clock through a temporary `sitecustomize`
module. The clock is at real time again before the gateway starts.
"""

import mmap
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tallystick.errors import ConfigurationError

NOTICE: Final = (
    "Sample traffic from the Azure LLM inference trace 2023 (Microsoft, CC-BY-4.0). "
    "Customers, models, prices and dates are made up."
)
_CLOCK_FILE: Final = "behind_ns"
_CLOCK_VARIABLE: Final = "_TALLYSTICK_CLOCK_FILE"
_SITE_CUSTOMIZE: Final = f"""\
import importlib.machinery, importlib.util, mmap, os, sys, time

with open(os.path.join(os.path.dirname(__file__), "{_CLOCK_FILE}"), "r+b") as file:
    behind_ns = memoryview(mmap.mmap(file.fileno(), 8)).cast("q")
time.time_ns = lambda real_ns=time.time_ns: real_ns() - behind_ns[0]
# The time since boot moves too, or a node would ignore each step as a jump.
time.clock_gettime_ns = lambda clock, real_ns=time.clock_gettime_ns: real_ns(clock) - behind_ns[0]

# This module hides any other of its name, such as that of a coverage tool.
later = sys.path[sys.path.index(os.path.dirname(__file__)) + 1 :]
if hidden := importlib.machinery.PathFinder.find_spec("sitecustomize", later):
    hidden.loader.exec_module(importlib.util.module_from_spec(hidden))
"""


@contextmanager
def adjustable_clock() -> Iterator[dict[str, str]]:
    """Yields the environment for a program that may set its clock back with `take_offset`."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "sitecustomize.py").write_text(_SITE_CUSTOMIZE)
        clock = Path(folder, _CLOCK_FILE)
        clock.write_bytes(bytes(8))
        path = os.pathsep.join(filter(None, (folder, os.environ.get("PYTHONPATH"))))
        yield os.environ | {"PYTHONPATH": path, _CLOCK_VARIABLE: str(clock)}


def take_offset() -> memoryview | None:
    """Returns the offset of this program's clock, or None if it has no `adjustable_clock`.

    Its only item is the nanoseconds by which the program and its nodes are behind real time.
    """
    if (path := os.environ.pop(_CLOCK_VARIABLE, None)) is None:
        return None
    with Path(path).open("r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 8)).cast("q")


def write_sample_traffic(directory: Path) -> None:
    """Runs `tallystick_demo.sample_traffic` on a directory, and waits for it.

    Raises:
        ConfigurationError: It failed, and has printed the reason.
    """
    command = [sys.executable, "-P", "-m", "tallystick_demo.sample_traffic", str(directory)]
    with (
        adjustable_clock() as environment,
        subprocess.Popen(
            [*command, environment[_CLOCK_VARIABLE]], env=environment, start_new_session=True
        ) as process,
    ):
        try:
            process.wait()
        finally:
            process.terminate()  # so that it stops its node
            process.wait()
    if process.returncode:
        raise ConfigurationError(f"Cannot write the sample traffic to {directory}.")
