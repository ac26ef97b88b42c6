"""Resolves peers' host names, so that a lookup that hangs delays no other.

The event loop's lookups share a few threads, and cancelling one does not free its thread. Here each
address has at most one lookup at a time, on a thread of its own, and all callers share its result.
"""

import asyncio
import ipaddress
import socket
from concurrent.futures import Future
from contextlib import suppress
from typing import Final

from tallystick_node.archive_jobs import DAEMON_THREADS

SocketAddress = tuple[str | int | bytes, ...]
_Found = list[tuple[int, SocketAddress]]
_lookups: Final[dict[tuple[str, int], Future[_Found]]] = {}  # the latest, by host and port


async def resolve(host: str, port: int) -> _Found:
    """Returns the family and socket address of each of a host's TCP addresses.

    Raises:
        OSError: The name is unknown, or the lookup failed.
        ValueError: The name is malformed.
    """
    with suppress(ValueError):
        ipaddress.ip_address(host)
        return _look_up(host, port)  # which asks no name server
    lookup = _lookups.get((host, port))
    if lookup is None or lookup.done():
        lookup = _lookups[host, port] = DAEMON_THREADS.submit(_look_up, host, port)
    return [*await asyncio.wrap_future(lookup)]


def _look_up(host: str, port: int) -> _Found:
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return [(family, where) for family, _, _, _, where in found]
