"""Fake nodes for SDK tests: real gRPC, the executable specification, and injected faults.

A `FakeCluster` has one ledger and several nodes, each a real gRPC server on its own port. All
results come from `spec.apply_block`. Reads use a real node's authenticator and access rules,
including tokens. One node is the leader. Each node has a queue of faults, and applies one to each
Submit that it receives.
"""

import asyncio
import socket
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Any, Self, TypeAlias

import grpc
import grpc.aio
from google.protobuf.message import Message
from tests.client.fake_changes import FakeChanges
from tests.client.fake_history import FakeHistory, idempotency_service
from tests.client.fake_ledger import Clock, FakeLedger, _split
from tests.client.fake_market import FakeMarket
from tests.client.fake_monitoring import monitoring_service
from tests.client.fake_netting import netting_of
from tests.client.fake_orders import FakeReads, name_lost, orders_of, powers_of
from tests.client.local_calls import LocalServer
from tests.stalls import LoopClock

from tallystick.results import OUTCOME
from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.ids import (
    EnvelopeId,
    PublicKey,
    SequenceNumber,
    id_time_ns,
)
from tallystick_ledger.rules import NEWEST
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.spec.digest import digest
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Authenticator, Caller
from tallystick_node.clients.grpc_server import PUSHBACK_KEY
from tallystick_node.clients.rows_service import RowService
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

Context: TypeAlias = "grpc.aio.ServicerContext[Any, Any]"

OPERATOR = SigningKey(b"\x01" * 32)


class Manner(Enum):
    """A fault that a node injects into one Submit."""

    DROP_ANSWER = auto()  # commits, then aborts the call
    BREAK = auto()  # aborts the call without committing
    CANCEL = auto()  # as gRPC does when its backlog of new calls is full
    LOSE_STATUS = auto()  # commits, then fails as grpcio does if the call ends during a write
    PUSH_BACK = auto()  # as a node rejects a new stream above its quota of calls
    HANG = auto()  # neither commits nor responds
    COMMIT_AND_HANG = auto()
    UNAVAILABLE = auto()  # code 14, without committing
    COMMIT_UNAVAILABLE = auto()  # code 14, after committing
    OVERLOADED = auto()
    STORAGE_FULL = auto()
    OVERLOADED_LATER = auto()  # accepts only the first envelope
    NOT_LEADER = auto()
    NONSENSE = auto()  # a response of invalid length
    TOO_LATE = auto()  # code 10, regardless of the clock
    DENY = auto()


_COMMITTING = {
    Manner.DROP_ANSWER,
    Manner.LOSE_STATUS,
    Manner.COMMIT_AND_HANG,
    Manner.COMMIT_UNAVAILABLE,
}
_ABORTS = {
    Manner.DROP_ANSWER: (grpc.StatusCode.UNAVAILABLE, "the connection broke"),
    Manner.BREAK: (grpc.StatusCode.UNAVAILABLE, "the connection broke"),
    Manner.CANCEL: (grpc.StatusCode.CANCELLED, "CANCELLED"),
    Manner.LOSE_STATUS: (grpc.StatusCode.INTERNAL, "Internal error from Core"),
    Manner.PUSH_BACK: (grpc.StatusCode.RESOURCE_EXHAUSTED, "busy", ((PUSHBACK_KEY, "1"),)),
    Manner.DENY: (grpc.StatusCode.PERMISSION_DENIED, "not you"),
}


def make_genesis(
    node_count: int = 3,
    max_lifetime_ns: int = 600_000_000_000,
    rules_version: int = NEWEST,
) -> Genesis:
    nodes = [
        GenesisNode(raft_id, bytes([raft_id]) * 32, _key(10 + raft_id), _key(20 + raft_id))
        for raft_id in range(1, node_count + 1)
    ]
    return Genesis(
        random_bytes=b"\x07" * 32,
        origin="test.example/fake",
        operators=[OPERATOR.public_key],
        nodes=nodes,
        max_lifetime_ns=max_lifetime_ns,
        rules_version=rules_version,
    )


def _key(seed: int) -> PublicKey:
    return SigningKey(bytes([seed]) * 32).public_key


class _Services(grpc.GenericRpcHandler):
    def __init__(self, *services: grpc.GenericRpcHandler) -> None:
        self._services = services

    def service(self, details: grpc.HandlerCallDetails) -> "grpc.RpcMethodHandler[Any, Any] | None":
        return next(filter(None, (each.service(details) for each in self._services)), None)


