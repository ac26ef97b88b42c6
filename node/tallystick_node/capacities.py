"""The table of capacities that a node's clients share.

Each resource has its own pool, so a full pool refuses only more of its kind. Pools are shared by
*dynamic thresholds* (Choudhury and Hahne, 1998): a host may hold a multiple of what remains free.
With the multiple 1, one host gets half, and a hundred get about a hundredth each. The largest
holder is refused first, so a host that fills a pool leaves room for the others.

An address need not be one client: it may be a load balancer. Every call begins in `Pool.CALLS`,
which payments need, so a stream that stays open without paying moves to another pool.
"""

import itertools
from collections.abc import KeysView, Mapping
from enum import StrEnum, auto
from functools import lru_cache
from ipaddress import IPv6Address
from typing import Final, TypeAlias
from urllib.parse import unquote

from tallystick_node import limits
from tallystick_node.process_setup import max_client_connections, max_direct_connections

_connection_numbers: Final = itertools.count(1)


class Pool(StrEnum):
    """A shared resource. The values are the labels of its metrics."""

    CONNECTIONS = auto()
    DIRECT_CONNECTIONS = auto()
    CALLS = auto()  # includes SubmitStream
    BYTES = auto()  # of submitted messages that await a response
    WATCHES = auto()  # held by principals instead of connections
    HEALTH_WATCHES = auto()
    REFLECTION_STREAMS = auto()


class SharedCapacity:
    """A capacity of which each host may hold `multiple` times as much as is still free.

    A *holder* is a connection's name, or a name without a colon, which counts as a host by itself.

    Attributes:
        taken: The amount that all holders have.
        refusal_count: How often `try_acquire` has failed.
    """

    def __init__(self, size: int, *, multiple: int = 1, max_per_holder: int | None = None) -> None:
        self.size = size
        self._multiple = multiple
        self._max_per_holder = size if max_per_holder is None else max_per_holder
        self._of_holders: dict[str, int] = {}
        self._of_hosts: dict[str, int] = {}
        self.taken = 0
        self.refusal_count = 0

    @property
    def holders(self) -> KeysView[str]:
        return self._of_holders.keys()

    def try_acquire(self, holder: str, amount: int = 1) -> bool:
        """Reserves `amount` for a holder and returns whether it was within quota.

        The node's own requests have an empty name and always succeed.
        """
        host, free = parse_host(holder), self.size - self.taken
        of_holder = self._of_holders.get(holder, 0) + amount
        of_host = self._of_hosts.get(host, 0) + amount
        if holder and (of_holder > self._max_per_holder or of_host > self._multiple * free):
            self.refusal_count += 1
            return False
        self._of_holders[holder] = of_holder
        self._of_hosts[host] = of_host
        self.taken += amount
        return True

    def release(self, holder: str, amount: int = 1) -> None:
        """Releases an amount reserved by `try_acquire`."""
        self.taken -= amount
        for shares, name in ((self._of_holders, holder), (self._of_hosts, parse_host(holder))):
            shares[name] -= amount
            if not shares[name]:
                del shares[name]


Capacities: TypeAlias = Mapping[Pool, SharedCapacity]


def new_capacities() -> Capacities:
    """Returns a node's pools, all empty.

    Raises:
        StartRefusedError: The open file limit is too low to run a node.
    """
    multiple = limits.LOAD_BALANCER_MULTIPLE
    return {
        Pool.CONNECTIONS: SharedCapacity(max_client_connections(), multiple=multiple),
        Pool.DIRECT_CONNECTIONS: SharedCapacity(max_direct_connections()),
        Pool.CALLS: SharedCapacity(limits.MAX_OPEN_CALLS),
        Pool.BYTES: SharedCapacity(
            limits.MAX_IN_FLIGHT_BYTES, max_per_holder=limits.MAX_CONNECTION_BYTES
        ),
        Pool.WATCHES: SharedCapacity(limits.MAX_WATCHES),
        Pool.HEALTH_WATCHES: SharedCapacity(limits.MAX_HEALTH_WATCHES, multiple=multiple),
        Pool.REFLECTION_STREAMS: SharedCapacity(limits.MAX_REFLECTION_STREAMS),
    }


def connection_name(host: str, port: int) -> str:
    """Returns a unique name for a new connection. The host of a Unix socket is empty.

    A load balancer soon reuses a port for another client, who must not inherit its reputation.
    """
    address = f"ipv6:[{host}]" if ":" in host else f"ipv4:{host}"
    return f"{address if host else 'unix'}:{port}#{next(_connection_numbers)}"


@lru_cache(maxsize=limits.MAX_TRACKED_CONNECTIONS)
def parse_host(connection: str) -> str:
    """Returns the host of a gRPC peer name. IPv6 addresses are grouped by /64.

    A single host commonly controls a whole /64. Peer names look like `ipv4:192.0.2.1:5000` or
    `ipv6:%5B2001:db8::1%5D:5000`.
    """
    address = connection.rpartition(":")[0] or connection
    if not address.startswith("ipv6:"):
        return address
    text = unquote(address.removeprefix("ipv6:")).strip("[]").partition("%")[0]
    host = IPv6Address(text)
    if host.ipv4_mapped is not None:
        return f"ipv4:{host.ipv4_mapped}"
    return f"ipv6:{host.exploded[:19]}"
