"""gRPC server reflection, with limits on request size and idle time.

Reflection lets tools such as grpcurl discover the API. It reveals only the published .proto files,
so it is unauthenticated. grpc's own servicer has no size or time limits, so this module adds them.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator
from typing import Any, Final, cast

import grpc
from google.protobuf import descriptor_pool, text_format
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpc_reflection.v1alpha import reflection
from grpc_reflection.v1alpha.reflection_pb2 import (
    DESCRIPTOR,
    ServerReflectionRequest,
    ServerReflectionResponse,
)

from tallystick_node.capacities import Pool
from tallystick_node.clients.authentication import RawContext, abort
from tallystick_node.clients.grpc_server import ClientServer
from tallystick_node.limits import MAX_PROBE_REQUEST_BYTES, REQUEST_TIMEOUT_S

_VERSIONS: Final = ("grpc.reflection.v1.ServerReflection", reflection.SERVICE_NAME)


def enable_reflection(server: ClientServer) -> None:
    """Adds both versions of reflection, which list the services that the server has so far."""
    _register_v1()
    servicer = reflection.aio.ReflectionServicer([*server.services(), *_VERSIONS])

    async def info(requests: object, context: RawContext) -> AsyncIterator[bytes]:
        del requests  # read through the context instead, which allows a timeout
        context.move_to(Pool.REFLECTION_STREAMS, context.peer())
        answers = servicer.ServerReflectionInfo(_read_requests(context), cast("Any", context))
        # An async generator, despite its type annotation.
        async for answer in cast("AsyncIterable[ServerReflectionResponse]", answers):
            yield answer.SerializeToString()

    method: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(info)
    server.add_generic_rpc_handlers(
        grpc.method_handlers_generic_handler(name, {"ServerReflectionInfo": method})
        for name in _VERSIONS
    )


def _register_v1() -> None:
    """Describes version 1, which grpcio lacks. It differs from v1alpha only in its name."""
    pool = descriptor_pool.Default()
    try:
        pool.FindServiceByName(_VERSIONS[0])
    except KeyError:
        alpha = FileDescriptorProto.FromString(DESCRIPTOR.serialized_pb)
        alpha.ClearField("options")
        renamed = text_format.MessageToString(alpha).replace("v1alpha", "v1")
        pool.Add(text_format.Parse(renamed, FileDescriptorProto()))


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
        if len(request) > MAX_PROBE_REQUEST_BYTES:
            await abort(
                context,
                grpc.StatusCode.INVALID_ARGUMENT,
                f"request too large: expected at most {MAX_PROBE_REQUEST_BYTES} bytes",
            )
        yield ServerReflectionRequest.FromString(request)