@dataclass
class FakeNode:
    """One server. It consumes `manners` from the left, then behaves normally."""

    cluster: "FakeCluster"
    raft_id: int
    port: int = 0
    manners: deque[Manner] = field(default_factory=deque)
    messages: list[bytes] = field(default_factory=list)
    announcement: tuple[tuple[str, str], ...] = ()  # the metadata of its unary Submit responses
    reads: int = 0
    fail_reads: int = 0
    read_clock_skew_ns: int = 0
    server: grpc.aio.Server | None = None
    local_server: LocalServer | None = None
    arrived: asyncio.Event = field(default_factory=asyncio.Event)
    gate: asyncio.Event | None = None
    newest_rules: int = NEWEST
    hint: "FakeNode | None" = None  # overrides the node that it reports as leader

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def start(self) -> None:
        if reservation := self.cluster.reserved_ports.pop(self.port, None):
            reservation.close()
        options = [("grpc.so_reuseport", 0), ("grpc.max_receive_message_length", 4 << 20)]
        self.server = grpc.aio.server(options=options)
        self.server.add_generic_rpc_handlers((handlers := self._handler(),))
        if self.cluster.credentials is None:
            self.port = self.server.add_insecure_port(f"127.0.0.1:{self.port}")
        else:
            self.port = self.server.add_secure_port(self.address, self.cluster.credentials)
        await self.server.start()
        if self.cluster.credentials is None and isinstance(self.server, grpc.aio.Server):
            self.local_server = LocalServer(self.address, handlers)

    async def stop(self) -> None:
        """Stops like a killed process: connections break and the port closes."""
        if self.local_server is not None:
            self.local_server.stop()
            self.local_server = None
        if (server := self.server) is not None:
            await server.stop(None)
            self.server = None
            if isinstance(server, grpc.aio.Server):  # and not one in memory
                self._reserve_port()

    def _reserve_port(self) -> None:
        """Keeps other sockets from getting the port before a restart. Connections are refused."""
        if self.port not in self.cluster.reserved_ports:
            reservation = self.cluster.reserved_ports[self.port] = socket.socket()
            reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            with suppress(OSError):  # another socket was faster, which matters only for a restart
                reservation.bind(("127.0.0.1", self.port))

    async def received(self, count: int) -> None:
        """Waits until `count` messages have arrived."""
        while len(self.messages) < count:
            self.arrived.clear()
            await self.arrived.wait()

    def _handler(self) -> grpc.GenericRpcHandler:
        ledger = self.cluster.ledger
        authenticator = self._authenticator = self._new_authenticator()
        return _Services(
            self._ledger_service(),
            FakeChanges(ledger, authenticator, self._before_read),
            idempotency_service(ledger, authenticator),
            monitoring_service(ledger, authenticator),
        )

    def _ledger_service(self) -> grpc.GenericRpcHandler:
        return grpc.method_handlers_generic_handler(
            wire.SERVICE,
            {
                name: self._authenticator.unary(
                    f"/{wire.SERVICE}/{name}", getattr(pb, f"{name}Request"), self._counted(work)
                )
                for name, work in self._rows().methods().items()
            }
            | {
                "Submit": grpc.unary_unary_rpc_method_handler(
                    self._submit_unary,
                    request_deserializer=wire.decode_submit_request,
                    response_serializer=wire.encode_submit_response,
                ),
                "SubmitStream": grpc.stream_stream_rpc_method_handler(
                    self._submit_stream,
                    request_deserializer=wire.decode_submit_request,
                    response_serializer=wire.encode_submit_response,
                ),
                "GetOrders": self._read("GetOrders", pb.GetOrdersRequest, self._get_orders),
                "NameLost": self._read("NameLost", pb.NameLostRequest, name_lost),
                "GetNetting": self._read("GetNetting", pb.GetNettingRequest, self._get_netting),
                "GetEnvelope": self._read("GetEnvelope", pb.GetEnvelopeRequest, self._get_envelope),
                "GetStatus": self._read("GetStatus", pb.GetStatusRequest, self._get_status),
            }
            | {
                name: self._read(name, request, work)
                for name, (request, work) in FakeMarket(self.cluster.ledger).reads().items()
            }
            | FakeHistory(self.cluster.ledger).handlers(self._authenticator),
        )

    async def _submit(self, message: bytes, context: Context) -> wire.SubmitResponse:
        self.messages.append(message)
        self.arrived.set()
        if self.gate is not None:
            await self.gate.wait()
        if self.manners:
            return await self._misbehave(self.manners.popleft(), message, context)
        if self.cluster.leader is not self:
            return self._not_leader()
        return self.cluster.ledger.submit(message)

    async def _submit_unary(self, message: bytes, context: Context) -> wire.SubmitResponse:
        response = await self._submit(message, context)
        if self.announcement:
            await context.send_initial_metadata(self.announcement)
        return response

    async def _submit_stream(
        self, requests: AsyncIterator[bytes], context: Context
    ) -> AsyncIterator[wire.SubmitResponse]:
        async for message in requests:
            yield await self._submit(message, context)

    async def _misbehave(
        self, manner: Manner, message: bytes, context: Context
    ) -> wire.SubmitResponse:
        ledger = self.cluster.ledger
        if manner in _COMMITTING:
            ledger.submit(message)
        if manner in {Manner.HANG, Manner.COMMIT_AND_HANG}:
            await asyncio.Event().wait()
        if manner in _ABORTS:
            await context.abort(*_ABORTS[manner])
        if manner in {Manner.UNAVAILABLE, Manner.COMMIT_UNAVAILABLE}:
            return _whole(message, Code.UNAVAILABLE)
        if manner in {Manner.OVERLOADED, Manner.STORAGE_FULL}:
            refusal = _whole(message, Code.OVERLOADED, retry_after_ms=1)
            return replace(refusal, storage_full=manner is Manner.STORAGE_FULL)
        if manner is Manner.OVERLOADED_LATER:
            envelopes, _ = _split(message)
            first = ledger.submit(envelopes[0])
            rest = OUTCOME.pack(Code.OVERLOADED, 0, 0, 0, 0) * (len(envelopes) - 1)
            return wire.SubmitResponse(first.outcomes + rest, first.results, retry_after_ms=1)
        if manner is Manner.TOO_LATE:
            return _whole(message, Code.TOO_LATE)
        if manner is Manner.NONSENSE:
            return wire.SubmitResponse(b"nonsense")
        return self._not_leader()

    def _not_leader(self) -> wire.SubmitResponse:
        leader = self.hint or self.cluster.leader
        hint = None
        if self.cluster.gives_hints and leader is not None:
            hint = wire.LeaderHint(leader.raft_id, leader.address)
        return wire.SubmitResponse(OUTCOME.pack(Code.NOT_LEADER, 0, 0, 0, 0), leader=hint)

    async def _before_read(self, context: Context) -> None:
        self.reads += 1
        if self.fail_reads:
            self.fail_reads -= 1
            await context.abort(grpc.StatusCode.UNAVAILABLE, "no quorum")

    def _read(
        self, name: str, request: type[Message], work: Callable[..., Awaitable[Message]]
    ) -> "grpc.RpcMethodHandler[Any, Any]":
        """Wraps a read in a real node's authentication, by a token over the request bytes."""

        async def answer(message: Any, caller: Caller, _: Context) -> Message:
            return await work(message, caller)

        return self._authenticator.unary(f"/{wire.SERVICE}/{name}", request, self._counted(answer))

    def _counted(
        self, work: Callable[..., Awaitable[Message]]
    ) -> Callable[..., Awaitable[Message]]:
        async def counted(message: Any, caller: Caller, context: Context) -> Message:
            await self._before_read(context)
            return await work(message, caller, context)

        return counted

    def _new_authenticator(self) -> Authenticator:
        return Authenticator(
            ledger_id=self.cluster.genesis.ledger_id,
            kernel=self.cluster.ledger.rows,  # type: ignore[arg-type]  # all that it asks for
            log_time_ns=lambda: self.cluster.ledger.state.min_timestamp_ns,
            clock_ns=lambda: self.cluster.clock() + self.read_clock_skew_ns,
        )

    def _rows(self) -> RowService:
        """Returns a real node's service for state rows."""
        ledger = self.cluster.ledger
        return RowService(
            reads=FakeReads(ledger), authenticator=self._authenticator, kernel=ledger.rows
        )  # type: ignore[arg-type]

    def list_orders(self, ledger: FakeLedger) -> pb.GetOrdersResponse:
        return orders_of(ledger)

    async def _get_orders(
        self, request: pb.GetOrdersRequest, caller: Caller
    ) -> pb.GetOrdersResponse:
        access.require_operator_or_auditor(caller.reader())
        response = self.list_orders(self.cluster.ledger)
        if request.with_powers:
            response.powers.CopyFrom(powers_of(self.cluster.ledger))
        response.supplies.extend(
            self.cluster.ledger.rows.supply(x) or b"" for x in request.supply_of
        )
        return response

    async def _get_netting(
        self, request: pb.GetNettingRequest, caller: Caller
    ) -> pb.GetNettingResponse:
        access.require_account_reader(caller.reader())
        return netting_of(self.cluster.ledger.state, request.unit, request.account, caller.reader())

    async def _get_envelope(
        self, request: pb.GetEnvelopeRequest, caller: Caller
    ) -> pb.GetEnvelopeResponse:
        ledger = self.cluster.ledger
        reader = caller.reader()
        access.require_envelope_reader(reader, request.key.principal or None)
        by_key, key = request.WhichOneof("by") == "key", request.key
        found = (
            ledger.find(key.envelope_id, key.principal, reader.principal)
            if by_key
            else ledger.find_record(SequenceNumber(request.sequence))
        )
        if found is None or not access.may_read_envelope(reader, ledger.principal_of(found)):
            presence = pb.GetEnvelopeResponse.NOT_YET
            if by_key and found is not None:
                presence = pb.GetEnvelopeResponse.NOT_YOURS
            elif by_key:
                latest = id_time_ns(EnvelopeId(key.envelope_id)) + ledger.genesis.max_lifetime_ns
                if ledger.state.min_timestamp_ns > latest:
                    presence = pb.GetEnvelopeResponse.NEVER
            return pb.GetEnvelopeResponse(presence=presence)
        return pb.GetEnvelopeResponse(
            presence=pb.GetEnvelopeResponse.FOUND,
            envelope=found.envelope,
            first_sequence=found.first_sequence,
            timestamp_ns=found.timestamp_ns,
            results=found.results,
            effects=found.effects,
            code=found.outcome.code,
        )

    async def _get_status(
        self, request: pb.GetStatusRequest, caller: Caller
    ) -> pb.GetStatusResponse:
        self.arrived.set()
        if self.gate is not None:
            await self.gate.wait()
        if request.with_state_digest:
            caller.reader()
        state = self.cluster.ledger.state
        leader = self.cluster.leader
        return pb.GetStatusResponse(
            raft_id=self.raft_id,
            role="leader" if leader is self else "follower",
            term=3,
            leader=None
            if leader is None
            else pb.LeaderHint(raft_id=leader.raft_id, address=leader.address),
            next_sequence=state.next_sequence_number,
            log_time_ns=state.min_timestamp_ns,
            tree_size=state.log.size,
            state_digest=digest(state) if request.with_state_digest else b"",
            ledger_id=state.ledger_id,
            account_count=len(state.accounts),
            version="0.12.0",
            rules_version=state.rules.version,
            newest_rules_version=max(self.newest_rules, state.rules.version),
            reference_window_ns=state.reference_retention().window_ns,
        )


