"""Runs the program that writes sample traffic, with a clock that can be set back.

The ledger dates each record by its node's clock, and log time never goes backwards. So for a month
of history, a new ledger is created and filled under an earlier clock. Only that program and the
node that it starts have it, through a temporary `sitecustomize` module, and both end before the
gateway starts.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from tallystick.errors import ConfigurationError

NOTICE: Final = (
    "Sample traffic from the Azure LLM inference trace 2023 (Microsoft, CC-BY-4.0). "
    "Customers, models, prices and dates are made up."
)
_CLOCK_FILE: Final = "behind_ns"
_SITE_CUSTOMIZE: Final = f"""\
import mmap, os, time

with open(os.path.join(os.path.dirname(__file__), "{_CLOCK_FILE}"), "r+b") as file:
    behind_ns = memoryview(mmap.mmap(file.fileno(), 8)).cast("q")
time.time_ns = lambda real_ns=time.time_ns: real_ns() - behind_ns[0]
# The time since boot moves too, or a node would ignore each step as a jump.
time.clock_gettime_ns = lambda clock, real_ns=time.clock_gettime_ns: real_ns(clock) - behind_ns[0]
"""


def write_sample_traffic(directory: Path) -> None:
    """Runs `tallystick_demo.sample_traffic` on a directory, and waits for it.

    Raises:
        ConfigurationError: It failed, and has printed the reason.
    """
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "sitecustomize.py").write_text(_SITE_CUSTOMIZE)
        clock = Path(folder, _CLOCK_FILE)
        clock.write_bytes(bytes(8))
        path = os.pathsep.join(filter(None, (folder, os.environ.get("PYTHONPATH"))))
        command = [sys.executable, "-P", "-m", "tallystick_demo.sample_traffic"]
        environment = os.environ | {"PYTHONPATH": path}
        with subprocess.Popen(
            [*command, directory, clock], env=environment, start_new_session=True
        ) as process:
            try:
                process.wait()
            finally:
                process.terminate()  # so that it stops its node
                process.wait()
    if process.returncode:
        raise ConfigurationError(f"Cannot write the sample traffic to {directory}.")
