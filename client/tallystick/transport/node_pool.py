"""The ledger's nodes, and tracking of the current leader.

A pool has one address per node, and opens channels on first use. Every operation starts at the
*target*, the presumed leader: writes must go there, and linearizable reads are fastest there. The
target changes only on evidence about the current one:

    evidence                        next target
    NOT_LEADER with a hint          the hinted node (added if it was not configured)
    NOT_LEADER without, UNAVAILABLE the next in the list (round robin)
    no connection, RPC failed       the next in the list

A hint may be useless to this client, for example behind NAT. If it fails, the round robin resumes
after the node that gave it, so every endpoint gets its turn. An address may also be a load
balancer's, so it gets a new connection for its next turn if its node could not help. The exception
is an address that confirms rejections: reconnecting would steer all of those to the same node.

When a node dies, several operations fail together. Each reports *which* node it used, so only the
first report moves the target.

An unreachable node looks like a distant node until the connect timeout. So if a connection is slow,
the pool connects to the other nodes too, as in Happy Eyeballs (RFC 8305), and moves on if another
node is much faster. The slow handshake continues in the background.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from tallystick import limits
from tallystick.errors import ConfigurationError
from tallystick.transport import fork_safety
from tallystick.transport.nodes import Node
from tallystick_proto.transport import wire


class NodePool:
    """The ledger's nodes, their connections, and the presumed leader.

    Attributes:
        configured: The endpoints that the client was given.
        witnesses: The addresses that were configured or passed to `update_members`. Only these can
            confirm a response, because a malicious node could invent others.
        is_single_node: Whether there is only one such node, so that nothing can be confirmed.
        has_unknown_node: Whether a leader hint named an unknown node, which may have just joined.
        on_unknown_ca: See `Node`. Set it before the first connection.
        on_node_failure: Called on the event loop whenever a node has failed a request.
    """

    def __init__(self, endpoints: Sequence[str], tls: bytes | None) -> None:
        """Validates the endpoints without connecting. `tls` is the CA certificates as PEM, or None
        to disable TLS.

        Raises:
            ConfigurationError: `endpoints` is empty, or one is not `host:port`.
        """
        if isinstance(endpoints, str):
            endpoints = endpoints.split(",")
        self._addresses = list(dict.fromkeys(each.strip() for each in endpoints))
        if not self._addresses:
            raise ConfigurationError(
                "No endpoints are configured.", advice="Specify at least one host:port."
            )
        for address in self._addresses:
            require_address(address)
        self._tls = tls
        self._nodes: dict[str, Node] = {}
        self._names: dict[str, str] = {}  # the TLS names expected at learned addresses
        self._former: frozenset[str] = frozenset()  # former endpoints, used only as a fallback
        self.configured = frozenset(self._addresses)
        self._unreachable: set[str] = set()  # from hints, and never connected
        self._referrer = ""  # the address whose hint led to the target
        self.witnesses = tuple(self._addresses)
        self.is_single_node = len(self.witnesses) == 1
        self._target = 0
        self.has_unknown_node = False
        self.on_unknown_ca: Callable[[], None] = lambda: None
        self.on_node_failure: Callable[[], None] = lambda: None
        self.loop: asyncio.AbstractEventLoop | None = None  # of the current or last channels

    @property
    def tls(self) -> bytes | None:
        """The trusted CA certificates as PEM, or None without TLS."""
        return self._tls

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses of the nodes, excluding former members and unreachable hints."""
        excluded = self._former | self._unreachable
        return tuple(each for each in self._addresses if each not in excluded)

    @property
    def target(self) -> Node:
        """The presumed leader, which receives the next request."""
        return self.node(self._addresses[self._target])

    @property
    def is_target_hinted(self) -> bool:
        """Whether another node has named the target as the leader."""
        return bool(self._referrer)

    @property
    def has_connections(self) -> bool:
        return bool(self._nodes)

    @property
    def has_slow_transfer(self) -> bool:
        return any(node.watch.is_slow for node in self._nodes.values())

    @property
    def nearby_connect_s(self) -> float:
        """The time in which a node accepts a connection, if it is about as near as the nearest."""
        times_s = [node.handshake_s for node in self._nodes.values() if node.handshake_s]
        return max(limits.CONNECT_HEAD_START_S, 2 * min(times_s, default=0.0))

    def addresses_after(self, address: str) -> tuple[str, ...]:
        """Returns the other nodes' addresses in round-robin order."""
        addresses = [each for each in self._addresses if each not in self._unreachable]
        position = addresses.index(address) if address in addresses else 0
        return tuple(
            each for each in addresses[position:] + addresses[:position] if each != address
        )

    async def connect(
        self,
        node: Node,
        timeout_s: float,
        alternatives: Sequence[str] | None = None,
        *,
        extra_s: float = 0.0,
    ) -> None:
        """Connects to `node`, unless one of `alternatives` (by default, any node) is much faster.

        `extra_s` extends the head start of `node`.

        Raises:
            NotConnected: The connection failed, or the caller should try another node first.
        """
        if len(self._addresses) == 1 or not node.is_connecting:
            await node.connect(timeout_s)
            return
        if alternatives is None:
            alternatives = self.addresses_after(node.address)
        connecting = asyncio.create_task(node.connect(timeout_s))
        overtaken = asyncio.create_task(self._wait_until_overtaken(node, alternatives, extra_s))
        try:
            await asyncio.wait((connecting, overtaken), return_when=asyncio.FIRST_COMPLETED)
            if not connecting.done() and overtaken.result() and node.is_connecting:
                raise node.not_connected_error("has not accepted a connection yet")
            await connecting
        finally:
            _discard([connecting, overtaken])

    async def _wait_until_overtaken(
        self, node: Node, alternatives: Sequence[str], extra_s: float
    ) -> bool:
        """Waits until another node is connected, and `node` has had twice as long to connect.

        Returns False if no other node accepts a connection.
        """
        head_start_s = limits.CONNECT_HEAD_START_S
        if self.is_target_hinted and node is self.target:
            # The other nodes will probably name this node again, so ask them less and less often.
            await asyncio.sleep(min(head_start_s + node.connecting_s, limits.QUICK_CONNECT_S))
        else:
            await asyncio.sleep(head_start_s + extra_s - node.connecting_s)
        others = [
            asyncio.create_task(self.node(each).connect(limits.CONNECT_TIMEOUT_S))
            for each in alternatives
        ]
        try:
            pending = set(others)
            while pending:
                done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                if any(each.exception() is None for each in done):
                    await asyncio.sleep(self.nearby_connect_s + extra_s - node.connecting_s)
                    return True
            return False
        finally:
            _discard(others)

    def node(self, address: str) -> Node:
        """Returns the pooled node for an address, creating it on first use."""
        node = self._nodes.get(address)
        if node is None:
            self.loop = asyncio.get_running_loop()
            fork_safety.register(self)
            name = self._names.get(address, "")
            node = Node(address, self._tls, self._connection_lost, name, self.on_unknown_ca)
            self._nodes[address] = node
        return node

    def node_with_tls_name(self, address: str, name: str) -> Node:
        """Returns a connection outside the pool to a node whose TLS certificate must have the name
        `name`.

        Raises:
            ConfigurationError: The address is invalid.
        """
        require_address(address)
        fork_safety.register(self)
        return Node(address, self._tls, name=name)

    def update_members(self, places: Mapping[str, str]) -> None:
        """Updates the pool with the current members' addresses and TLS names.

        Args:
            places: Maps the addresses of a majority of the voters to their certificate names.
        """
        target = self._addresses[self._target]
        own = [each for each in self._addresses if each not in places]
        self._former = frozenset(own)
        self._unreachable.difference_update(places)
        self._names |= {each: name for each, name in places.items() if each not in self._addresses}
        self._addresses = [*places, *own][: limits.MAX_ENDPOINTS]
        is_there = target in self._nodes and target in self._addresses
        self._target = self._addresses.index(target) if is_there else 0
        self.witnesses = tuple(places)
        self.is_single_node = len(places) == 1

    def add_endpoints(self, addresses: Iterable[str]) -> None:
        """Adds configured addresses to the round robin."""
        for address in filter(_is_address, addresses):
            if address not in self._addresses and len(self._addresses) < limits.MAX_ENDPOINTS:
                self._addresses.append(address)
                self.configured |= {address}
                self.has_unknown_node = True

    def update_cas(self, tls: Callable[[bytes], bytes]) -> None:
        """Updates the trusted CA certificates by calling `tls`, and reconnects if they have
        changed.
        """
        found = None if self._tls is None else tls(self._tls)
        if found == self._tls:
            return
        self._tls = found
        for node in self._nodes.values():
            node.open(found)

    def drop_connections(self) -> None:
        """Drops all connections. New ones are opened on demand."""
        for node in self._nodes.values():
            with suppress(RuntimeError):  # its event loop is closed
                node.drop_connections()
        self._nodes = {}

    def on_unresponsive(self, node: Node) -> None:
        """Replaces the connection to a node that has stopped responding."""
        if self._nodes.get(node.address) is node:
            node.replace()

    def _connection_lost(self, lost: Node) -> None:
        """Drops the other idle connections after one is lost, because they may be dead too."""
        for node in list(self._nodes.values()):
            if node is not lost and node.is_idle:
                del self._nodes[node.address]
                node.drop_connections()

    def on_failure(self, node: Node) -> None:
        """Switches to the next node if `node` is the presumed leader."""
        self.on_node_failure()
        addresses, address = self._addresses, node.address
        if addresses[self._target] != address:
            return
        is_hint = address not in self.configured and address not in self.witnesses
        if is_hint and not node.has_connected:
            self._unreachable.add(address)
        after = addresses.index(self._referrer if self._referrer in addresses else address) + 1
        others = (each for each in addresses[after:] + addresses[:after] if each != address)
        chosen = next((each for each in others if each not in self._unreachable), address)
        self._target, self._referrer = addresses.index(chosen), ""
        if chosen in self._nodes and (self.is_single_node or chosen not in self.witnesses):
            self._nodes[chosen].try_another()

    def switch(self, former: Node, node: Node) -> None:
        """Makes `node` the presumed leader, if `former` still is."""
        if self._addresses[self._target] == former.address and node.address in self._addresses:
            self._target = self._addresses.index(node.address)
            self._referrer = ""

    def follow_leader_hint(self, node: Node, hint: wire.LeaderHint | None) -> bool:
        """Follows a NOT_LEADER response's hint, and returns whether it was usable."""
        if self._nodes.get(node.address) is node:
            node.follow_leader_hint()
        if hint is None or not _is_address(hint.address) or hint.address == node.address:
            self.on_failure(node)
            return False
        if hint.address not in self._addresses:
            if len(self._addresses) >= limits.MAX_ENDPOINTS:
                self.on_failure(node)
                return False
            self._addresses.append(hint.address)
            self.has_unknown_node = True
        if self._addresses[self._target] == node.address:
            self._target = self._addresses.index(hint.address)
            self._referrer = self._referrer or node.address
            self._unreachable.discard(hint.address)
        return True

    async def close(self) -> None:
        nodes, self._nodes = list(self._nodes.values()), {}
        for node in nodes:
            await node.close()


def _discard(tasks: Sequence[asyncio.Task[object]]) -> None:
    """Cancels tasks, and keeps asyncio from logging the errors of those that have failed."""
    for task in tasks:
        if not task.cancel() and not task.cancelled():
            task.exception()


def require_address(address: str) -> None:
    scheme, is_url, place = address.partition("://")
    if is_url and scheme.lower() in {"http", "https"}:
        raise ConfigurationError(
            f"Invalid endpoint: {address!r} is a URL.",
            advice=f"Write it as host:port: {place.partition('/')[0]}.",
        )
    if not _is_address(address):
        raise ConfigurationError(
            f"Invalid endpoint: {address!r}.",
            advice="Write it as host:port, such as 127.0.0.1:7401.",
        )


def _is_address(address: str) -> bool:
    host, separator, port = address.rpartition(":")
    return bool(separator and host) and port.isascii() and port.isdigit() and 0 < int(port) < 65536
