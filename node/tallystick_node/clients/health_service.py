"""gRPC's health service (https://github.com/grpc/grpc/blob/master/doc/health-checking.md).

The empty name and each of the port's services are SERVING until the node stops. The service
`readiness` is SERVING while the node is ready (health.py). No watcher can delay a check or a stop.
"""

from collections.abc import Callable
from operator import methodcaller
from typing import Final

import grpc
from google.protobuf.message import DecodeError
from grpc_health.v1 import health_pb2
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

from tallystick_node.capacities import Pool
from tallystick_node.clients.grpc_call import Call, Handler
from tallystick_node.clients.health import Health
from tallystick_node.limits import MAX_PROBE_REQUEST_BYTES

READINESS_SERVICE: Final = "readiness"


class HealthService:
    def __init__(self, health: Health, services: Callable[[], list[str]]) -> None:
        self._health = health
        self._services = services

    def handler(self) -> grpc.GenericRpcHandler:
        unary, stream = grpc.unary_unary_rpc_method_handler, grpc.unary_stream_rpc_method_handler
        encode = methodcaller("SerializeToString")
        methods: dict[str, Handler] = {
            "Check": unary(self.check, _decode_request, encode),
            "List": unary(self.list_all, None, encode),
            "Watch": stream(self.watch, _decode_request, encode),
        }
        return grpc.method_handlers_generic_handler("grpc.health.v1.Health", methods)

    async def check(self, request: HealthCheckRequest, call: Call) -> HealthCheckResponse:
        if request.service not in self._names():
            why = f"unknown service: expected one of {self._names()}"
            await call.abort(grpc.StatusCode.NOT_FOUND, why)
        if request.service == READINESS_SERVICE:
            await self._health.check()
        return self._response(request.service)

    async def list_all(self, *_: object) -> object:
        await self._health.check()
        statuses = {name: self._response(name) for name in self._names()}
        return health_pb2.HealthListResponse(statuses=statuses)  # type: ignore[attr-defined]

    async def watch(self, request: HealthCheckRequest, call: Call) -> None:
        call.move_to(Pool.HEALTH_WATCHES, call.peer())
        if request.service == READINESS_SERVICE:
            self._health.start_checks()
        sent = None
        while True:
            response = self._response(request.service)
            if response == sent:
                await self._health.wait_for_change()
            else:
                await call.write(sent := response)

    def _names(self) -> list[str]:
        return ["", READINESS_SERVICE, *self._services()]

    def _response(self, name: str) -> HealthCheckResponse:
        if name not in self._names():
            return HealthCheckResponse(status="SERVICE_UNKNOWN")
        health = self._health
        is_serving = health.is_ready if name == READINESS_SERVICE else not health.is_stopping
        return HealthCheckResponse(status="SERVING" if is_serving else "NOT_SERVING")


def _decode_request(message: bytes) -> HealthCheckRequest:
    if len(message) > MAX_PROBE_REQUEST_BYTES:
        raise DecodeError(f"expected at most {MAX_PROBE_REQUEST_BYTES} bytes")
    return HealthCheckRequest.FromString(message)
