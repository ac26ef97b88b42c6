"""The peer port's socket: tells links from gRPC by their first bytes.

Theory of operation
-------------------
Whoever connects speaks first. What it says decides at once what it is:

1. *A proof* that another node makes (handshake.py) begins a link: TLS follows, with the handshake
   on a thread, then a hello. Each node may begin so many in the time that a handshake gets, so none
   keeps the others waiting.
2. *TLS* is handed on, byte by byte, to gRPC's own port on the loopback interface, which asks for a
   certificate of the cluster: nodes of earlier releases come like this, and repairs. Strangers can,
   too, so each host may do it so many times in the time that gRPC gives a handshake.
3. *Anything else* is closed.

A connection that says nothing stays with the operating system. Where that hands it on all the same,
it waits here, among a bounded number, of which the oldest goes first. So a stranger costs the event
loop some microseconds, whatever it does, and takes no node's place.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Coroutine
from typing import Final

import structlog

from tallystick_ledger.signing.peer_handshake import PREFACE, PROOF_BYTES
from tallystick_node.errors import AddressTakenError
from tallystick_node.fair_queue import Room
from tallystick_node.limits import (
    MAX_PEER_DIALS,
    MAX_PEER_VISITORS,
    MAX_SILENT_PEERS,
    PEER_HANDSHAKE_TIMEOUT_MS,
)
from tallystick_node.listener import Listener
from tallystick_node.peers.accepted_connection import AcceptedConnection
from tallystick_node.peers.certificates import LinkCertificates
from tallystick_node.peers.direct_connections import keep_alive
from tallystick_node.peers.handshake import Handshakes
from tallystick_node.peers.tls import secure

_log = structlog.get_logger(__name__)

_HANDSHAKE_S: Final = PEER_HANDSHAKE_TIMEOUT_MS / 1000
_TLS_HANDSHAKE: Final = b"\x16"


class PeerPort:
    """Listens. Belongs to the event loop."""

    def __init__(
        self,
        certificates: LinkCertificates,
        proofs: Handshakes,
        grpc_port: int,
        make_link: Callable[[], AcceptedConnection],
    ) -> None:
        """Make it; `start` opens the port.

        Args:
            certificates: for links.
            proofs: tell nodes from strangers.
            grpc_port: where gRPC listens on the loopback interface.
            make_link: makes the dialled end of a link.
        """
        self._certificates = certificates
        self._proofs = proofs
        self._grpc_port = grpc_port
        self._make_link = make_link
        self._listener = Listener(self._hear)
        self._silent: dict[socket.socket, str] = {}  # and their hosts, in the order of their coming
        self._dials: Counter[int] = Counter()  # of late, by Raft id
        self._visitors = Room(MAX_PEER_VISITORS, MAX_PEER_VISITORS)
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self, address: str) -> int:
        """Listen on host:port; returns the port.

        Raises:
            AddressTakenError: the address is taken or not this machine's.
        """
        try:
            return self._listener.open(address)
        except OSError as error:
            raise AddressTakenError("listen_peer", address) from error

    async def stop(self) -> None:
        """Close the port, and what has not become a link."""
        self._listener.close()
        loop = asyncio.get_running_loop()
        for each in self._silent:
            loop.remove_reader(each)
            each.close()
        self._silent.clear()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _hear(self, connection: socket.socket, host: str) -> None:
        """Look at how a connection begins, if it has."""
        try:
            beginning = connection.recv(PROOF_BYTES, socket.MSG_PEEK)
        except BlockingIOError:
            self._wait(connection, host)
        except OSError:
            connection.close()
        else:
            peer = self._proofs.dialler(beginning)
            if peer and self._may_dial(peer):
                self._begin(self._link(connection))
            elif beginning.startswith(_TLS_HANDSHAKE) and self._may_visit(host):
                self._begin(self._relay(connection))
            else:
                connection.close()

    def _wait(self, connection: socket.socket, host: str) -> None:
        """Let a silent connection wait for its first bytes."""
        loop = asyncio.get_running_loop()
        self._silent[connection] = host
        loop.add_reader(connection, self._speaks, connection)
        loop.call_later(_HANDSHAKE_S, self._send_away, connection)
        if len(self._silent) > MAX_SILENT_PEERS:
            self._send_away(next(iter(self._silent)))

    def _speaks(self, connection: socket.socket) -> None:
        asyncio.get_running_loop().remove_reader(connection)
        self._hear(connection, self._silent.pop(connection))

    def _send_away(self, connection: socket.socket) -> None:
        """End a connection if it is still silent."""
        if connection in self._silent:
            del self._silent[connection]
            asyncio.get_running_loop().remove_reader(connection)
            connection.close()

    def _may_dial(self, peer: int) -> bool:
        """Whether a node has handshakes left."""
        if self._dials[peer] == MAX_PEER_DIALS:
            return False
        self._dials[peer] += 1
        asyncio.get_running_loop().call_later(_HANDSHAKE_S, self._dials.subtract, (peer,))
        return True

    def _may_visit(self, host: str) -> bool:
        """Whether a host has handshakes with gRPC left."""
        name = f"ipv6:[{host}]:0" if ":" in host else f"ipv4:{host}:0"
        if not self._visitors.take(name, 1):
            return False
        # By then gRPC has closed it, or knows it for a node.
        asyncio.get_running_loop().call_later(_HANDSHAKE_S, self._visitors.give_back, name, 1)
        return True

    def _begin(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _link(self, connection: socket.socket) -> None:
        """Take a link."""
        accepted = self._make_link()
        try:
            async with asyncio.timeout(_HANDSHAKE_S):
                connection.recv(PROOF_BYTES)
                connection.send(PREFACE)
                keep_alive(connection)
                await secure(connection, accepted.link, self._certificates.listening())
                await accepted.admitted.wait()
        except OSError as error:  # ssl.SSLError and TimeoutError are some
            _log.debug("a link was not opened", why=str(error))
        finally:
            if not accepted.admitted.is_set():
                accepted.link.close()
                connection.close()

    async def _relay(self, connection: socket.socket) -> None:
        """Hand a connection on to gRPC."""
        loop, inner = asyncio.get_running_loop(), _Pipe()
        try:
            grpc, _ = await loop.create_connection(lambda: inner, "127.0.0.1", self._grpc_port)
        except OSError:  # this node is stopping
            connection.close()
            return
        # gRPC says nothing before it has got something, and so not before `inner` is complete.
        inner.way_out, _ = await loop.connect_accepted_socket(lambda: _Pipe(grpc), connection)
        if grpc.is_closing():
            inner.way_out.close()


class _Pipe(asyncio.Protocol):
    """Hands on what one connection brings to another, no faster than that takes it."""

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
