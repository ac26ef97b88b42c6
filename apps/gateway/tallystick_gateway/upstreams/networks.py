"""Keeps a server's host name within the kinds of network that the gateway has accepted.

The check is part of each connection's own lookup, so a name cannot change between the two.
"""

import asyncio
import socket
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, IPv6Network, ip_address
from typing import Final

from tallystick_gateway import limits

LOOPBACK, PRIVATE, LINK_LOCAL, PUBLIC = NETWORKS = "loopback", "private", "link-local", "public"
FOR_CONSOLE: Final = frozenset(NETWORKS) - {LINK_LOCAL}
# Most clouds serve a machine's credentials at a link-local address. Alibaba and AWS also use these.
_METADATA: Final = frozenset(map(ip_address, ("100.100.100.200", "fd00:ec2::254")))
_NAT64: Final = IPv6Network("64:ff9b::/96")


class WrongNetwork(OSError):  # noqa: N818 - reads as the reason in the log
    """A host name resolves into a kind of network that the gateway has not accepted."""


def network_of(address: str) -> str:
    found = ip_address(address)
    if isinstance(found, IPv6Address):
        translated = IPv4Address(found.packed[12:]) if found in _NAT64 else None
        found = found.ipv4_mapped or found.sixtofour or translated or found
    if found.is_loopback or found.is_unspecified:
        return LOOPBACK
    if found.is_link_local or found in _METADATA:
        return LINK_LOCAL
    return PUBLIC if found.is_global and not found.is_multicast else PRIVATE


async def networks_of(host: str) -> list[str]:
    """Returns the kinds of network into which a host resolves; none if the lookup fails."""
    from aiohttp import ThreadedResolver  # noqa: PLC0415 - slow to import for every command

    with suppress(OSError, UnicodeError):
        async with asyncio.timeout(limits.CONNECT_S):
            found = await ThreadedResolver().resolve(host, family=socket.AF_UNSPEC)
        return sorted({network_of(each["host"]) for each in found})
    return []
