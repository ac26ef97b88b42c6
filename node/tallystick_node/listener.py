"""A listener that passes accepted sockets to a callback."""

import asyncio
import errno
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog

from tallystick_node.errors import AddressTakenError, StartRefusedError
from tallystick_node.limits import BACKLOG, CONNECTIONS_AT_ONCE, PEER_HANDSHAKE_TIMEOUT_MS
from tallystick_node.portability import defer_accept

_log = structlog.get_logger(__name__)

_SPEAKS_WITHIN_S: Final = PEER_HANDSHAKE_TIMEOUT_MS // 1000
_ANY_HOST: Final = frozenset({"", "0.0.0.0", "::"})  # noqa: S104 - as the operator wrote it


class Listener:
    """Accepts connections over TCP or a Unix socket. Use only on the event loop."""

    def __init__(
        self, take: Callable[[socket.socket, str], None], *, waits_for_data: bool = True
    ) -> None:
        """Calls `take` with each accepted non-blocking socket and its remote host, if any.

        With `waits_for_data`, the OS holds back a silent connection for a few seconds.
        """
        self._waits_for_data = waits_for_data
        self._take = take
        self._listening: list[socket.socket] = []

    def open(self, address: str) -> int:
        """Starts listening on HOST:PORT or a Unix socket, and returns the bound port or 0.

        Raises:
            OSError: The address is in use or is not local.
        """
        if (path := unix_socket_path(address)) is not None:
            self._listening = [_bind_unix_socket(path)]
            self._start_accepting(self._listening[0])
            return 0
        self._listening = listen(address)
        for each in self._listening:
            if not self._waits_for_data:
                defer_accept(each, 0)
            self._start_accepting(each)
        port: int = self._listening[0].getsockname()[1]
        return port

    def close(self) -> None:
        """Stops listening. Accepted connections stay open."""
        for each in self._listening:
            asyncio.get_running_loop().remove_reader(each)
            each.close()
        self._listening = []

    def _start_accepting(self, listening: socket.socket) -> None:
        if listening.fileno() >= 0:
            asyncio.get_running_loop().add_reader(listening, self._accept, listening)

    def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(CONNECTIONS_AT_ONCE):
            try:
                connection, remote = listening.accept()
            except BlockingIOError:
                return
            except OSError as error:  # for example, too many open files
                _log.warning("temporarily unable to accept connections", why=str(error))
                loop.remove_reader(listening)
                loop.call_later(1, self._start_accepting, listening)
                return
            connection.setblocking(False)
            self._take(connection, remote[0] if isinstance(remote, tuple) else "")


def listen(address: str) -> list[socket.socket]:
    """Returns a listening socket for each local address that HOST:PORT resolves to.

    Where supported, the OS reports a connection only after it has received data.

    Raises:
        OSError: No address could be bound.
    """
    host, _, number = address.rpartition(":")
    host, port = host.strip("[]"), int(number)
    if host in _ANY_HOST and socket.has_dualstack_ipv6():
        return [_bind_socket(("", port), socket.AF_INET6, dualstack_ipv6=True)]
    found = socket.getaddrinfo(host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    listening, missing = [], OSError(errno.EADDRNOTAVAIL, "no such address")
    for family, where in dict.fromkeys((family, where) for family, _, _, _, where in found):
        try:
            listening.append(_bind_socket((where[0], port, *where[2:]), family))
            port = listening[0].getsockname()[1]  # port 0 gets an ephemeral port
        except OSError as error:
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                raise
            missing = error  # for example, /etc/hosts lists ::1 but IPv6 is disabled
    if not listening:
        raise missing
    return listening


def listen_error(setting: str, address: str, error: OSError) -> StartRefusedError:
    """Returns the error with which a node refuses to start if it cannot listen on an address."""
    if error.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL) or isinstance(error, socket.gaierror):
        return AddressTakenError(setting, address)
    return StartRefusedError(f"cannot listen on {address} ({setting}): {error.strerror or error}")


def unix_socket_path(address: str) -> str | None:
    """Returns the path in gRPC's `unix:PATH`, `unix:///PATH` or `unix-abstract:NAME`, or None."""
    scheme, _, path = address.partition(":")
    if scheme == "unix-abstract":
        return f"\0{path}"
    return path.removeprefix("//") if scheme == "unix" else None


def _bind_unix_socket(path: str) -> socket.socket:
    """Returns a listening socket. It replaces a socket file only if nothing listens on it."""
    if Path(path).is_socket():
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            if probe.connect_ex(path) == errno.ECONNREFUSED:
                Path(path).unlink()
    made = socket.socket(socket.AF_UNIX)
    try:
        made.bind(path)
        made.listen(BACKLOG)
    except OSError:
        made.close()
        raise
    made.setblocking(False)
    return made


def _bind_socket(
    where: tuple[str | int | bytes, ...], family: int, *, dualstack_ipv6: bool = False
) -> socket.socket:
    made = socket.create_server(
        where, family=family, backlog=BACKLOG, dualstack_ipv6=dualstack_ipv6
    )
    made.setblocking(False)
    defer_accept(made, _SPEAKS_WITHIN_S)
    return made
