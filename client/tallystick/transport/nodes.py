"""The connections to one node, and the read RPCs that it serves.

A connection can die silently. If a call times out and nothing else has arrived on its connection,
`Node` replaces it. Idle connections to other nodes are dropped too, because the same cause probably
killed them. A call that waits for a large message to cross a thin link is given more time
(transfer_watch.py).

`connect` distinguishes "never sent" from "sent, response lost": bytes are sent only after it
returns, so only later failures leave an outcome unknown.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Final, Generic, TypeVar, cast

import grpc
import grpc.aio
from google.protobuf.message import Message

from tallystick import limits
from tallystick.results import OUTCOME
from tallystick.transport.direct_connection import (
    DirectConnection,
    announced_port,
    open_direct_connection,
    raise_rpc_error,
)
from tallystick.transport.grpc_channels import Trust, dial, proxy_advice, proxy_variable
from tallystick.transport.tls_failures import TlsFailure, tls_failure
from tallystick.transport.transfer_watch import TransferWatch
from tallystick_ledger.codes import Code
from tallystick_ledger.signing.read_token import METADATA_KEY
from tallystick_proto.transport import wire
from tallystick_proto.v1 import changes_pb2, idempotency_pb2, ledger_pb2, monitoring_pb2

Response = TypeVar("Response")
_Message = TypeVar("_Message", bound=Message)


@dataclass(frozen=True, slots=True)
class ReadMethod(Generic[Response]):
    """A read RPC's response decoder and full method name. A read request's signed token covers that
    name.
    """

    path: str
    decode: Callable[[bytes], Response]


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
FIND_RECORDS: Final = _read_method(idempotency_pb2.FindRecordsResponse, "tallystick.v1.Idempotency")
_CHANGES: Final = "tallystick.v1.Changes"
GET_POSITION: Final = _read_method(changes_pb2.GetPositionResponse, _CHANGES)
LIST_CHANGES: Final = _read_method(changes_pb2.ListChangesResponse, _CHANGES)
WATCH_CHANGES: Final = ReadMethod(f"/{_CHANGES}/WatchChanges", LIST_CHANGES.decode)
_MONITORING: Final = "tallystick.v1.Monitoring"
GET_HEALTH: Final = _read_method(monitoring_pb2.GetHealthResponse, _MONITORING)
GET_QUOTAS: Final = _read_method(monitoring_pb2.GetQuotasResponse, _MONITORING)
REPORT_BACKUP: Final = _read_method(monitoring_pb2.ReportBackupResponse, _MONITORING)

# Frequent reads whose responses are small, unless the request lists many IDs.
_SMALL_READS: Final = frozenset(
    each.path
    for each in (
        GET_ACCOUNTS,
        GET_HOLDS,
        GET_CHANNELS,
        GET_LIMITS,
        GET_STATUS,
        GET_POSITION,
        GET_QUOTAS,
    )
)
_SMALL_REQUEST_BYTES: Final = 4_096
_NOT_LEADER: Final = OUTCOME.pack(Code.NOT_LEADER, 0, 0, 0, 0)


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
    """The connections to one node: its gRPC channel and its direct TLS connection.

    Use it only from the event loop that first uses it. A call in progress keeps its connection even
    if the channel is replaced.

    Attributes:
        has_connected: Whether the address has ever accepted a connection.
        handshake_s: How long its fastest connection took to open, or 0 if none was measured.
        watch: Tracks the large messages in transit on the current channel.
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
        self.handshake_s = 0.0
        self._dialed_s: float | None = None  # when the connection attempt in progress began
        self._reads: set[asyncio.Task[object]] = set()
        self._should_reconnect = False  # it reported on this channel that it has no lead or quorum
        self._channel = dial(address, credentials, name)
        self.watch = TransferWatch(partial(dial, address, credentials, name))
        self._led_s = -math.inf  # when it last responded to a large message as the leader
        self._submitted_s = -math.inf  # when it last responded to a submission over gRPC
        self._direct_connection: DirectConnection | None = None
        self._direct_task: asyncio.Task[None] | None = None
        self._no_direct_until_s = -math.inf
        self._calls = 0  # in progress
        self._waiting = 0  # the calls in progress that use the current channel
        self._silent_since_s = math.inf  # since when calls have waited without any response
        self._silence_timeout_s = limits.SILENCE_S

    async def submit(
        self,
        message: bytes,
        *,
        timeout: float,  # noqa: ASYNC109 - its name in gRPC
    ) -> wire.SubmitResponse:
        """Sends one Submit message. `timeout` is extended while a large message is in transit."""
        if len(message) <= limits.LARGE_MESSAGE_BYTES and not self.watch.is_busy:
            return await self._send(message, timeout)
        if redirect := await self.redirect(len(message), timeout):
            return redirect
        return await self.upload(partial(self._send, message), len(message), timeout)

    async def redirect(self, size_bytes: int, timeout_s: float) -> wire.SubmitResponse | None:
        """Returns NOT_LEADER if the node would respond with it, before a large message is wasted.

        The question also shows that the connection is alive when the watch opens its own.
        """
        is_known = asyncio.get_running_loop().time() - self._led_s < limits.KNOWN_LEADER_S
        if size_bytes <= limits.LARGE_MESSAGE_BYTES or self.watch.is_busy or is_known:
            return None
        self.watch.connect()
        try:
            status = await self.call(GET_STATUS, b"", None, timeout_s)
        except grpc.aio.AioRpcError as error:
            if _is_silence(error):
                raise
            return None
        if status.role == "leader":
            return None
        hint = wire.LeaderHint(status.leader.raft_id, status.leader.address)
        return wire.SubmitResponse(_NOT_LEADER, leader=hint if hint.address else None)

    async def upload(
        self, start: Callable[[float], Awaitable[Response]], size_bytes: int, timeout_s: float
    ) -> Response:
        """Awaits the response to a message that may be large, or may wait behind a large one.

        `start` is called with the longest time to wait.
        """
        watch, is_large = self.watch, size_bytes > limits.LARGE_MESSAGE_BYTES
        with watch.transfer(size_bytes) if is_large else nullcontext():
            max_s = timeout_s + watch.allowance_s
            answer = await watch.wait(start(max_s), timeout_s, max_s)
        if is_large and watch is self.watch:
            self._led_s = asyncio.get_running_loop().time()
        return answer

    async def _send(self, message: bytes, timeout_s: float) -> wire.SubmitResponse:
        """Sends one Submit message by the fastest available transport."""
        if self.can_send_directly(len(message)):
            return await self._await_response(
                cast("DirectConnection", self._direct_connection).send(message, timeout_s)
            )
        submit: grpc.aio.UnaryUnaryMultiCallable[bytes, wire.SubmitResponse]
        submit = self._channel.unary_unary(
            wire.SUBMIT_METHOD,
            request_serializer=wire.encode_submit_request,
            response_deserializer=wire.decode_submit_response,
        )
        call = submit(message, timeout=timeout_s)
        response = await self._await_response(call)
        previous_s, self._submitted_s = self._submitted_s, self._loop.time()
        if self._submitted_s - previous_s < limits.FREQUENT_SUBMISSIONS_S:
            self._on_announcement(await call.initial_metadata())
        return response

    def can_send_directly(self, size_bytes: int) -> bool:
        return self._direct_connection is not None and self._direct_connection.can_send(size_bytes)

    def _on_announcement(self, metadata: grpc.aio.Metadata) -> None:
        """Opens a direct connection to the port that the node has announced, if possible."""
        if self._direct_task is not None and not self._direct_task.done():
            return
        if self._loop.time() < self._no_direct_until_s or not isinstance(self._tls, bytes):
            return
        if (announced := announced_port(metadata)) and not proxy_variable(self.address):
            port, name = announced
            connection = self._open_direct(port, self._tls, self._name or name)
            self._direct_task = self._loop.create_task(connection)

    async def _open_direct(self, port: int, tls: bytes, name: str) -> None:
        """Opens a direct connection, and closes it if this task is cancelled."""
        try:
            connection = await open_direct_connection(self.address, port, tls, name)
        except (OSError, ValueError):  # includes ssl.SSLError and TimeoutError
            self._no_direct_until_s = self._loop.time() + limits.LINK_RETRY_S
            return
        self._direct_connection = connection
        try:
            await connection.ended.wait()
        finally:
            connection.end()
            if connection.never_responded:  # probably another service or a middlebox
                self._no_direct_until_s = self._loop.time() + limits.LINK_RETRY_S

    def follow_leader_hint(self) -> None:
        """Records a NOT_LEADER response."""
        self._should_reconnect = True
        self._led_s = -math.inf

    def try_another(self) -> None:
        """Reconnects if the node could not help, so that a load balancer can pick another."""
        if self._should_reconnect and self._channel.get_state() is grpc.ChannelConnectivity.READY:
            self.open(self._tls)

    def drop_connections(self) -> None:
        """Closes the node's direct TLS connection."""
        if self._direct_task is not None:
            self._direct_task.cancel()
        if self._direct_connection is not None:
            self._direct_connection.end()
        self._direct_task = self._direct_connection = None

    def submit_stream(self) -> "grpc.aio.StreamStreamCall[bytes, wire.SubmitResponse]":
        call: grpc.aio.StreamStreamMultiCallable[bytes, wire.SubmitResponse]
        call = self._channel.stream_stream(
            wire.SUBMIT_STREAM_METHOD,
            request_serializer=wire.encode_submit_request,
            response_deserializer=wire.decode_submit_response,
        )
        return call()

    async def call(
        self,
        method: ReadMethod[Response],
        request: bytes,
        token: bytes | None,
        timeout_s: float,
        max_s: float = 0.0,
    ) -> Response:
        """Sends one serialized read request, with a signed authentication token if the RPC needs
        one. While a large message is in transit, `timeout_s` is extended up to `max_s`.
        """
        watch, metadata, max_s = self.watch, _read_metadata(token), max(timeout_s, max_s)
        if method.path in _SMALL_READS and len(request) <= _SMALL_REQUEST_BYTES:
            call: grpc.aio.UnaryUnaryMultiCallable[bytes, Response] = self._channel.unary_unary(
                method.path, response_deserializer=method.decode
            )
            if not watch.is_busy:
                return await self._await_response(
                    call(request, timeout=timeout_s, metadata=metadata)
                )
            answer: Awaitable[Response] = call(request, timeout=max_s, metadata=metadata)
        else:  # only a streaming call reports the response's headers before its body
            stream: grpc.aio.UnaryStreamMultiCallable[bytes, Response] = self._channel.unary_stream(
                method.path, response_deserializer=method.decode
            )
            answer = watch.download(stream(request, timeout=max_s, metadata=metadata))
        return await self._await_response(watch.wait(answer, timeout_s, max_s))

    def start_read(
        self,
        method: ReadMethod[Response],
        request: bytes,
        token: bytes | None,
        timeout_s: float,
        max_s: float = 0.0,
    ) -> asyncio.Task[Response]:
        """Runs `call` in a task, which the caller may stop waiting for.

        The farthest node loses every race between nodes. If those calls were cancelled, its
        connection would seem dead.
        """
        task = asyncio.create_task(self.call(method, request, token, timeout_s, max_s))
        self._reads.add(task)
        task.add_done_callback(self._on_read_done)
        return task

    def _on_read_done(self, task: asyncio.Task[object]) -> None:
        self._reads.discard(task)
        if not task.cancelled():
            task.exception()  # otherwise asyncio logs an error that nobody waited for

    def follow(
        self, method: ReadMethod[Response], request: bytes, token: bytes | None
    ) -> "grpc.aio.UnaryStreamCall[bytes, Response]":
        """Starts a server-streaming read call."""
        call: grpc.aio.UnaryStreamMultiCallable[bytes, Response] = self._channel.unary_stream(
            method.path, response_deserializer=method.decode
        )
        return call(request, metadata=_read_metadata(token))

    @property
    def is_idle(self) -> bool:
        """Whether no call is waiting for a response, not counting streams and history
        subscriptions.
        """
        return not self._calls

    async def _await_response(self, call: Awaitable[Response]) -> Response:
        """Awaits a call, and replaces the connection if the node stays silent."""
        self._call_began()
        channel = self._channel
        is_silent = True
        try:
            response = await call
        except grpc.aio.AioRpcError as error:
            is_silent = _is_silence(error)
            self._should_reconnect |= error.code() is grpc.StatusCode.UNAVAILABLE
            raise
        else:
            is_silent = False
            if response is None:  # what gRPC returns if it cannot decode the response
                raise_rpc_error(grpc.StatusCode.INTERNAL, "the response is malformed")
            return response
        finally:
            if channel is self._channel:
                self._call_ended(is_silent=is_silent)
            self._calls -= 1

    def _call_began(self) -> None:
        self._loop = loop = asyncio.get_running_loop()
        self._calls += 1
        self._waiting += 1
        self._silent_since_s = min(self._silent_since_s, loop.time())

    def _call_ended(self, *, is_silent: bool) -> None:
        self._waiting -= 1
        if not is_silent:
            self._silence_timeout_s = limits.SILENCE_S
            self._silent_since_s = self._loop.time() if self._waiting else math.inf
        else:
            self.replace_if_silent()

    def replace_if_silent(self) -> None:
        """Replaces the connection if calls have waited too long without any response."""
        since_s = self._silent_since_s
        if since_s < math.inf and self._loop.time() - since_s >= self._silence_timeout_s:
            self.replace()

    def replace(self) -> None:
        """Replaces a connection that appears to be dead."""
        self.open(self._tls)
        self._silence_timeout_s = min(2 * self._silence_timeout_s, limits.MAX_SILENCE_S)
        self._lost(self)

    def open(self, tls: Trust) -> None:
        """Replaces the gRPC channel with a new one that trusts the CA certificates in `tls`."""
        self._tls = tls
        self.drop_connections()
        self._channel = dial(self.address, tls, self._name)
        self.watch = TransferWatch(partial(dial, self.address, tls, self._name))
        self._led_s = -math.inf
        self._should_reconnect = False
        self._waiting = 0
        self._silent_since_s = math.inf
        self._dialed_s = None

    @property
    def is_connecting(self) -> bool:
        """Whether the channel has neither connected nor failed yet."""
        return self._channel.get_state() in _UNDECIDED_STATES

    @property
    def connecting_s(self) -> float:
        """How long the connection attempt in progress has taken so far."""
        return 0.0 if self._dialed_s is None else asyncio.get_running_loop().time() - self._dialed_s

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
        if state is grpc.ChannelConnectivity.IDLE or self._dialed_s is None:
            self._dialed_s = asyncio.get_running_loop().time()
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
        if 0 < self.connecting_s < (self.handshake_s or limits.CONNECT_TIMEOUT_S):
            self.handshake_s = self.connecting_s

    async def _diagnose(self, otherwise: str) -> NotConnected:
        """Returns the error for a failed connection, naming any problem with the handshake."""
        failure = None if self._tls is None else await tls_failure(self._channel)
        if failure is None:
            return self.not_connected_error(otherwise)
        if failure is TlsFailure.UNKNOWN_CA:
            self._on_unknown_ca()
        return NotConnected(f"{self.address} {failure.problem}", failure.advice)

    def not_connected_error(self, what: str) -> NotConnected:
        return NotConnected(f"{self.address} {what}", proxy_advice(self.address))

    async def close(self) -> None:
        """Closes the channel. Calls in progress fail with CANCELLED."""
        self.drop_connections()
        await self._channel.close()
        await self.watch.close()
        self._silent_since_s = math.inf
        for task in self._reads:
            task.cancel()
        await asyncio.gather(*self._reads, return_exceptions=True)


def _is_silence(error: BaseException) -> bool:
    is_late = grpc.StatusCode.DEADLINE_EXCEEDED
    return isinstance(error, grpc.aio.AioRpcError) and error.code() is is_late


_UNDECIDED_STATES: Final = (grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.CONNECTING)
# States after a failed connection attempt. gRPC keeps retrying in the background.
_FAILED_STATES: Final = (
    grpc.ChannelConnectivity.TRANSIENT_FAILURE,
    grpc.ChannelConnectivity.SHUTDOWN,
)
