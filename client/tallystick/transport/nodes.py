"""Connections to the ledger's nodes, and tracking of the current leader.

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

A connection can die silently. If a call times out and nothing else has arrived on its connection,
`Node` replaces it. Idle connections to other nodes are dropped too, because the same cause probably
killed them.

`connect` distinguishes "never sent" from "sent, response lost": bytes are sent only after it
returns, so only later failures leave an outcome unknown.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Generic, TypeVar, cast

import grpc
import grpc.aio
from google.protobuf.message import Message

from tallystick import limits
from tallystick.errors import ConfigurationError
from tallystick.transport import fork_safety
from tallystick.transport.direct_connection import DirectConnection, open_link
from tallystick.transport.grpc_channels import Trust, dial, proxy_advice, proxy_variable
from tallystick.transport.persistent_stream import PersistentStream, StreamUnavailable
from tallystick.transport.tls_failures import TlsFailure, tls_failure
from tallystick_ledger.signing.read_token import METADATA_KEY
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2, monitoring_pb2

Answer = TypeVar("Answer")
_Message = TypeVar("_Message", bound=Message)


@dataclass(frozen=True, slots=True)
class ReadMethod(Generic[Answer]):
    """A read RPC's response decoder and full method name. A read request's signed token covers that
    name.
    """

    path: str
    decode: Callable[[bytes], Answer]


def _read_method(answer: type[_Message], service: str = wire.SERVICE) -> ReadMethod[_Message]:
    """Returns the read RPC that has a given response type, such as `GetRowsResponse`."""
    name = answer.DESCRIPTOR.name.removesuffix("Response")
    return ReadMethod(f"/{service}/{name}", answer.FromString)


GET_ROWS: Final = _read_method(ledger_pb2.GetRowsResponse)
GET_ACCOUNTS: Final = _read_method(ledger_pb2.GetAccountsResponse)
GET_HOLDS: Final = _read_method(ledger_pb2.GetHoldsResponse)
GET_CHANNELS: Final = _read_method(ledger_pb2.GetChannelsResponse)
GET_LIMITS: Final = _read_method(ledger_pb2.GetLimitsResponse)
GET_KEYS: Final = _read_method(ledger_pb2.GetKeysResponse)
GET_NETTING: Final = _read_method(ledger_pb2.GetNettingResponse)
GET_CARDS: Final = _read_method(ledger_pb2.GetCardsResponse)
LIST_CARDS: Final = _read_method(ledger_pb2.ListCardsResponse)
LIST_PRICES: Final = _read_method(ledger_pb2.ListPricesResponse)
GET_NAMES: Final = _read_method(ledger_pb2.GetNamesResponse)
LIST_NAMES: Final = _read_method(ledger_pb2.ListNamesResponse)
GET_MANDATES: Final = _read_method(ledger_pb2.GetMandatesResponse)
GET_CLAIMS: Final = _read_method(ledger_pb2.GetClaimsResponse)
GET_DISPUTES: Final = _read_method(ledger_pb2.GetDisputesResponse)
GET_GRANTS: Final = _read_method(ledger_pb2.GetGrantsResponse)
GET_ENVELOPE: Final = _read_method(ledger_pb2.GetEnvelopeResponse)
GET_STATUS: Final = _read_method(ledger_pb2.GetStatusResponse)
LIST_RECORDS: Final = _read_method(ledger_pb2.ListRecordsResponse)
GET_CHECKPOINT: Final = _read_method(ledger_pb2.GetCheckpointResponse)
GET_MEMBERS: Final = _read_method(ledger_pb2.GetMembersResponse)
GET_RECEIPT: Final = _read_method(ledger_pb2.GetReceiptResponse)
GET_LABELS: Final = _read_method(ledger_pb2.GetLabelsResponse)
LIST_OPERATOR_ACTS: Final = _read_method(ledger_pb2.ListOperatorActsResponse)
GET_ORDERS: Final = _read_method(ledger_pb2.GetOrdersResponse)
NAME_LOST: Final = _read_method(ledger_pb2.NameLostResponse)
GET_BLOCKS: Final = _read_method(ledger_pb2.GetBlocksResponse)
GET_EPOCH_SIGNATURE: Final = _read_method(ledger_pb2.GetEpochSignatureResponse)
LIST_READS: Final = _read_method(ledger_pb2.ListReadsResponse)
WATCH: Final = _read_method(ledger_pb2.WatchResponse)
_MONITORING: Final = "tallystick.v1.Monitoring"
GET_HEALTH: Final = _read_method(monitoring_pb2.GetHealthResponse, _MONITORING)
REPORT_BACKUP: Final = _read_method(monitoring_pb2.ReportBackupResponse, _MONITORING)


def _read_metadata(token: bytes | None) -> tuple[tuple[str, bytes], ...] | None:
    return None if token is None else ((METADATA_KEY, token),)


class NotConnected(Exception):  # noqa: N818 - a public name; never leaves the SDK
    """The connection to a node failed, so nothing was sent.

    Attributes:
        advice: A suggested fix if the cause is known, or else empty.
    """

    def __init__(self, message: str, advice: str = "") -> None:
        super().__init__(message)
        self.advice = advice


class Node:
    """The connections to one node: its gRPC channel, persistent stream and direct TLS connection.

    Use it only from the event loop that first uses it. A call in progress keeps its connection even
    if the channel is replaced.

    Attributes:
        has_connected: Whether the address has ever accepted a connection.
    """

    def __init__(
        self,
        address: str,
        credentials: Trust,
        lost: Callable[["Node"], None] = lambda _: None,
        name: str = "",
        on_unknown_ca: Callable[[], None] = lambda: None,
    ) -> None:
        """Creates the channel without connecting.

        Args:
            address: The node's `host:port`.
            credentials: The trusted CAs. Direct connections require them as PEM.
            lost: Called when the connection is found to be dead.
            name: See `dial`.
            on_unknown_ca: Called if the certificate is from an unknown CA.
        """
        self.address = address
        self._tls = credentials
        self._name = name
        self._lost = lost
        self._on_unknown_ca = on_unknown_ca
        self.has_connected = False
        self._was_unhelpful = False  # it reported on this channel that it has no lead or quorum
        self._channel = dial(address, credentials, name)
        self._line = PersistentStream(self.submit_stream, self._on_direct_port)
        self._link: DirectConnection | None = None
        self._link_name = ""  # the node name that the direct connection verified, if any
        self._linking: asyncio.Task[None] | None = None
        self._no_links_until_s = -math.inf
        self._waiting = 0  # calls in progress
        self._silent_since_s = math.inf  # since when calls have waited without any response
        self._patience_s = limits.SILENCE_S

    async def submit(
        self,
        message: bytes,
        *,
        timeout: float,  # noqa: ASYNC109 - its name in gRPC
    ) -> wire.SubmitResponse:
        """Sends one Submit message by the fastest available transport."""
        if self.has_link_for(len(message)):
            return await self._await_response(
                cast("DirectConnection", self._link).send(message, timeout)
            )
        line = self._line
        if line.is_worthwhile:
            with suppress(StreamUnavailable):
                return await self._await_submit(line, line.ask(message, timeout))
        call: grpc.aio.UnaryUnaryMultiCallable[bytes, wire.SubmitResponse]
        call = self._channel.unary_unary(
            wire.SUBMIT_METHOD,
            request_serializer=wire.encode_submit_request,
            response_deserializer=wire.decode_submit_response,
        )
        return await self._await_submit(line, call(message, timeout=timeout))

    def has_link_for(self, size_bytes: int) -> bool:
        return self._link is not None and self._link.can_send(size_bytes)

    async def _await_submit(
        self, line: PersistentStream, call: Awaitable[wire.SubmitResponse]
    ) -> wire.SubmitResponse:
        answer = await self._await_response(call)
        line.on_response()
        return answer

    def _on_direct_port(self, port: int, name: str) -> None:
        """Opens a direct connection to the port that the node advertised, if possible."""
        if self._linking is not None and not self._linking.done():
            return
        if asyncio.get_running_loop().time() < self._no_links_until_s:
            return
        if isinstance(self._tls, bytes) and not proxy_variable(self.address):
            self._link_name = self._name or name
            link = self._open_direct(port, self._tls)
            self._linking = asyncio.get_running_loop().create_task(link)

    async def _open_direct(self, port: int, tls: bytes) -> None:
        """Opens a direct connection, and closes it if this task is cancelled."""
        with suppress(OSError, ValueError):  # includes ssl.SSLError and TimeoutError
            self._link = link = await open_link(self.address, port, tls, self._link_name)
            try:
                await link.ended.wait()
            finally:
                link.end()
                if link.is_mute:  # probably another service or a middlebox
                    now_s = asyncio.get_running_loop().time()
                    self._no_links_until_s = now_s + limits.LINK_IDLE_S

    def follow_leader_hint(self) -> None:
        """Records a NOT_LEADER response."""
        self._was_unhelpful = True
        if not self._link_name:
            # It may lead to another node of the same host. No new one opens until it has idled out.
            self._link = None

    def try_another(self) -> None:
        """Reconnects if the node could not help, so that a load balancer can pick another."""
        if self._was_unhelpful and self._channel.get_state() is grpc.ChannelConnectivity.READY:
            self.open(self._tls)

    def drop_connections(self) -> None:
        """Closes the node's persistent gRPC stream and its direct TLS connection."""
        self._line.end()
        if self._linking is not None:
            self._linking.cancel()
        if self._link is not None:
            self._link.end()
        self._linking = self._link = None

    def submit_stream(self) -> "grpc.aio.StreamStreamCall[bytes, wire.SubmitResponse]":
        call: grpc.aio.StreamStreamMultiCallable[bytes, wire.SubmitResponse]
        call = self._channel.stream_stream(
            wire.SUBMIT_STREAM_METHOD,
            request_serializer=wire.encode_submit_request,
            response_deserializer=wire.decode_submit_response,
        )
        return call()

    async def ask(
        self, method: ReadMethod[Answer], request: bytes, token: bytes | None, timeout_s: float
    ) -> Answer:
        """Sends one serialized read request, with a signed authentication token if the RPC needs
        one.
        """
        call: grpc.aio.UnaryUnaryMultiCallable[bytes, Answer] = self._channel.unary_unary(
            method.path, response_deserializer=method.decode
        )
        return await self._await_response(
            call(request, timeout=timeout_s, metadata=_read_metadata(token))
        )

    def follow(
        self, method: ReadMethod[Answer], request: bytes, token: bytes | None
    ) -> "grpc.aio.UnaryStreamCall[bytes, Answer]":
        """Starts a server-streaming read call."""
        call: grpc.aio.UnaryStreamMultiCallable[bytes, Answer] = self._channel.unary_stream(
            method.path, response_deserializer=method.decode
        )
        return call(request, metadata=_read_metadata(token))

    @property
    def is_idle(self) -> bool:
        """Whether no call is waiting for a response, not counting streams and history
        subscriptions.
        """
        return not self._waiting

    async def _await_response(self, call: Awaitable[Answer]) -> Answer:
        """Awaits a call, and replaces the connection if the node stays silent."""
        self._call_began()
        is_silent = True
        try:
            answer = await call
        except grpc.aio.AioRpcError as error:
            is_silent = _is_silence(error)
            self._was_unhelpful |= error.code() is grpc.StatusCode.UNAVAILABLE
            raise
        else:
            is_silent = False
            return answer
        finally:
            self._call_ended(is_silent=is_silent)

    def _call_began(self) -> None:
        self._loop = loop = asyncio.get_running_loop()
        self._waiting += 1
        self._silent_since_s = min(self._silent_since_s, loop.time())

    def _call_ended(self, *, is_silent: bool) -> None:
        self._waiting -= 1
        if not is_silent:
            self._patience_s = limits.SILENCE_S
            self._silent_since_s = self._loop.time() if self._waiting else math.inf
        elif self._loop.time() - self._silent_since_s >= self._patience_s:
            self.replace()

    def replace(self) -> None:
        """Replaces a connection that appears to be dead."""
        self.open(self._tls)
        self._patience_s = min(2 * self._patience_s, limits.MAX_SILENCE_S)
        self._lost(self)

    def open(self, tls: Trust) -> None:
        """Replaces the gRPC channel with a new one that trusts the CA certificates in `tls`."""
        self._tls = tls
        self.drop_connections()
        self._line = PersistentStream(self.submit_stream, self._on_direct_port)
        self._channel = dial(self.address, tls, self._name)
        self._was_unhelpful = False
        self._silent_since_s = math.inf

    async def connect(self, timeout_s: float, *, patient: bool = False) -> None:
        """Waits until the channel is ready, or raises `NotConnected`.

        Args:
            timeout_s: The timeout.
            patient: Whether to wait for a node that refused the last connection. Otherwise this
                fails immediately until gRPC reconnects in the background.

        Raises:
            NotConnected: The connection was refused or timed out, or the certificate is invalid.
        """
        channel = self._channel
        state = channel.get_state(try_to_connect=True)
        if state is grpc.ChannelConnectivity.READY:
            self.has_connected = True
            return
        try:
            async with asyncio.timeout(timeout_s):
                while state is not grpc.ChannelConnectivity.READY:
                    if state in _FAILED_STATES and not patient:
                        raise await self._diagnose("does not accept connections")
                    patient = patient and state in _FAILED_STATES
                    await channel.wait_for_state_change(state)
                    channel = self._channel  # another call may have replaced it
                    state = channel.get_state(try_to_connect=True)
        except TimeoutError:
            raise await self._diagnose("did not accept a connection in time") from None
        self.has_connected = True

    async def _diagnose(self, otherwise: str) -> NotConnected:
        """Returns the error for a failed connection, naming any problem with the certificate."""
        failure = None if self._tls is None else await tls_failure(self._channel)
        if failure is None:
            return self._not_connected_error(otherwise)
        if failure is TlsFailure.UNKNOWN_CA:
            self._on_unknown_ca()
        return NotConnected(f"{self.address} {failure.problem}", failure.advice)

    def _not_connected_error(self, what: str) -> NotConnected:
        return NotConnected(f"{self.address} {what}", proxy_advice(self.address))

    async def close(self) -> None:
        """Closes the channel. Calls in progress fail with CANCELLED."""
        self.drop_connections()
        await self._channel.close()


