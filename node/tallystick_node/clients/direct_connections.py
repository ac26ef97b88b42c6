"""Accepts envelopes from clients over direct TLS connections, bypassing gRPC.

For a small payment, gRPC costs both ends more time than the payment itself. Submit therefore
announces this port (`LINKS_KEY`), and an SDK that can reach it sends its small messages here. All
other traffic, and all other clients, use gRPC.

The framing is the same as between nodes (peers/direct_connections.py): envelopes in one direction,
and one `SubmitResponse` per message, in order, in the other. Only the node presents a TLS
certificate. Clients are authenticated by their envelopes' signatures.

The limits mirror those of the gRPC port (grpc_server.py):

1. A host gets at most half of the free connection slots, and messages count against the
   connection's share of the pipeline.
2. Reading pauses while the messages that await a response fill the window (stream_window.py).
3. A connection is closed if a message arrives too slowly, the client does not read its responses,
   it has sent too many invalid signatures, it is idle for `STREAM_IDLE_S`, or it reaches the
   maximum connection age.
"""

import asyncio
import socket
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import structlog

from tallystick_node.capacities import Pool, connection_name
from tallystick_node.clients.port_quotas import PortQuotas, Slot
from tallystick_node.clients.stream_window import StreamWindow
from tallystick_node.limits import (
    HANDSHAKE_TIMEOUT_MS,
    MAX_CONNECTION_AGE_MS,
    MAX_UNTAKEN_BYTES,
    REQUEST_TIMEOUT_S,
    STOP_GRACE_S,
    STREAM_IDLE_S,
)
from tallystick_node.listener import Listener
from tallystick_node.peers.certificates import TlsContexts
from tallystick_node.peers.direct_connections import DirectConnection, keep_alive
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.tls import start_tls
from tallystick_node.writing.pipeline import Pipeline
from tallystick_node.writing.submission import Submission
from tallystick_proto.transport.wire import (
    LINKS_KEY,
    LINKS_NODE_KEY,
    MAX_LINK_MESSAGE_BYTES,
    SubmitResponse,
    encode_submit_response,
)

_log = structlog.get_logger(__name__)

_MS: Final = 1000


class DirectConnections:
    """The server for clients' direct TLS connections. Use only on the event loop.

    `port` is 0 while closed.
    """

    port = 0

    def __init__(self, identity: NodeIdentity, pipeline: Pipeline) -> None:
        self._identity = identity
        self._pipeline = pipeline
        self._listener = Listener(self._accept)
        self._quotas = PortQuotas(pipeline.connections.capacities)
        self._tasks: set[asyncio.Task[None]] = set()
        self._clients: set[_ClientConnection] = set()
        self._handshakes = ThreadPoolExecutor(max_workers=1, thread_name_prefix="client TLS")

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        """The gRPC metadata that announces the port, and the node to expect there."""
        return (LINKS_KEY, str(self.port)), (LINKS_NODE_KEY, str(self._identity.raft_id))

    def open(self, address: str) -> None:
        """Starts listening on `address` and sets `port`.

        Raises:
            OSError: The address is in use or is not local.
        """
        self._certificates = TlsContexts(self._identity)
        self.port = self._listener.open(address)
        _log.info("listening for direct client connections", address=address, port=self.port)

    async def close(self) -> None:
        """Stops listening and closes connections after pending responses are sent."""
        self.port = 0
        self._listener.close()
        for client in tuple(self._clients):
            client.close_gracefully()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=STOP_GRACE_S)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._handshakes.shutdown(wait=False, cancel_futures=True)

    def _accept(self, connection: socket.socket, host: str) -> None:
        try:
            port = connection.getpeername()[1]
        except OSError:  # the client has already disconnected
            connection.close()
            return
        name = connection_name(host, port)
        slot = Slot(Pool.DIRECT_CONNECTIONS, name)
        if not self._quotas.try_acquire(slot):
            connection.close()
            return
        task = asyncio.get_running_loop().create_task(self._serve(connection, name))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: self._quotas.release(slot))

    async def _serve(self, connection: socket.socket, name: str) -> None:
        client = _ClientConnection(self._pipeline, name)
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_MS / _MS):
                keep_alive(connection)
                context = self._certificates.for_clients()
                await start_tls(connection, client.link, context, handshakes=self._handshakes)
        except OSError as error:  # includes ssl.SSLError and TimeoutError
            _log.debug("failed to open a direct client connection", why=str(error))
            connection.close()
            return
        self._clients.add(client)
        try:
            await client.wait_closed()
        finally:
            self._clients.discard(client)
            client.end()


