"""Imports the product once, and forks a program for each request of `client.py`.

The server forks twice, and the process in between exits. Linux then gives the program to the
client, which is a subreaper during its request. The client reads the process ID from a pipe whose
end of file means that both the program's setup and its adoption are complete.
"""

import fcntl
import gc
import json
import os
import pkgutil
import resource
import runpy
import signal
import socket
import sys
import tempfile
import time
from importlib import import_module
from pathlib import Path
from typing import Any, Final

_PACKAGES: Final = (
    "tallystick",
    "tallystick_admin",
    "tallystick_bridge",
    "tallystick_cli",
    "tallystick_cluster",
    "tallystick_console",
    "tallystick_gateway",
    "tallystick_node",
)
# Entry points, and modules that load pytest, LiteLLM or a library that starts threads.
_NOT_PRELOADED: Final = ("__main__", "backup_process", "litellm_hook", "parquet_files", "testing")
_STARTS_PROGRAMS: Final = frozenset({"cluster", "dev", "gateway", "shop"})
_GROUP_SIGNALS: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)
_MAX_REQUEST_BYTES: Final = 1 << 18
_MAX_DESCRIPTORS: Final = 64

Request = dict[str, Any]


class _Clock:
    """What modules bind as `time.time_ns` on import, so that a fork can still replace the clock."""

    def __init__(self) -> None:
        self.source = time.time_ns

    def time_ns(self) -> int:
        return self.source()


def _preload(clock: _Clock) -> None:
    gc.disable()
    time.time_ns = clock.time_ns
    for package in _PACKAGES:
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            if module.name.rpartition(".")[2] not in _NOT_PRELOADED:
                import_module(module.name)
    time.time_ns = clock.source
    assert len([*Path("/proc/self/task").iterdir()]) == 1, "An import has started a thread."
    gc.freeze()
    gc.enable()


def _serve(connection: socket.socket) -> Request:
    """Serves until the client exits. Returns only in a new process, with its request."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _GROUP_SIGNALS)  # they are meant for the client
    while True:
        message, received, _, _ = socket.recv_fds(connection, _MAX_REQUEST_BYTES, _MAX_DESCRIPTORS)
        if not message:
            os._exit(0)
        if (intermediate := os.fork()) == 0:
            if os.fork():
                os._exit(0)
            connection.close()
            request, (response, *descriptors) = json.loads(message), received
            _take_attributes(request)
            os.write(response, str(os.getpid()).encode())
            os.close(response)
            _renumber(descriptors, request["descriptors"])
            for kind, limits in request["limits"]:
                resource.setrlimit(kind, limits)
            return request
        os.waitpid(intermediate, 0)
        for each in received:
            os.close(each)


def _take_attributes(request: Request) -> None:
    if request["start_new_session"]:
        os.setsid()
    if request["process_group"] >= 0:
        os.setpgid(0, request["process_group"])
    os.chdir(request["directory"])
    os.umask(request["umask"])
    # The server already runs with these. Without them, a node would execute itself again.
    kept = {x: y for x, y in os.environ.items() if x.startswith(("GRPC_", "MALLOC_"))}
    os.environ.clear()
    os.environ.update(kept | request["variables"])
    tempfile.tempdir = None


def _renumber(descriptors: list[int], numbers: list[int]) -> None:
    """Gives descriptors these numbers, which some of the others may have now."""
    copies = [fcntl.fcntl(each, fcntl.F_DUPFD, max(numbers) + 1) for each in descriptors]
    for each in descriptors:
        os.close(each)
    for copy, number in zip(copies, numbers, strict=True):
        os.dup2(copy, number)
        os.close(copy)


def _close_files(request: Request) -> None:
    """Keeps a program's own server from holding the program's pipes open."""
    with Path(os.devnull).open("r+b") as null:
        for each in range(3):
            os.dup2(null.fileno(), each)
    for each in request["descriptors"][3:]:
        os.close(each)


def _reopen_standard_streams() -> None:
    """Python's streams remember whether the server's files were seekable, or terminals."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        new = os.fdopen(number, old.mode, encoding=old.encoding, errors=old.errors, closefd=False)
        new.reconfigure(line_buffering=name == "stderr" or old.write_through or new.isatty())
        setattr(sys, name, new)
        setattr(sys, f"__{name}__", new)


def main() -> None:
    clock = _Clock()
    _preload(clock)
    from tests.fork_server import client, commands  # noqa: PLC0415 - they import the product

    request = _serve(socket.socket(fileno=int(sys.argv[1])))
    # Only an ancestor can adopt a process, so a program that starts others gets its own server.
    while _STARTS_PROGRAMS.intersection(commands.Program(*request["program"]).argv[1:2]):
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        if os.fork():
            theirs.close()
            client.ForkClient(ours).patch_popen()
            break
        ours.close()
        _close_files(request)
        request = _serve(theirs)

    _reopen_standard_streams()
    if folders := commands.clock_folders(os.environ):
        sys.path[:0] = folders
        sys.modules.pop("sitecustomize", None)
        import_module("sitecustomize")
        clock.source = time.time_ns
    entry_point, sys.argv, sys.orig_argv = request["program"]
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _GROUP_SIGNALS)
    if ":" in entry_point:
        sys.modules["__main__"].__package__ = None  # as in a script, for the usage message
        sys.exit(pkgutil.resolve_name(entry_point)())
    runpy.run_module(entry_point, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