def _is_silence(error: BaseException) -> bool:
    is_late = grpc.StatusCode.DEADLINE_EXCEEDED
    return isinstance(error, grpc.aio.AioRpcError) and error.code() is is_late


# States after a failed connection attempt. gRPC keeps retrying in the background.
_FAILED_STATES: Final = (
    grpc.ChannelConnectivity.TRANSIENT_FAILURE,
    grpc.ChannelConnectivity.SHUTDOWN,
)


class NodePool:
    """The ledger's nodes, their connections, and the presumed leader.

    Attributes:
        configured: The endpoints that the client was given.
        witnesses: The addresses that were configured or passed to `update_members`. Only these can
        confirm a
            response, because a malicious node could invent others.
        is_lone: Whether there is only one such node, so that nothing can be confirmed.
        has_news: Whether a leader hint named an unknown node, which may have just joined.
        on_unknown_ca: See `Node`. Set it before the first connection.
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
        self.is_lone = len(self.witnesses) == 1
        self._target = 0
        self.has_news = False
        self.on_unknown_ca: Callable[[], None] = lambda: None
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
        self.is_lone = len(places) == 1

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
        if chosen in self._nodes and (self.is_lone or chosen not in self.witnesses):
            self._nodes[chosen].try_another()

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
            self.has_news = True
        if self._addresses[self._target] == node.address:
            self._target = self._addresses.index(hint.address)
            self._referrer = self._referrer or node.address
            self._unreachable.discard(hint.address)
        return True

    async def close(self) -> None:
        nodes, self._nodes = list(self._nodes.values()), {}
        for node in nodes:
            await node.close()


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
