"""Runs the servers and command-line tools of baseline systems.

Each program runs in its own session, so Ctrl-C reaches only the benchmark, which then stops them in
order.
"""

import os
import pwd
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from tallystick_loadtests.errors import PeerFailedError

TAIL_CHARACTERS: Final = 1_000
ANSWER_TIMEOUT_S: Final = 60.0
READY_TIMEOUT_S: Final = 60.0
STOP_TIMEOUT_S: Final = 15.0
POLL_S: Final = 0.05


def environment_without(prefix: str) -> dict[str, str]:
    """Returns the environment in the C locale, without variables that have `prefix`.

    Those variables could change a baseline's settings. The C locale keeps its output parseable.
    """
    kept = {name: value for name, value in os.environ.items() if not name.startswith(prefix)}
    return kept | {"LC_ALL": "C"}


@dataclass(frozen=True, slots=True)
class Server:
    process: subprocess.Popen[str]
    log: Path

    def fail(self, reason: str) -> PeerFailedError:
        """Creates an error that includes the end of the server's log."""
        return PeerFailedError(f"{self.log.stem} {reason}: {_tail(self.log.read_text())}")


@dataclass(frozen=True, slots=True)
class Programs:
    """Runs programs in a given directory and environment, optionally as another user.

    A `user` of None means the current user.
    """

    directory: Path
    environment: dict[str, str]
    user: pwd.struct_passwd | None = None

    def chown(self, path: Path) -> None:
        """Makes `user`, if set, the owner of `path`."""
        if self.user is not None:
            os.chown(path, self.user.pw_uid, self.user.pw_gid)

    def write(self, name: str, text: str) -> Path:
        """Writes a private file that the programs can read and returns its path."""
        path = self.directory / name
        path.touch(mode=0o600)
        path.write_text(text, encoding="utf-8")
        self.chown(path)
        return path

    def run(self, *command: str | Path, timeout_s: float = ANSWER_TIMEOUT_S) -> str:
        """Runs a command and returns its output, raising `PeerFailedError` if it fails."""
        name = Path(command[0]).name
        with self._start(command, subprocess.PIPE) as process:
            try:
                output, errors = process.communicate(timeout=timeout_s)
            except subprocess.TimeoutExpired as error:
                process.kill()
                raise PeerFailedError(f"{name} timed out after {timeout_s:.0f} s") from error
            except BaseException:
                process.kill()
                raise
        if process.returncode != 0:
            raise PeerFailedError(f"{name} failed: {_tail(errors or output)}")
        return output

    @contextmanager
    def serving(
        self, name: str, *command: str | Path, stop: signal.Signals = signal.SIGTERM
    ) -> Iterator[Server]:
        """Runs a server for the duration of the `with` block, logging to `name`.log.

        The command must stay in the foreground. It is stopped with the signal `stop`, and killed if
        it does not exit in time.

        Raises:
            PeerFailedError: The server could not be started.
        """
        log = self.directory / f"{name}.log"
        with log.open("wb") as output:
            process = self._start(command, output)
        try:
            yield Server(process, log)
        finally:
            process.send_signal(stop)
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def _start(
        self, command: Sequence[str | Path], output: int | IO[bytes]
    ) -> subprocess.Popen[str]:
        user = self.user
        try:
            return subprocess.Popen(
                command,
                cwd=self.directory,
                env=self.environment,
                user=None if user is None else user.pw_uid,
                group=None if user is None else user.pw_gid,
                extra_groups=None if user is None else (),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                text=True,
                start_new_session=True,
            )
        except OSError as error:
            raise PeerFailedError(f"failed to start {Path(command[0]).name}: {error}") from error


def wait_until(ready: Callable[[], bool], servers: Sequence[Server]) -> None:
    """Polls `ready`, raising `PeerFailedError` on timeout or if a server exits."""
    deadline_s = time.monotonic() + READY_TIMEOUT_S
    while not ready():
        for server in servers:
            if server.process.poll() is not None:
                raise server.fail("ended")
        if time.monotonic() > deadline_s:
            raise servers[0].fail(f"is not ready after {READY_TIMEOUT_S:.0f} s")
        time.sleep(POLL_S)


def _tail(text: str) -> str:
    return text[-TAIL_CHARACTERS:].strip() or ("no output")
