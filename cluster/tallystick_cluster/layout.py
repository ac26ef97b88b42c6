"""The directory layout of a local cluster, and how to create one.

A cluster directory contains:

    DIR/cluster.json        the origin and the addresses of all nodes
    DIR/genesis.bin         the ledger's genesis
    DIR/ca.pem              the CA that clients and nodes trust; its key is in DIR/authority/
    DIR/tallystick.toml     the operator's profile, with its key in DIR/keys/operator.key
    DIR/node-1 … node-N     one directory per node (`node init`)

This module only writes files and starts no processes.
"""

import json
import os
import random
import socket
from collections import deque
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass
from itertools import islice
from pathlib import Path
from typing import Final

import tomlkit

from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import read_key_file
from tallystick.profile import CLIENT_DIRECTORY, FILE_NAME, KEYS_DIRECTORY, write_profile
from tallystick.texts.text_files import read_toml, write_text
from tallystick_admin.addresses import NodeAddresses, is_loopback, parse_host
from tallystick_admin.bundles import CA_PATH, CERTIFICATE_PATH, KeyRequest
from tallystick_admin.errors import ClusterError
from tallystick_admin.file_names import OPERATOR_KEY_FILE
from tallystick_admin.genesis_parameters import DEFAULT_ORIGIN, GenesisParameters
from tallystick_admin.new_ledger import LedgerPlan, create_ledger
from tallystick_cluster.errors import ClusterExistsError, NoClusterError
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.ids import LedgerId
from tallystick_ledger.limits import SEED_BYTES
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    GENESIS_FILE,
    initialise,
)

