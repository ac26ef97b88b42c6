"""The directory layout of a local cluster, and how to create one.

A cluster directory contains:

    DIR/cluster.json        the origin and the addresses of all nodes
    DIR/genesis.bin         the ledger's genesis
    DIR/ca.pem              the CA that clients and nodes trust; its key is in DIR/authority/
    DIR/keys/operator.key   the seed of the operator key, 64 hex digits, mode 0600
    DIR/node-1 … node-N     one directory per node (`node init`)

This module only writes files and starts no processes.
"""

import json
import os
import random
import socket
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

import tomlkit

from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import read_key_file
from tallystick.profile import CLIENT_DIRECTORY, FILE_NAME, KEYS_DIRECTORY, write_profile
from tallystick.texts.text_files import read_toml, write_text
from tallystick_admin import pki
from tallystick_admin.addresses import is_loopback, parse_host
from tallystick_admin.errors import ClusterError
from tallystick_admin.file_names import AUTHORITY_DIRECTORY, OPERATOR_KEY_FILE
from tallystick_admin.genesis_parameters import DEFAULT_ORIGIN, GenesisParameters
from tallystick_cluster.errors import ClusterExistsError, NoClusterError
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.ids import LedgerId, PublicKey
from tallystick_ledger.limits import SEED_BYTES
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    GENESIS_FILE,
    create_seeds,
    initialise,
)

CLUSTER_FILE: Final = "cluster.json"
IDENTITY_DIRECTORY: Final = "identity"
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

    @classmethod
    def around(cls, node: Path) -> "ClusterLayout | None":
        """Returns the local cluster that a node directory belongs to, or None."""
        directory = node.resolve().parent
        return cls.open(directory) if (directory / CLUSTER_FILE).exists() else None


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
    entropy: Callable[[int], bytes] = os.urandom,
    origin: str = DEFAULT_ORIGIN,
    checkpoint_every_bytes: int | None = None,
    terms: GenesisParameters | None = None,
) -> ClusterLayout:
    """Creates a local cluster of 1 to 9 nodes, with keys and genesis, without starting it.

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
    _check(terms, entropy)
    (directory / KEYS_DIRECTORY).mkdir(mode=0o700, parents=True, exist_ok=True)
    authority = pki.make_ca(now_ns=now_ns)
    pki.write_ca(directory / AUTHORITY_DIRECTORY, authority)
    (directory / CA_CERTIFICATE_FILE).write_bytes(authority.certificate_pem)
    operator = _new_key(directory / KEYS_DIRECTORY / OPERATOR_KEY_FILE, entropy)
    raft_ids = range(1, node_count + 1)
    ports = free_addresses(3 * node_count)
    nodes = tuple(
        NodeAddress(raft_id, *ports[3 * (raft_id - 1) : 3 * raft_id]) for raft_id in raft_ids
    )
    layout = ClusterLayout(directory, terms.origin, nodes)
    genesis_nodes = tuple(prepare_node(layout, authority, each, now_ns) for each in raft_ids)
    genesis = terms.genesis(entropy(32), genesis_nodes, operator.public_key).encode()
    (directory / GENESIS_FILE).write_bytes(genesis)
    for node in nodes:
        node_directory = layout.node_directory(node.raft_id)
        (node_directory / "node.toml").write_text(node_toml(layout, node, checkpoint_every_bytes))
        initialise(node_directory, genesis, node.raft_id)
    layout.save()
    return layout


def _check(terms: GenesisParameters, entropy: Callable[[int], bytes]) -> None:
    """Validates the genesis parameters before any file is written."""
    maker, node = (SigningKey(entropy(SEED_BYTES)).public_key for _ in range(2))
    terms.genesis(entropy(32), [GenesisNode(1, bytes(32), node, node)], maker)


def _new_key(path: Path, entropy: Callable[[int], bytes]) -> SigningKey:
    seed = entropy(SEED_BYTES)
    write_text(path, f"{seed.hex()}\n", mode=0o600, replace=False)
    return SigningKey(seed)


def prepare_node(
    layout: ClusterLayout, authority: pki.CertificateAuthority, raft_id: int, now_ns: int
) -> GenesisNode:
    """Creates a node's keys and certificate, and returns its genesis entry."""
    directory = layout.node_directory(raft_id)
    credentials = pki.issue_node_certificate(authority, raft_id, now_ns=now_ns)
    pki.write_node_credentials(directory / IDENTITY_DIRECTORY, credentials)
    ledger_key, cosigner_key = create_seeds(directory)
    return GenesisNode(
        raft_id=raft_id,
        transport_identity=credentials.transport_identity,
        ledger_key=PublicKey(ledger_key),
        cosigner_key=PublicKey(cosigner_key),
    )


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