class _ClientConnection:
    """One client's direct TLS connection. Responses are sent in request order."""

    def __init__(self, pipeline: Pipeline, name: str) -> None:
        self.link = DirectConnection(self._on_message, MAX_LINK_MESSAGE_BYTES)
        self._pipeline = pipeline
        self._name = name
        self._unanswered: deque[Submission | SubmitResponse] = deque()
        self._waiting: deque[bytes] = deque()
        self._is_refusing = False
        self._is_closing = False
        self._window = StreamWindow(MAX_LINK_MESSAGE_BYTES, pipeline.connections, name)
        self._taken = 0

    async def wait_closed(self) -> None:
        """Waits until the connection closes, stalls or has been idle for too long."""
        loop = asyncio.get_running_loop()
        opened_s = active_s = loop.time()
        before: tuple[int, int] | None = None
        while not self.link.ended.done():
            await asyncio.wait((self.link.ended,), timeout=REQUEST_TIMEOUT_S)
            now, now_s = (self._taken, self.link.waiting_bytes), loop.time()
            if now != before or self._unanswered:
                active_s = now_s
            elif self.link.is_receiving or self.link.waiting_bytes:
                return
            before = now
            if now_s - opened_s > MAX_CONNECTION_AGE_MS / _MS:
                self.close_gracefully()
            if now_s - active_s > STREAM_IDLE_S:
                return

    def close_gracefully(self) -> None:
        """Stops accepting requests and closes once pending responses have been sent."""
        self._is_closing = True
        self._flush_and_resume()

    def end(self) -> None:
        """Closes the connection and marks its pending submissions as abandoned."""
        self.link.close()
        for each in self._unanswered:
            if isinstance(each, Submission):
                each.abandoned = True
        self._unanswered.clear()
        self._waiting.clear()

    def _on_message(self, message: bytes) -> None:
        self._taken += 1
        self._waiting.append(message)
        self._submit_queued()

    def _submit_queued(self) -> None:
        """Submits queued messages up to the in-flight limit, and applies backpressure.

        Also stops after a rejected message, to yield to other connections.
        """
        while (
            self._waiting and self._window.has_room and not (self._is_refusing or self._is_closing)
        ):
            if self._pipeline.is_blocked(self._name):
                self.end()
                return
            message = self._waiting.popleft()
            self._window.add(len(message))
            taken = self._pipeline.enqueue(message, self._name, fast_path=True)
            self._unanswered.append(taken)
            if isinstance(taken, Submission):
                taken.on_executed = self._send_early
                taken.reply.add_done_callback(self._flush_and_resume)
            else:
                self._is_refusing = True
                asyncio.get_running_loop().call_soon(self._refuse)
        if self._waiting or self._is_closing or not self._window.has_room:
            self.link.pause()
        else:
            self.link.resume()

    def _refuse(self) -> None:
        self._is_refusing = False
        self._flush_and_resume()

    def _flush_and_resume(self, _: object = None) -> None:
        """Sends finished responses, then resumes reading or closes the connection."""
        self._send_responses()
        is_over = self._is_closing and not self._unanswered
        if is_over or self.link.waiting_bytes > MAX_UNTAKEN_BYTES:
            self.end()
        else:
            self._submit_queued()

    def _send_early(self) -> None:
        """Sends finished responses as soon as a block is applied. On an error, logs it and closes
        the connection instead of raising.
        """
        try:
            self._send_responses()
        except Exception:  # noqa: BLE001 - it is logged, and costs only this link
            _log.exception("failed to respond on a direct client connection")
            self.end()

    def _send_responses(self) -> None:
        """Sends responses in request order, up to the first unfinished one."""
        while self._unanswered:
            first = self._unanswered[0]
            if isinstance(first, Submission):
                if not first.reply.done():
                    break
                first = first.reply.result()
            self._unanswered.popleft()
            self._window.remove_oldest()
            self.link.send(encode_submit_response(first))
