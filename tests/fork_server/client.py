"""Makes `subprocess.Popen` start the product's programs from the fork server (`__main__.py`).

A forked program has its own process ID, files, environment and signals, and is a child of the
caller, so `wait`, `kill` and psutil work as usual. It differs from a normal start in three ways:
all of the product is already imported, all forks share one hash seed, and `ps` shows the server's
command line. A test that depends on one of these is marked `unforked`.
"""

import ctypes
import inspect
import json
import os
import re
import resource
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from tests.fork_server.commands import find_program, startup_variables

from tallystick_node.process_setup import launch_environment

_PR_SET_CHILD_SUBREAPER: Final = 36
_START_NORMALLY: Final = subprocess.Popen._execute_child
_PARAMETERS: Final = inspect.signature(_START_NORMALLY)
_UNSUPPORTED_OPTIONS: Final = ("executable", "preexec_fn", "shell", "uid", "gid", "gids")
_PIPES: Final = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
_STANDARD_STREAMS: Final = ("p2cread", "c2pwrite", "errwrite")
_INHERITED_LIMITS: Final = (resource.RLIMIT_AS, resource.RLIMIT_FSIZE, resource.RLIMIT_NOFILE)


class ForkClient:
    """A connection to a fork server that is a child of this process."""

    def __init__(self, connection: socket.socket) -> None:
        self.is_enabled = True
        self._connection = connection
        self._lock = threading.Lock()
        self._server_state = _inherited_state(os.environ)

    def patch_popen(self) -> None:
        def execute_child(process: subprocess.Popen, *arguments: object) -> None:
            options = _PARAMETERS.bind(process, *arguments).arguments
            if request := self._request_for(options):
                process.pid = self._fork(request, options)
                process._child_created = True
                process._close_pipe_fds(*(options[name] for name in _PIPES))
            else:
                _START_NORMALLY(process, *arguments)

        subprocess.Popen._execute_child = execute_child

    def _request_for(self, options: Mapping[str, Any]) -> dict[str, Any] | None:
        """Returns None for a command that must start normally."""
        if not self.is_enabled or not isinstance(options["args"], list | tuple):
            return None
        given = os.environ if options["env"] is None else options["env"]
        variables = {os.fsdecode(name): os.fsdecode(value) for name, value in given.items()}
        program = find_program([os.fsdecode(each) for each in options["args"]], variables)
        if (
            program is None
            or any(options[name] for name in _UNSUPPORTED_OPTIONS)
            or _inherited_state(variables) != self._server_state
        ):
            return None
        return {
            "program": program,
            "directory": str(Path(options["cwd"] or ".").resolve(strict=True)),
            "variables": variables,
            "umask": options["umask"] if options["umask"] >= 0 else _own_umask(),
            "limits": [(each, resource.getrlimit(each)) for each in _INHERITED_LIMITS],
            "start_new_session": options["start_new_session"],
            "process_group": options["process_group"],
            "descriptors": [0, 1, 2, *options["pass_fds"]],
        }

    def _fork(self, request: Mapping[str, Any], options: Mapping[str, Any]) -> int:
        streams = [options[x] if options[x] >= 0 else fd for fd, x in enumerate(_STANDARD_STREAMS)]
        # Each request has its own pipe, so that an interrupted caller leaves no response behind.
        reader, writer = os.pipe()
        with self._lock, _adopting_orphans(), os.fdopen(reader) as response:
            with os.fdopen(writer, "w"):
                descriptors = [writer, *streams, *options["pass_fds"]]
                socket.send_fds(self._connection, [json.dumps(request).encode()], descriptors)
            pid = response.read()
        if not pid:
            raise OSError(f"The fork server did not start {options['args']}.")
        return int(pid)


@contextmanager
def running_server() -> Iterator[ForkClient]:
    """Starts a server for this process. The first request waits for its imports."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        server = subprocess.Popen(
            [sys.executable, "-m", "tests.fork_server", str(theirs.fileno())],
            cwd=Path(__file__).parents[2],
            env=launch_environment(os.environ),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=[theirs.fileno()],
        )
    client, previous = ForkClient(ours), subprocess.Popen._execute_child
    client.patch_popen()
    with ours, server:
        try:
            yield client
        finally:
            subprocess.Popen._execute_child = previous
            server.kill()


def _inherited_state(variables: Mapping[str, str]) -> tuple[object, ...]:
    """Returns what a fork gets from the server, and a normal child from its caller."""
    namespaces = [Path("/proc/thread-self/ns", each).readlink() for each in ("mnt", "net")]
    ignored = [signal.getsignal(x) == signal.SIG_IGN for x in (signal.SIGHUP, signal.SIGINT)]
    return os.getpid(), os.geteuid(), namespaces, ignored, startup_variables(variables)


def _own_umask() -> int:
    """Reads the umask without setting it, which would affect other threads."""
    return int(re.search(r"Umask:\s*(\d+)", Path("/proc/self/status").read_text())[1], 8)


@contextmanager
def _adopting_orphans() -> Iterator[None]:
    prctl = ctypes.CDLL(None).prctl
    prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