def _whole(message: bytes, code: Code, retry_after_ms: int = 0) -> wire.SubmitResponse:
    envelopes, _ = _split(message)
    outcomes = OUTCOME.pack(code, 0, 0, 0, 0) * len(envelopes)
    return wire.SubmitResponse(outcomes, retry_after_ms=retry_after_ms)


class FakeCluster:
    """The fake nodes of one ledger. While they run, their event loop's clock skips stalls."""

    def __init__(
        self,
        node_count: int = 3,
        genesis: Genesis | None = None,
        credentials: grpc.ServerCredentials | None = None,
    ) -> None:
        self.clock = Clock()
        self.loop_clock = LoopClock()
        self.genesis = genesis or make_genesis(node_count)
        self.ledger = FakeLedger(self.genesis, self.clock)
        self.credentials = credentials
        self.gives_hints = True
        self.nodes = [FakeNode(self, raft_id) for raft_id in range(1, node_count + 1)]
        self.reserved_ports: dict[int, socket.socket] = {}  # of the stopped nodes
        self.leader: FakeNode | None = self.nodes[0]

    @property
    def endpoints(self) -> list[str]:
        return [node.address for node in self.nodes]

    async def __aenter__(self) -> Self:
        for node in self.nodes:
            await node.start()
        self.loop_clock.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        for node in self.nodes:
            await node.stop()
        while self.reserved_ports:
            self.reserved_ports.popitem()[1].close()
        self.loop_clock.stop()
