"""gRPC server reflection, with limits on request size and idle time.

Reflection lets tools such as grpcurl discover the API. It reveals only the published .proto files,
so it is unauthenticated. grpc's own servicer has no size or time limits, so this module adds them.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator
from typing import Final, cast

import grpc
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection
from grpc_reflection.v1alpha.reflection_pb2 import (
    ServerReflectionRequest,
    ServerReflectionResponse,
)

from tallystick_node.clients.authentication import RawContext, abort
from tallystick_node.clients.changes_service import ChangesService
from tallystick_node.clients.grpc_server import ClientServer
from tallystick_node.clients.idempotency_service import IdempotencyService
from tallystick_node.clients.monitoring_service import MonitoringService
from tallystick_node.limits import REQUEST_TIMEOUT_S
from tallystick_proto.transport import wire

MAX_REQUEST_BYTES: Final = 4_096
"""The size limit for a reflection request, which the response echoes."""
_HEALTH: Final[str] = health_pb2.DESCRIPTOR.services_by_name["Health"].full_name
_NAMES: Final = (
    wire.SERVICE,
    IdempotencyService.SERVICE.full_name,
    ChangesService.SERVICE.full_name,
    MonitoringService.SERVICE.full_name,
    _HEALTH,
    reflection.SERVICE_NAME,
)


def enable_reflection(server: ClientServer) -> None:
    servicer = reflection.aio.ReflectionServicer(_NAMES)

    async def info(requests: object, context: RawContext) -> AsyncIterator[bytes]:
        del requests  # read through the context instead, which allows a timeout
        answers = servicer.ServerReflectionInfo(_read_requests(context), context)
        # An async generator, despite its type annotation.
        async for answer in cast("AsyncIterable[ServerReflectionResponse]", answers):
            yield answer.SerializeToString()

    method: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(info)
    server.add_generic_rpc_handlers(
        (
            grpc.method_handlers_generic_handler(
                reflection.SERVICE_NAME, {"ServerReflectionInfo": method}
            ),
        )
    )


async def _read_requests(context: RawContext) -> AsyncIterator[ServerReflectionRequest]:
    """Yields reflection requests, aborting if one is too large or too slow.

    Raises:
        DecodeError: A request is malformed.
    """
    while True:
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                request: object = await context.read()
        except TimeoutError:
            await abort(
                context,
                grpc.StatusCode.DEADLINE_EXCEEDED,
                f"timed out after {REQUEST_TIMEOUT_S:.0f} s waiting for a request",
            )
        if not isinstance(request, bytes):  # the end of the stream
            return
        if len(request) > MAX_REQUEST_BYTES:
            await abort(
                context,
                grpc.StatusCode.INVALID_ARGUMENT,
                f"request too large: expected at most {MAX_REQUEST_BYTES} bytes",
            )
        yield ServerReflectionRequest.FromString(request)
