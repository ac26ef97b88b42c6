"""Sets up and checks the ledger of a standalone Locust process.

Without a load directory, one is prepared under the current directory before the first user starts,
either on a given ledger or on a temporary cluster. Afterwards the balances are checked, and for a
temporary cluster also the envelopes on a node's disk. This runs in subprocesses, because gevent's
patches in Locust break asyncio and gRPC's threads.
"""

import atexit
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from tallystick_admin.errors import ClusterError
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import stop_nodes
from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.errors import SetupFailedError
from tallystick_loadtests.swarm.directory import LoadDirectory
from tallystick_loadtests.swarm.kept_logs import keep_logs

MODULE: Final = "tallystick_loadtests.swarm"
LOAD: Final = "load"
TIMEOUT_S: Final = 180.0


@dataclass(frozen=True, slots=True)
class TemporaryLoad:
    """A temporary load directory, with its own cluster unless a ledger was given.

    Both are removed when the process exits.
    """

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
        atexit.register(_remove, directory)  # Locust can exit without its `quit` event
        if profile is None:
            code = _command("up", "--dir", directory)
        else:
            code = _command("prepare", "--profile", profile, "--out", directory / LOAD)
        if code:
            keep_logs(directory)
            raise SetupFailedError("failed to set up the load test")
        return cls(directory, LoadDirectory.open(directory / LOAD), profile is None)

    def finish(self, *, has_failed: bool) -> int:
        """Runs the checks, and returns 1 if a check failed, or else 0.

        If the balances on a given ledger are not confirmed, the directory is kept as evidence. Of a
        temporary cluster, any failure keeps the logs.
        """
        code = verify(self.load)
        if self.has_cluster:
            code = _command("check", "--dir", self.directory) or code
            if code or has_failed:
                keep_logs(self.directory)
        elif code:
            atexit.unregister(_remove)
        return code


def _remove(directory: Path) -> None:
    with suppress(ClusterError):  # the directory has no cluster
        stop_nodes(ClusterLayout.open(directory))
    shutil.rmtree(directory, ignore_errors=True)


def verify(load: LoadDirectory) -> int:
    """Checks the balances of a load directory's accounts, and returns the check's exit code."""
    return _command("verify", load.path)


def refresh(load: LoadDirectory, address: str) -> TargetCluster:
    """Returns the ledger's present nodes and CAs. `address` is a further node to ask."""
    _command("refresh", load.path, address)
    return LoadDirectory.open(load.path).target


def _command(*arguments: str | Path) -> int:
    command = [sys.executable, "-m", MODULE, *map(str, arguments)]
    try:
        done = subprocess.run(
            command,
            check=False,
            timeout=TIMEOUT_S,
            stdout=subprocess.DEVNULL,
            start_new_session=True,  # so that Ctrl-C does not reach it
        )
    except subprocess.TimeoutExpired:
        sys.stderr.write(f"locust: `{MODULE} {arguments[0]}` timed out after {TIMEOUT_S:g} s\n")
        return 1
    return done.returncode
