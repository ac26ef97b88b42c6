"""Sets up and checks the ledger of a standalone Locust process.

Without a load directory, one is prepared under the current directory before the first user starts,
either on a given ledger or on a temporary cluster. Afterwards the balances are checked, and for a
temporary cluster also the envelopes on a node's disk. This runs in subprocesses, because gevent's
patches in Locust break asyncio and gRPC's threads.
"""

import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.errors import SetupFailedError
from tallystick_loadtests.swarm.directory import LoadDirectory

MODULE: Final = "tallystick_loadtests.swarm"
LOAD: Final = "load"
TIMEOUT_S: Final = 180.0


@dataclass(frozen=True, slots=True)
class TemporaryLoad:
    """A temporary load directory, with its own cluster unless a ledger was given."""

    directory: Path
    load: LoadDirectory
    has_cluster: bool

    @classmethod
    def start(cls, profile: str | None) -> Self:
        """Creates test accounts on the ledger of `profile`, or on a new cluster if it is None.

        Raises:
            SetupFailedError: The cluster or the accounts could not be created.
        """
        directory = Path(tempfile.mkdtemp(prefix="tallystick-locust-", dir=Path.cwd()))
        if profile is None:
            code = _command("up", "--dir", directory)
        else:
            code = _command("prepare", "--profile", profile, "--out", directory / LOAD)
        if code:
            shutil.rmtree(directory, ignore_errors=True)
            raise SetupFailedError("failed to set up the load test")
        return cls(directory, LoadDirectory.open(directory / LOAD), profile is None)

    def finish(self) -> int:
        """Runs the checks, removes the directory and returns 1 if a check failed, or else 0.

        If the balances on a given ledger are not confirmed, the directory is kept as evidence.
        """
        code = 1
        try:
            code = verify(self.load)
        finally:
            if self.has_cluster:
                try:
                    code = _command("check", "--dir", self.directory) or code
                finally:
                    shutil.rmtree(self.directory, ignore_errors=True)
            elif not code:
                shutil.rmtree(self.directory, ignore_errors=True)
        return code


def verify(load: LoadDirectory) -> int:
    """Checks the balances of a load directory's accounts, and returns the check's exit code."""
    return _command("verify", load.path)


def refresh(load: LoadDirectory, address: str) -> TargetCluster:
    """Returns the ledger's present nodes and CAs. `address` is a further node to ask."""
    _command("refresh", load.path, address)
    return LoadDirectory.open(load.path).target


def _command(*arguments: str | Path) -> int:
    command = [sys.executable, "-m", MODULE, *map(str, arguments)]
    done = subprocess.run(command, check=False, timeout=TIMEOUT_S, stdout=subprocess.DEVNULL)
    return done.returncode
