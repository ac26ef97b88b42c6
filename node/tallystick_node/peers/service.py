"""The server side of the peer protocol, `tallystick.v1.Peer`.

Peer streams are direct TLS connections. peer_listener.py routes them, and inbound_streams.py
authenticates them. A stream is read only as fast as the replica accepts its frames. While a peer's
backlog is too large, reading pauses and TCP blocks the sender. The OS gives up after 15 s
(`keep_alive` in direct_connections.py); the peer then reconnects and Raft resends the lost
messages.

Two calls use gRPC. A stopped peer with a corrupt log requests single entries (repair.py). A peer
that has lost its directory sends a signed recovery (node_recovery.py).
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NoReturn

import grpc
import structlog
from grpc import aio

from tallystick_node.archive_jobs import ArchiveJob
from tallystick_node.errors import ArchiveNeededError, DamagedLogError, RecoveryRefusedError
from tallystick_node.peers.accepted_connection import AcceptedConnection
from tallystick_node.peers.certificates import TlsContexts, server_credentials
from tallystick_node.peers.handshake import Handshakes
from tallystick_node.peers.health_probes import HealthProbe
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.inbound_streams import InboundCallbacks, InboundStreams
from tallystick_node.peers.node_recovery import RecoveryHandler
from tallystick_node.peers.peer_listener import PeerPort
from tallystick_node.peers.wire import (
    ENTRY,
    LISTEN_OPTIONS,
    RECOVER,
    REFUSAL_KEY,
    SERVICE,
    Hello,
    PeerRefusalError,
    Refusal,
)
from tallystick_node.storage.row_encoding import KEY_BYTES, index_of_key

_log = structlog.get_logger(__name__)

Context = aio.ServicerContext[bytes, bytes]

_CERTIFICATE_KEY: Final = "x509_pem_cert"


class PeerServer:
    """Serves peers over direct TLS connections and gRPC.

    Use only on the event loop.
    """

    def __init__(
        self,
        identity: NodeIdentity,
        certificates: TlsContexts,
        proofs: Handshakes,
        inbound_streams: InboundStreams,
        callbacks: InboundCallbacks,
        payload_of: Callable[[int], bytes | None],
        health_probe: Callable[[], HealthProbe],
        signed: Callable[[int], Awaitable[bytes]],
        recoveries: RecoveryHandler,
    ) -> None:
        """Creates the server without opening its port.

        `payload_of` returns the payload at a log index, or None past the end of the log.
        `health_probe` answers a health probe, and `signed` returns a signed checkpoint for a tree
        size.
        """
        self._identity = identity
        self._certificates = certificates
        self._proofs = proofs
        self._inbound_streams = inbound_streams
        self._callbacks = callbacks
        self._payload_of = payload_of
        self._vitals_of = health_probe
        self._signed = signed
        self._recoveries = recoveries
        self._server: aio.Server | None = None
        self._port: PeerPort | None = None
        self._archive_read: asyncio.Task[bytes | None] | None = None

    async def start(self, address: str) -> int:
        """Starts the gRPC server and the peer port, and returns the bound port.

        Raises:
            AddressTakenError: The address is in use or is not local.
        """
        server = aio.server(options=LISTEN_OPTIONS)
        server.add_generic_rpc_handlers(
            (
                grpc.method_handlers_generic_handler(
                    SERVICE,
                    {
                        ENTRY: grpc.unary_unary_rpc_method_handler(self._serve_entry),
                        RECOVER: grpc.unary_unary_rpc_method_handler(self._recover),
                    },
                ),
            )
        )
        credentials = server_credentials(self._identity)
        grpc_port = server.add_secure_port("127.0.0.1:0", credentials)
        port = PeerPort(self._certificates, self._proofs, grpc_port, self._make_connection)
        found = await port.start(address)
        await server.start()
        self._server, self._port = server, port
        return found

    async def stop(self) -> None:
        """Closes all inbound streams and stops listening."""
        self._inbound_streams.close_all()
        if self._port is not None:
            await self._port.stop()
        if self._server is not None:
            await self._server.stop(grace=None)

    def _make_connection(self) -> AcceptedConnection:
        return AcceptedConnection(
            self._inbound_streams, self._callbacks, lambda: self._vitals_of().encode(), self._signed
        )

    async def _serve_entry(self, key: bytes, context: Context) -> bytes:
        await self._authenticate(context)
        if len(key) != KEY_BYTES:
            await _refuse(context, Refusal.BAD_FRAME, "invalid log index: expected 8 bytes")
        index = index_of_key(key)
        try:
            payload = await self._read_entry(index)
        except DamagedLogError:
            # Not fatal, unlike when this node needs the entry itself: the requester is already
            # down, and losing a second node would stop the ledger.
            _log.exception("an entry that a peer asked for is damaged here, too", index=index)
            await context.abort(grpc.StatusCode.DATA_LOSS, "the entry is corrupt on this node too")
        if payload is None:
            await context.abort(
                grpc.StatusCode.NOT_FOUND, "entry not found: this node's log ends before that index"
            )
        return payload

    async def _read_entry(self, index: int) -> bytes | None:
        """Reads a payload, also from the archive: a peer may need it to repair a segment."""
        read = partial(self._payload_of, index)
        try:
            return await asyncio.to_thread(read)
        except ArchiveNeededError:
            if self._archive_read is not None and not self._archive_read.done():
                raise  # one at a time, because the archive may hang
        self._archive_read = asyncio.create_task(ArchiveJob(read).run())
        return await asyncio.shield(self._archive_read)

    async def _recover(self, request: bytes, context: Context) -> bytes:
        """Handles Recover, which checks the caller's certificate but not its incarnation."""
        try:
            peer = self._inbound_streams.identify(_caller_certificate(context))
            return await self._recoveries.handle_request(peer, request)
        except PeerRefusalError as error:
            await _refuse(context, error.refusal, error.detail)
        except RecoveryRefusedError as error:
            await _refuse(context, Refusal.RECOVERY, str(error))

    async def _authenticate(self, context: Context) -> int:
        """Authenticates a call and returns the peer's Raft id, or aborts the call."""
        hello = Hello.read(context.invocation_metadata())
        try:
            return await self._inbound_streams.admit(_caller_certificate(context), hello)
        except PeerRefusalError as error:
            await _refuse(context, error.refusal, error.detail)


def _caller_certificate(context: Context) -> bytes:
    """Returns the caller's PEM certificate, or b"" if there is none."""
    return bytes(next(iter(context.auth_context().get(_CERTIFICATE_KEY, ())), b""))


async def _refuse(context: Context, refusal: str, detail: str) -> NoReturn:
    await context.abort(grpc.StatusCode.FAILED_PRECONDITION, detail, ((REFUSAL_KEY, refusal),))
    raise RuntimeError("context.abort() returned instead of raising")
