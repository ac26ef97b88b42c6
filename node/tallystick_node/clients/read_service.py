"""The base class and helpers for the services that handle read RPCs."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ClassVar, NoReturn, TypeAlias, TypeVar

import grpc
from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message_factory import GetMessageClass
from tallystick_core import Kernel

from tallystick_ledger.limits import ID_BYTES
from tallystick_node.clients.access import ReaderView
from tallystick_node.clients.authentication import (
    Authenticator,
    Caller,
    Handler,
    RawContext,
    abort,
)
from tallystick_node.errors import NodeError, NoQuorumError, NotLeaderError
from tallystick_node.limits import READ_TIMEOUT_S
from tallystick_node.reading.reads import FoundEnvelope, Reads, ReadTimeoutError
from tallystick_proto.v1 import ledger_pb2 as pb

Answer = TypeVar("Answer")
Work: TypeAlias = Callable[..., Any]


@dataclass(frozen=True)
class ReadService:
    """Base class for a group of authenticated read RPCs."""

    SERVICE: ClassVar[ServiceDescriptor] = pb.DESCRIPTOR.services_by_name["Ledger"]

    reads: Reads
    authenticator: Authenticator
    kernel: Kernel

    def methods(self) -> dict[str, Work]:
        """Returns the service's handler functions, keyed by RPC name."""
        raise NotImplementedError

    def handlers(self) -> dict[str, Handler]:
        """Returns the service's gRPC method handlers, wrapped with authentication."""
        found = {}
        for name, work in self.methods().items():
            rpc, authenticator = self.SERVICE.methods_by_name[name], self.authenticator
            wrap = authenticator.unary_stream if rpc.server_streaming else authenticator.unary
            path = f"/{self.SERVICE.full_name}/{name}"
            found[name] = wrap(path, GetMessageClass(rpc.input_type), work)
        return found

    def handler(self) -> grpc.GenericRpcHandler:
        return grpc.method_handlers_generic_handler(self.SERVICE.full_name, self.handlers())

    async def read(
        self,
        options: pb.ReadOptions,
        caller: Caller,
        context: RawContext,
        row_count: int,
        read: Callable[[ReaderView], Answer],
    ) -> tuple[Answer, int]:
        """Runs `read` on a consistent state; returns its result and the next sequence number.

        The caller's key is looked up in that same state, because it may be revoked during the wait.
        """
        await wait_for_state(self.reads, options, context)
        return await self.reads.read_consistently(
            caller.reader().principal,
            row_count,
            lambda: read(ReaderView(self.kernel, caller.reader())),
        )


async def wait_for_state(reads: Reads, options: pb.ReadOptions, context: RawContext) -> None:
    """Waits until the state is as fresh as `options` requires, or aborts the call."""
    try:
        await reads.wait_for_state(
            stale=options.stale,
            at_least_sequence=options.at_least_sequence,
            timeout_s=READ_TIMEOUT_S,
        )
    except NodeError as error:
        await abort_unconfirmed(error, context)


async def abort_unconfirmed(error: NodeError, context: RawContext) -> NoReturn:
    """Aborts a call because this node could not confirm that its state is current."""
    code = grpc.StatusCode.INTERNAL
    if isinstance(error, NotLeaderError):
        code = grpc.StatusCode.FAILED_PRECONDITION
    elif isinstance(error, NoQuorumError | ReadTimeoutError):
        code = grpc.StatusCode.UNAVAILABLE
    await abort(context, code, str(error))


async def check_ids(ids: bytes, limit: int, context: RawContext) -> None:
    """Aborts with INVALID_ARGUMENT unless `ids` is a concatenation of 1 to `limit` ids."""
    if len(ids) % ID_BYTES or not ids:
        await abort(
            context,
            grpc.StatusCode.INVALID_ARGUMENT,
            "invalid ids: expected one or more ids of 16 bytes each",
        )
    if len(ids) > limit * ID_BYTES:
        await abort(
            context,
            grpc.StatusCode.INVALID_ARGUMENT,
            f"too many ids: expected at most {limit} per call",
        )


def envelope_message(found: FoundEnvelope, next_sequence: int) -> pb.GetEnvelopeResponse:
    return pb.GetEnvelopeResponse(
        presence=pb.GetEnvelopeResponse.FOUND,
        envelope=found.envelope,
        first_sequence=found.first_sequence,
        timestamp_ns=found.timestamp_ns,
        results=found.results,
        effects=found.effects,
        next_sequence=next_sequence,
        code=found.code,
    )
