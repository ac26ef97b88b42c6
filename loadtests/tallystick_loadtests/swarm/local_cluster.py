"""Starts and stops a temporary cluster for a standalone Locust process.

The cluster is created under the current directory before the first user starts. Afterwards, all
acknowledged envelopes are checked on a node's disk and the directory is removed. This runs in
subprocesses, because gevent's patches in Locust break asyncio and gRPC's threads.
"""

import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from tallystick_loadtests.errors import SetupFailedError
from tallystick_loadtests.swarm.directory import LoadDirectory

MODULE: Final = "tallystick_loadtests.swarm"
LOAD: Final = "load"
TIMEOUT_S: Final = 180.0


@dataclass(frozen=True, slots=True)
class TemporaryCluster:
    """A temporary cluster that is managed through subprocesses."""

    directory: Path
    load: LoadDirectory

    @classmethod
    def start(cls) -> Self:
        """Starts and populates a cluster in a new temporary directory.

        Raises:
            SetupFailedError: The cluster could not be created or populated.
        """
        directory = Path(tempfile.mkdtemp(prefix="tallystick-locust-", dir=Path.cwd()))
        code = _command("up", directory)
        if code:
            shutil.rmtree(directory, ignore_errors=True)
            raise SetupFailedError("failed to create the cluster for the load test")
        return cls(directory, LoadDirectory.open(directory / LOAD))

    def finish(self) -> int:
        """Checks for lost envelopes, removes the cluster and returns the check's exit code.

        The code is 1 if an acknowledged envelope is missing or the check could not run.
        """
        try:
            return _command("check", self.directory)
        finally:
            shutil.rmtree(self.directory, ignore_errors=True)


def _command(name: str, directory: Path) -> int:
    command = [sys.executable, "-m", MODULE, name, "--dir", str(directory)]
    return subprocess.run(command, check=False, timeout=TIMEOUT_S).returncode
