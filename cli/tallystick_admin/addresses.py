"""Parses `--host` options and writes node addresses as `node.toml` settings."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

import tomlkit

from tallystick.errors import InvalidArgument

_HOST: Final = (
    r"(?P<host>\[[0-9a-fA-F:.]+\]|[\w.-]+)(:(?P<client>[0-9]{1,5}):(?P<peer>[0-9]{1,5}))?"
)
_PLACE: Final = re.compile(_HOST, re.ASCII)
_PLACE_OF: Final = re.compile(r"(?P<raft_id>[0-9]{1,5})=(?P<place>.+)", re.ASCII)
CLIENT_PORT, _PEER_PORT = "7401", "7501"
MAX_PORT: Final = 65_535
METRICS_HOST: Final = "127.0.0.1"
# Distances from the client port. Nodes that share a host usually have consecutive client ports.
_METRICS_OFFSET, _DIRECT_OFFSET = 200, 300


@dataclass(frozen=True, slots=True)
class NodeAddresses:
    """A node's client and peer addresses, each as `host:port`."""

    client: str
    peer: str


@dataclass(frozen=True, slots=True)
class Ports:
    """The ports on which a node listens. `direct` is for the SDK's direct TLS connections."""

    client: int
    peer: int
    metrics: int
    direct: int


def read_place(text: str) -> NodeAddresses | None:
    """Parses `HOST` or `HOST:CLIENT_PORT:PEER_PORT`. Returns None if it is invalid."""
    found = _PLACE.fullmatch(text)
    if found is None:
        return None
    ports = (found["client"] or CLIENT_PORT, found["peer"] or _PEER_PORT)
    if not all(0 < int(port) <= MAX_PORT for port in ports):
        return None
    return NodeAddresses(*(f"{found['host']}:{port}" for port in ports))


def read_places(hosts: Sequence[str], nodes: Sequence[int]) -> dict[int, NodeAddresses]:
    """Parses `RAFT_ID=HOST` options, which must cover exactly the given nodes.

    If `nodes` is empty, any Raft IDs are accepted.

    Raises:
        InvalidArgument: A value is invalid, or the IDs do not match `nodes`.
    """
    places: dict[int, NodeAddresses] = {}
    for text in hosts:
        found = _PLACE_OF.fullmatch(text)
        place = read_place(found["place"]) if found else None
        if found is None or place is None or int(found["raft_id"]) in places:
            raise InvalidArgument(
                f"Invalid or duplicate --host value: {text!r}.",
                advice="Pass --host once per node, as in --host 1=node1.example.org.",
            )
        places[int(found["raft_id"])] = place
    if nodes and sorted(places) != sorted(nodes):
        raise InvalidArgument(
            f"The genesis has the nodes {', '.join(map(str, nodes))}, but --host names "
            f"{', '.join(map(str, places))}.",
            advice="Pass one --host for each node in the genesis.",
        )
    return places


def node_ports(places: Mapping[int, NodeAddresses]) -> dict[int, Ports]:
    """Returns each node's ports, with metrics and direct ports that are unused on its host."""
    taken = {
        (parse_host(address), parse_port(address))
        for place in places.values()
        for address in (place.client, place.peer)
    }

    def unused(address: str, offset: int) -> int:
        host, port = parse_host(address), parse_port(address) + offset
        if port > MAX_PORT - _DIRECT_OFFSET:
            port -= 4 * offset
        while (host, port) in taken:
            port += 1
        taken.add((host, port))
        return port

    return {
        raft_id: Ports(
            parse_port(place.client),
            parse_port(place.peer),
            unused(place.client, _METRICS_OFFSET),
            unused(place.client, _DIRECT_OFFSET),
        )
        for raft_id, place in sorted(places.items())
    }


def settings(
    raft_id: int, places: Mapping[int, NodeAddresses], metrics_host: str = METRICS_HOST
) -> str:
    """Returns the contents of `node.toml` for one node, in which every port is fixed."""
    ports = node_ports(places)[raft_id]
    client, peer = listen_host(places[raft_id].client), listen_host(places[raft_id].peer)
    values = {
        "raft_id": raft_id,
        "listen_client": f"{client}:{ports.client}",
        "listen_peer": f"{peer}:{ports.peer}",
        "listen_links": f"{client}:{ports.direct}",
        "listen_metrics": f"{metrics_host}:{ports.metrics}",
        "nodes": {
            str(node): {"client": place.client, "peer": place.peer}
            for node, place in sorted(places.items())
        },
    }
    return tomlkit.dumps(values)


def listen_host(address: str) -> str:
    """Returns the host on which a node listens to be reached at an address, also behind NAT.

    No other machine needs a node that has a loopback address.
    """
    host = parse_host(address)
    if not is_loopback(host):
        return _all_interfaces(address)
    return "127.0.0.1" if host == "localhost" else address.rpartition(":")[0]


def _all_interfaces(address: str) -> str:
    return "[::]" if address.startswith("[") else "0.0.0.0"  # noqa: S104


def local_address(listen: str) -> str:
    """Returns the address at which a program on the same machine reaches a listener."""
    host, _, port = listen.rpartition(":")
    return f"127.0.0.1:{port}" if host == _all_interfaces(listen) else listen


def parse_host(address: str) -> str:
    """Returns the host of `host:port`, normalised for TLS and without IPv6 brackets."""
    host = address.rpartition(":")[0].strip("[]").lower().removesuffix(".")
    try:
        return str(ip_address(host))
    except ValueError:
        return host


def parse_port(address: str) -> int:
    return int(address.rpartition(":")[2])


def is_loopback(host: str) -> bool:
    """Returns whether a host is `localhost` or a loopback IP address."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
