"""The peer port, which serves direct TLS connections and relays gRPC.

The connecting side speaks first, and its first bytes determine the route:

1. A valid *proof* from a peer (handshake.py) starts a direct connection: a TLS handshake on a
   thread, then a hello. Each peer is rate-limited, so that none can delay the others.
2. An *unverified proof* starts a direct connection too, because one of the two nodes may have
   missed a key change. The certificate then decides, and an unknown node learns that it is unknown.
   These handshakes have a thread of their own.
3. *TLS* is relayed to the gRPC server on the loopback interface, which requires a cluster
   certificate. Log repairs and node recoveries connect this way.
4. *Anything else* is closed.

Anyone can take the second and third routes, so they share a rate limit for each host.

A silent connection normally stays in the OS's accept queue. If the OS delivers it anyway, it waits
in a bounded list that evicts the oldest. An unauthenticated host thus costs the event loop only
microseconds per connection, and cannot displace a peer.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from typing import Final

import structlog

from tallystick_ledger.signing.peer_handshake import PREFACE, PROOF_BYTES, claimed_sender
from tallystick_node.capacities import SharedCapacity
from tallystick_node.errors import AddressTakenError
from tallystick_node.limits import (
    MAX_PEER_DIALS,
    MAX_SILENT_PEERS,
    MAX_UNPROVEN_PEER_CONNECTIONS,
    PEER_HANDSHAKE_TIMEOUT_MS,
)
from tallystick_node.listener import Listener
from tallystick_node.peers.accepted_connection import AcceptedConnection
from tallystick_node.peers.certificates import TlsContexts
from tallystick_node.peers.direct_connections import keep_alive
from tallystick_node.peers.handshake import Handshakes
from tallystick_node.peers.tls import OF_PEERS, OF_STRANGERS, start_tls

_log = structlog.get_logger(__name__)

_HANDSHAKE_S: Final = PEER_HANDSHAKE_TIMEOUT_MS / 1000
_TLS_HANDSHAKE: Final = b"\x16"


class PeerPort:
    """Routes each connection to the peer port according to its first bytes.

    Use only on the event loop.
    """

    def __init__(
        self,
        certificates: TlsContexts,
        proofs: Handshakes,
        grpc_port: int,
        make_link: Callable[[], AcceptedConnection],
    ) -> None:
        """Creates the port without opening it.

        `grpc_port` is on the loopback interface. `make_link` creates a direct connection's server
        side.
        """
        self._certificates = certificates
        self._proofs = proofs
        self._grpc_port = grpc_port
        self._make_link = make_link
        self._listener = Listener(self._route_connection)
        self._silent: dict[socket.socket, str] = {}  # mapped to their hosts, oldest first
        self._dials: Counter[int] = Counter()  # recent connections, by Raft id
        self._visitors = SharedCapacity(MAX_UNPROVEN_PEER_CONNECTIONS)
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self, address: str) -> int:
        """Starts listening on `address` and returns the bound port.

        Raises:
            AddressTakenError: The address is in use or is not local.
        """
        try:
            return self._listener.open(address)
        except OSError as error:
            raise AddressTakenError("listen_peer", address) from error

    async def stop(self) -> None:
        """Stops listening and aborts the connections that are still being set up."""
        self._listener.close()
        loop = asyncio.get_running_loop()
        for each in self._silent:
            loop.remove_reader(each)
            each.close()
        self._silent.clear()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _route_connection(self, connection: socket.socket, host: str) -> None:
        """Peeks at a connection's first bytes and accepts, relays or closes it."""
        try:
            beginning = connection.recv(PROOF_BYTES, socket.MSG_PEEK)
        except BlockingIOError:
            self._wait(connection, host)
        except OSError:
            connection.close()
        else:
            peer = self._proofs.verify_sender(beginning)
            if peer and self._within_dial_rate_limit(peer):
                self._start_task(self._link(connection, OF_PEERS))
            elif not peer and claimed_sender(beginning) and self._within_host_rate_limit(host):
                self._start_task(self._link(connection, OF_STRANGERS))
            elif beginning.startswith(_TLS_HANDSHAKE) and self._within_host_rate_limit(host):
                self._start_task(self._relay(connection))
            else:
                connection.close()

    def _wait(self, connection: socket.socket, host: str) -> None:
        """Waits for a connection's first bytes. If too many connections are waiting, closes the
        oldest.
        """
        loop = asyncio.get_running_loop()
        self._silent[connection] = host
        loop.add_reader(connection, self._on_readable, connection)
        loop.call_later(_HANDSHAKE_S, self._close_if_silent, connection)
        if len(self._silent) > MAX_SILENT_PEERS:
            self._close_if_silent(next(iter(self._silent)))

    def _on_readable(self, connection: socket.socket) -> None:
        asyncio.get_running_loop().remove_reader(connection)
        self._route_connection(connection, self._silent.pop(connection))

    def _close_if_silent(self, connection: socket.socket) -> None:
        if connection in self._silent:
            del self._silent[connection]
            asyncio.get_running_loop().remove_reader(connection)
            connection.close()

    def _within_dial_rate_limit(self, peer: int) -> bool:
        """Returns whether `peer` is within its rate limit for direct connections."""
        if self._dials[peer] == MAX_PEER_DIALS:
            return False
        self._dials[peer] += 1
        asyncio.get_running_loop().call_later(_HANDSHAKE_S, self._dials.subtract, (peer,))
        return True

    def _within_host_rate_limit(self, host: str) -> bool:
        name = f"ipv6:[{host}]:0" if ":" in host else f"ipv4:{host}:0"
        if not self._visitors.try_acquire(name, 1):
            return False
        # By then, the connection is either authenticated or closed.
        asyncio.get_running_loop().call_later(_HANDSHAKE_S, self._visitors.release, name, 1)
        return True

    def _start_task(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _link(self, connection: socket.socket, handshakes: Executor) -> None:
        """Completes the TLS handshake and hello of a direct connection, with a timeout."""
        accepted = self._make_link()
        try:
            async with asyncio.timeout(_HANDSHAKE_S):
                connection.recv(PROOF_BYTES)
                connection.send(PREFACE)
                keep_alive(connection)
                context = self._certificates.for_inbound_peers()
                await start_tls(connection, accepted.link, context, handshakes=handshakes)
                await accepted.admitted.wait()
        except OSError as error:  # includes ssl.SSLError and TimeoutError
            _log.debug("failed to open a direct peer connection", why=str(error))
        finally:
            if not accepted.admitted.is_set():
                accepted.link.close()
                connection.close()

    async def _relay(self, connection: socket.socket) -> None:
        """Relays a connection to the internal gRPC server on the loopback interface."""
        loop, inner = asyncio.get_running_loop(), _RelayDirection()
        try:
            grpc, _ = await loop.create_connection(lambda: inner, "127.0.0.1", self._grpc_port)
        except OSError:  # this node is stopping
            connection.close()
            return
        # gRPC sends nothing until it receives data, so `inner` is set up in time.
        inner.way_out, _ = await loop.connect_accepted_socket(
            lambda: _RelayDirection(grpc), connection
        )
        if grpc.is_closing():
            inner.way_out.close()


class _RelayDirection(asyncio.Protocol):
    """One direction of a TCP relay, with backpressure."""

    def __init__(self, way_out: asyncio.Transport | None = None) -> None:
        self.way_out = way_out

    def data_received(self, data: bytes) -> None:
        if self.way_out is not None:
            self.way_out.write(data)

    def pause_writing(self) -> None:
        if self.way_out is not None and not self.way_out.is_closing():
            self.way_out.pause_reading()

    def resume_writing(self) -> None:
        if self.way_out is not None and not self.way_out.is_closing():
            self.way_out.resume_reading()

    def connection_lost(self, _: Exception | None) -> None:
        if self.way_out is not None:
            self.way_out.close()
