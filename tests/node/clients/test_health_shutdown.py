"""A stopping node notifies its health watchers without waiting for them."""

import asyncio

import grpc.aio
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

from tallystick_node.app import announce_stop

# A flow-control window too small to receive a whole response.
STUBBORN = (("grpc.http2.lookahead_bytes", 5), ("grpc.http2.bdp_probe", 0))


async def test_non_reading_health_watcher_does_not_block_shutdown() -> None:
    server, servicer = grpc.aio.server(), health.aio.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", options=STUBBORN) as channel:
        call = health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest())
        await call.wait_for_connection()
        with pytest.raises(TimeoutError):  # this watcher is indeed stalled
            await asyncio.wait_for(
                servicer.set("", health_pb2.HealthCheckResponse.NOT_SERVING), 0.5
            )
        await asyncio.wait_for(announce_stop(servicer), 20)
        call.cancel()
    await server.stop(None)
