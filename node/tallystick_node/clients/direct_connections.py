"""Links of the SDK: small messages of envelopes over plain TLS, beside gRPC.

Theory of operation
-------------------
gRPC takes both ends longer than a small payment itself. So a stream of messages tells the SDK of
this port (`LINKS_KEY`), and whoever can reach it sends its small messages there. All else goes over
gRPC, as all clients do that know no links.

Both ends send messages as nodes do among themselves (peers/direct_connections.py): envelopes one
way, and a `SubmitResponse` for each the other way, in their order. TLS shows the node's
certificate; a client has none, and is known by its signatures only.

What a client may do is bounded as on the client port (port.py):

1. a host has at most half of the links that are free, and its messages count against the
   connection's share of the pipeline;
2. while `STREAM_WINDOW` messages are unanswered, nothing is read;
3. a link ends whose message does not arrive in time, that takes no answers, delivered too many bad
   signatures, is silent for `STREAM_IDLE_S`, or is as old as a connection may be.
"""

import asyncio
import socket
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import structlog

from tallystick_node.fair_queue import Room
from tallystick_node.launch import client_links
from tallystick_node.limits import (
    HANDSHAKE_TIMEOUT_MS,
    MAX_CONNECTION_AGE_MS,
    MAX_UNTAKEN_BYTES,
    REQUEST_TIMEOUT_S,
    STOP_GRACE_S,
    STREAM_IDLE_S,
    STREAM_WINDOW,
)
from tallystick_node.listener import Listener
from tallystick_node.peers.certificates import LinkCertificates
from tallystick_node.peers.direct_connections import DirectConnection, keep_alive
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.tls import secure
from tallystick_node.writing.pipeline import Pipeline
from tallystick_node.writing.submission import Submission
from tallystick_proto.transport.wire import (
    MAX_LINK_MESSAGE_BYTES,
    SubmitResponse,
    encode_submit_response,
)

_log = structlog.get_logger(__name__)

_MS: Final = 1000


class DirectConnections:
    """The port. Belongs to the event loop.

    Attributes:
        port: Where it is; 0 while it is closed.
    """

    port = 0

    def __init__(self, identity: NodeIdentity, pipeline: Pipeline) -> None:
        """Makes it; `open` opens it."""
        self._identity = identity
        self._pipeline = pipeline
        self._listener = Listener(self._take)
        self._room = Room(client_links(), client_links())
        self._tasks: set[asyncio.Task[None]] = set()
        self._clients: set[_Client] = set()
        self._handshakes = ThreadPoolExecutor(max_workers=1, thread_name_prefix="client links")

    def open(self, address: str) -> None:
        """Listens on host:port.

        Raises:
            OSError: The address is taken or not this machine's.
        """
        self._certificates = LinkCertificates(self._identity)
        self.port = self._listener.open(address)
        _log.info("port for links of clients open", address=address, port=self.port)

    async def close(self) -> None:
        """Closes it, and all links; what was taken is answered, as on the client port."""
        self.port = 0
        self._listener.close()
        for client in tuple(self._clients):
            client.retire()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=STOP_GRACE_S)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._handshakes.shutdown(wait=False, cancel_futures=True)

    def _take(self, connection: socket.socket, host: str) -> None:
        try:
            port = connection.getpeername()[1]
        except OSError:  # it has gone
            connection.close()
            return
        name = f"ipv6:[{host}]:{port}" if ":" in host else f"ipv4:{host}:{port}"
        if not self._room.take(name, 1):
            connection.close()
            return
        task = asyncio.get_running_loop().create_task(self._serve(connection, name))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: self._room.give_back(name, 1))

    async def _serve(self, connection: socket.socket, name: str) -> None:
        client = _Client(self._pipeline, name)
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_MS / _MS):
                keep_alive(connection)
                context = self._certificates.serving()
                await secure(connection, client.link, context, handshakes=self._handshakes)
        except OSError as error:  # ssl.SSLError and TimeoutError are some
            _log.debug("a link of a client was not opened", why=str(error))
            connection.close()
            return
        self._clients.add(client)
        try:
            await client.until_over()
        finally:
            self._clients.discard(client)
            client.end()


class _Client:
    """The node's end of a link."""

    def __init__(self, pipeline: Pipeline, name: str) -> None:
        self.link = DirectConnection(self._take, MAX_LINK_MESSAGE_BYTES)
        self._pipeline = pipeline
        self._name = name
        self._unanswered: deque[Submission | SubmitResponse] = deque()
        self._waiting: deque[bytes] = deque()
        self._is_refusing = False
        self._window = STREAM_WINDOW
        self._taken = 0

    async def until_over(self) -> None:
        """Returns once it has ended, or should."""
        loop = asyncio.get_running_loop()
        opened_s = heard_s = loop.time()
        before: tuple[int, int] | None = None
        while not self.link.ended.done():
            await asyncio.wait((self.link.ended,), timeout=REQUEST_TIMEOUT_S)
            now, now_s = (self._taken, self.link.waiting_bytes), loop.time()
            if now != before or self._unanswered:
                heard_s = now_s
            elif self.link.is_receiving or self.link.waiting_bytes:
                return
            before = now
            if now_s - opened_s > MAX_CONNECTION_AGE_MS / _MS:
                self.retire()
            if now_s - heard_s > STREAM_IDLE_S:
                return

    def retire(self) -> None:
        """Takes nothing more, and ends once all that was taken is answered."""
        self._window = 0
        self._answer()

    def end(self) -> None:
        """Ends it; what was not ordered yet need not be."""
        self.link.close()
        for each in self._unanswered:
            if isinstance(each, Submission):
                each.abandoned = True
        self._unanswered.clear()
        self._waiting.clear()

    def _take(self, message: bytes) -> None:
        """A message has come; what was read with those of a full window waits."""
        self._taken += 1
        self._waiting.append(message)
        self._go_on()

    def _go_on(self) -> None:
        """Takes messages until the window is full, or one is refused: then others get a turn."""
        while self._waiting and len(self._unanswered) < self._window and not self._is_refusing:
            if self._pipeline.is_barred(self._name):
                self.end()
                return
            taken = self._pipeline.take(self._waiting.popleft(), self._name, at_once=True)
            self._unanswered.append(taken)
            if isinstance(taken, Submission):
                taken.on_executed = self._send_early
                taken.reply.add_done_callback(self._answer)
            else:
                self._is_refusing = True
                asyncio.get_running_loop().call_soon(self._refuse)
        if self._waiting or len(self._unanswered) >= self._window:
            self.link.pause()
        else:
            self.link.resume()

    def _refuse(self) -> None:
        self._is_refusing = False
        self._answer()

    def _answer(self, _: object = None) -> None:
        """Sends answers, and takes as many more messages."""
        self._send_answers()
        is_over = not (self._window or self._unanswered)
        if is_over or self.link.waiting_bytes > MAX_UNTAKEN_BYTES:
            self.end()
        else:
            self._go_on()

    def _send_early(self) -> None:
        """Called by who applies, whom no client's connection may stop."""
        try:
            self._send_answers()
        except Exception:  # noqa: BLE001 - it is logged, and costs only this link
            _log.exception("a link of a client cannot be answered")
            self.end()

    def _send_answers(self) -> None:
        """Sends all whose turn it is."""
        while self._unanswered:
            first = self._unanswered[0]
            if isinstance(first, Submission):
                if not first.reply.done():
                    break
                first = first.reply.result()
            self._unanswered.popleft()
            self.link.send(encode_submit_response(first))