CLUSTER_FILE: Final = "cluster.json"
HOST: Final = "127.0.0.1"
# Above the ports that services commonly use.
FIRST_PORT: Final = 10_000
MIN_CANDIDATES: Final = 1_000
OUTGOING_PORTS: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")
USUAL_FIRST_OUTGOING_PORT: Final = 32_768
_NAMED_PORTS: Final = deque[int](maxlen=MIN_CANDIDATES // 2)


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """A local node's Raft ID and its client, peer and metrics addresses.

    Each address is `host:port`. `metrics` is the Prometheus endpoint.
    """

    raft_id: int
    client: str
    peer: str
    metrics: str


@dataclass(frozen=True, slots=True)
class ClusterLayout:
    """A local cluster's directory and nodes.

    `nodes` is sorted by Raft ID.
    """

    directory: Path
    origin: str
    nodes: tuple[NodeAddress, ...]

    @property
    def genesis(self) -> bytes:
        return (self.directory / GENESIS_FILE).read_bytes()

    @property
    def ledger_id(self) -> LedgerId:
        return Genesis.decode(self.genesis).ledger_id

    @property
    def ca_pem(self) -> bytes:
        return (self.directory / CA_CERTIFICATE_FILE).read_bytes()

    @property
    def endpoints(self) -> list[str]:
        return [node.client for node in self.nodes]

    @property
    def operator_key(self) -> SigningKey:
        return read_key_file(self.directory / KEYS_DIRECTORY / OPERATOR_KEY_FILE).key

    def node_directory(self, raft_id: int) -> Path:
        return self.directory / f"node-{raft_id}"

    def save(self) -> None:
        content = {"origin": self.origin, "nodes": [asdict(node) for node in self.nodes]}
        write_text(self.directory / CLUSTER_FILE, json.dumps(content, indent=2) + "\n")

    @classmethod
    def open(cls, directory: Path) -> "ClusterLayout":
        """Loads the cluster in `directory`, or raises `NoClusterError`."""
        try:
            content = json.loads((directory / CLUSTER_FILE).read_text())
        except FileNotFoundError as error:
            raise NoClusterError(
                f"no cluster found in {directory}; create one with `tallystick cluster up`"
            ) from error
        nodes = tuple(NodeAddress(**node) for node in content["nodes"])
        return cls(directory, content["origin"], nodes)


def public_address(layout: ClusterLayout, node: NodeAddress) -> str | None:
    """Returns the client address of a node that listens for other machines, or None."""
    with suppress(ConfigurationError, LookupError, TypeError):  # a lost node has no settings
        settings = read_toml(layout.node_directory(node.raft_id) / "node.toml")
        if not is_loopback(parse_host(str(settings["listen_client"]))):
            return str(settings["nodes"][str(node.raft_id)]["client"])
    return None


def write_client_profile(layout: ClusterLayout) -> None:
    """Writes a profile without secrets, to hand out."""
    (client := layout.directory / CLIENT_DIRECTORY).mkdir(exist_ok=True)
    (client / CA_CERTIFICATE_FILE).write_bytes(layout.ca_pem)
    (client / GENESIS_FILE).write_bytes(layout.genesis)
    endpoints = tuple(public_address(layout, node) or node.client for node in layout.nodes)
    write_profile(client / FILE_NAME, endpoints=endpoints)


def free_addresses(count: int) -> list[str]:
    """Returns `count` free loopback addresses with ports below the ephemeral range.

    Avoiding the ephemeral range keeps outgoing connections from taking a stopped node's port.

    A port is not reserved until its node starts, so two clusters could get the same one. Ports that
    this process returned recently are therefore tried last. To make collisions between processes
    rare, ports are consecutive from a random start; scattered ports collide more often.

    Raises:
        ClusterError: There are not enough free ports.
    """
    candidates = list(range(FIRST_PORT, _first_outgoing_port()))
    start, named = random.SystemRandom().randrange(len(candidates)), set(_NAMED_PORTS)
    candidates = sorted(candidates[start:] + candidates[:start], key=named.__contains__)
    addresses: list[str] = []
    with ExitStack() as stack:
        for port in candidates:
            if len(addresses) == count:
                break
            each = stack.enter_context(socket.socket())
            with suppress(OSError):
                each.bind((HOST, port))
                addresses.append(f"{HOST}:{port}")
                _NAMED_PORTS.append(port)
    if len(addresses) < count:
        raise ClusterError(f"failed to find {count} free ports on {HOST}")
    return addresses


def _first_outgoing_port() -> int:
    """Returns the first ephemeral port, or a common default if it is unknown."""
    try:
        first = int(OUTGOING_PORTS.read_text().split()[0])
    except (OSError, ValueError, IndexError):
        return USUAL_FIRST_OUTGOING_PORT
    # If nearly all ports are ephemeral, the range cannot be avoided.
    return first if first > FIRST_PORT + MIN_CANDIDATES else USUAL_FIRST_OUTGOING_PORT


def create_cluster(
    directory: Path,
    *,
    node_count: int,
    now_ns: int,
    origin: str = DEFAULT_ORIGIN,
    checkpoint_every_bytes: int | None = None,
    terms: GenesisParameters | None = None,
) -> ClusterLayout:
    """Creates a local cluster of 1 to 9 nodes, with its operator's profile, without starting it.

    `directory` is created if missing. `now_ns` dates the certificates. `terms` overrides `origin`.
    `checkpoint_every_bytes` is the log size between snapshots. None selects the defaults.

    Raises:
        LedgerError: The parameters are invalid. Nothing was written.
        ClusterExistsError: The directory already contains a cluster.
        ClusterError: There are not enough free ports.
    """
    if (directory / CLUSTER_FILE).exists():
        raise ClusterExistsError(
            f"a cluster already exists in {directory}; choose another directory"
        )
    terms = terms or GenesisParameters(origin)
    _check(terms)
    ports = iter(free_addresses(3 * node_count))
    nodes = tuple(NodeAddress(n + 1, *islice(ports, 3)) for n in range(node_count))
    layout = ClusterLayout(directory, terms.origin, nodes)
    requests = {
        x.raft_id: KeyRequest.create(layout.node_directory(x.raft_id), x.raft_id, now_ns)
        for x in nodes
    }
    bundles = create_ledger(directory, ledger_plan(layout, terms, requests), now_ns)
    for node in nodes:
        node_directory, bundle = layout.node_directory(node.raft_id), bundles[node.raft_id]
        # `bundle.install` would keep the node from voting until it has reached all its peers.
        bundle.unpack(node_directory, CA_PATH, CERTIFICATE_PATH)
        (node_directory / "node.toml").write_text(node_toml(layout, node, checkpoint_every_bytes))
        initialise(node_directory, layout.genesis, node.raft_id)
    layout.save()
    return layout


def _check(terms: GenesisParameters) -> None:
    """Validates the genesis parameters before any file is written."""
    maker, node = (SigningKey(os.urandom(SEED_BYTES)).public_key for _ in range(2))
    terms.genesis(os.urandom(32), [GenesisNode(1, bytes(32), node, node)], maker)


def ledger_plan(
    layout: ClusterLayout, terms: GenesisParameters, requests: Mapping[int, KeyRequest]
) -> LedgerPlan:
    places = {node.raft_id: NodeAddresses(node.client, node.peer) for node in layout.nodes}
    return LedgerPlan(places, {n: place.client for n, place in places.items()}, requests, terms)


def node_toml(
    layout: ClusterLayout, node: NodeAddress, checkpoint_every_bytes: int | None = None
) -> str:
    """Returns the contents of a local node's `node.toml`."""
    work = {"nodes_per_machine": len(layout.nodes)}
    if checkpoint_every_bytes is not None:
        work["checkpoint_every_bytes"] = checkpoint_every_bytes
    return tomlkit.dumps(
        {
            "raft_id": node.raft_id,
            "listen_client": node.client,
            "listen_peer": node.peer,
            "listen_metrics": node.metrics,
            "work": work,
            "nodes": {str(x.raft_id): {"peer": x.peer, "client": x.client} for x in layout.nodes},
        }
    )
