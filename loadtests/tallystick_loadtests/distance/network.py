"""Puts real nodes behind the delaying proxy.

Example:
    with Network(rtt_ms={(1, 2): 30, (1, 3): 150, (2, 3): 180}) as network:
        network.add_cluster(layout)
        start_all(layout)

The proxy takes over a node's published ports on 127.0.0.1, and the node listens on the same ports
of another loopback address, which it never publishes. So the membership, announcements, leader
hints and the advertised port for direct connections all lead to the proxy.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final, Self, TypeAlias

import tomlkit

from tallystick_cluster.layout import HOST, ClusterLayout, free_addresses
from tallystick_loadtests.distance.forwarding import split_address
from tallystick_loadtests.distance.proxy import DelayingProxy
from tallystick_node.config import CONFIG_FILE

HIDDEN_HOST: Final = "127.0.0.2"
_PEER: Final = "listen_peer"
_CLIENT: Final = "listen_client"
_DIRECT: Final = "listen_links"
_CLIENT_LINK: Final = "clients"

NodeDistances: TypeAlias = float | Mapping[tuple[int, int], float]
ClientDistances: TypeAlias = float | Mapping[int, float]


class Network:
    """The distances and bandwidths of one ledger's nodes, for the duration of a `with` block.

    Args:
        rtt_ms: The round trip between all nodes, or for each pair of Raft IDs. The longest applies
            to unlisted pairs, and to commands that connect to a peer port.
        client_rtt_ms: The round trip between clients and all nodes, or for each Raft ID. With None,
            clients do not pass through the proxy.
    """

    def __init__(
        self, rtt_ms: NodeDistances = 0, client_rtt_ms: ClientDistances | None = None
    ) -> None:
        self._rtt_ms = rtt_ms
        self._client_rtt_ms = client_rtt_ms or 0
        self._settings = (_PEER,) if client_rtt_ms is None else (_PEER, _CLIENT, _DIRECT)
        self._mbit_per_s: float | None = None
        self._client_mbit_per_s: float | None = None
        self._ports: dict[int, dict[str, int]] = {}
        self._proxy = DelayingProxy()

    def __enter__(self) -> Self:
        self._proxy.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self._proxy.__exit__()

    def add_cluster(self, layout: ClusterLayout) -> None:
        """Adds all nodes of a stopped local cluster.

        Start them with `start_all`: `tallystick cluster up` would replace the proxy's ports.
        """
        for node in layout.nodes:
            self.add_node(layout.node_directory(node.raft_id))

    def add_node(self, directory: Path) -> None:
        """Moves a stopped node behind the proxy, by changing its listen addresses.

        Call this again if a command has rewritten the node's settings.

        Raises:
            SetupFailedError: One of the node's ports is in use.
        """
        path = directory / CONFIG_FILE
        document = tomlkit.parse(path.read_text(encoding="utf-8"))
        values = {_DIRECT: f"{HOST}:0"} | document.unwrap()
        ports = self._ports[int(values["raft_id"])] = {}
        for name in filter(values.get, self._settings):
            ports[name] = split_address(values[name])[1] or split_address(free_addresses(1)[0])[1]
            document[name] = f"{HIDDEN_HOST}:{ports[name]}"
        self._update_routes()
        path.write_text(tomlkit.dumps(document), encoding="utf-8")

    def set_rtt(self, rtt_ms: NodeDistances) -> None:
        """Changes the round trips between nodes, also of open connections.

        The proxy knows the pair only of connections that were opened under distances by pair.
        """
        self._rtt_ms = rtt_ms
        self._update_routes()

    def set_client_rtt(self, client_rtt_ms: ClientDistances) -> None:
        """Changes the round trips between clients and nodes, also of open connections."""
        self._require_clients()
        self._client_rtt_ms = client_rtt_ms
        self._update_routes()

    def set_bandwidth(self, mbit_per_s: float | None) -> None:
        """Limits the link to each node's peer port, in each direction. None removes the limit."""
        self._mbit_per_s = mbit_per_s
        self._update_routes()

    def set_client_bandwidth(self, mbit_per_s: float | None) -> None:
        """Limits the one link that all clients share, in each direction. None removes the limit."""
        self._require_clients()
        self._client_mbit_per_s = mbit_per_s
        self._update_routes()

    def client_bytes(self) -> tuple[int, int]:
        """Returns the bytes that all clients have sent, and received."""
        self._require_clients()
        return self._proxy.carried_bytes(_CLIENT_LINK)

    def peer_bytes(self, raft_id: int) -> int:
        """Returns the bytes that a node has received on its peer port."""
        return self._proxy.carried_bytes(f"{HOST}:{self._ports[raft_id][_PEER]}")[0]

    def _require_clients(self) -> None:
        if _CLIENT not in self._settings:
            raise ValueError("clients bypass the proxy; create the Network with client_rtt_ms=0")

    def _update_routes(self) -> None:
        for raft_id, ports in self._ports.items():
            for name, port in ports.items():
                is_peer = name == _PEER
                self._proxy.forward(
                    f"{HIDDEN_HOST}:{port}",
                    self._longest_rtt_ms() if is_peer else self._rtt_ms_of_clients(raft_id),
                    listen=f"{HOST}:{port}",
                    rtt_ms_by_caller=self._rtt_ms_by_peer(raft_id) if is_peer else None,
                    mbit_per_s=self._mbit_per_s if is_peer else self._client_mbit_per_s,
                    link=None if is_peer else _CLIENT_LINK,
                )

    def _longest_rtt_ms(self) -> float:
        return max(self._rtt_ms.values()) if isinstance(self._rtt_ms, Mapping) else self._rtt_ms

    def _rtt_ms_of_clients(self, raft_id: int) -> float:
        distances = self._client_rtt_ms
        return distances[raft_id] if isinstance(distances, Mapping) else distances

    def _rtt_ms_by_peer(self, raft_id: int) -> dict[str, float]:
        """Returns the round trips to a node, by the listen address of each other node."""
        if not isinstance(self._rtt_ms, Mapping):
            return {}
        return {
            f"{HIDDEN_HOST}:{ports[_PEER]}": rtt_ms
            for peer, ports in self._ports.items()
            for pair, rtt_ms in self._rtt_ms.items()
            if set(pair) == {raft_id, peer}
        }
