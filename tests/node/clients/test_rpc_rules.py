"""Each RPC in the .proto files has an access rule, and none is served without one."""

from typing import Any

import grpc
import pytest
from grpc import aio
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2
from tests.node.client_port import serving

from tallystick_node.app import Node
from tallystick_node.clients.access import RULES
from tallystick_node.clients.grpc_server import ClientServer
from tallystick_node.clients.read_service import ReadService
from tallystick_node.fair_queue import ConnectionTable
from tallystick_proto.v1 import changes_pb2, idempotency_pb2, ledger_pb2, monitoring_pb2, peer_pb2


def declared() -> set[str]:
    """Paths of all RPCs of all services that a node may offer."""
    return {
        f"/{service.full_name}/{method.name}"
        for module in (
            changes_pb2,
            idempotency_pb2,
            ledger_pb2,
            monitoring_pb2,
            peer_pb2,
            health_pb2,
            reflection_pb2,
        )
        for service in module.DESCRIPTOR.services_by_name.values()
        for method in service.methods
    }


def test_each_declared_rpc_has_a_rule() -> None:
    assert set(RULES) == declared() | {each.replace("v1alpha", "v1") for each in declared()}


def test_each_read_rpc_has_exactly_one_method() -> None:
    assert Node  # importing it defines all services
    ours = [each for each in ReadService.__subclasses__() if "tallystick_node" in each.__module__]
    ours += [each for base in ours for each in base.__subclasses__()]
    served = [name for each in ours for name in object.__new__(each).methods()]
    paths = [x for x in declared() if x.startswith("/tallystick.") and ".Peer/" not in x]
    assert sorted([*served, "Submit", "SubmitStream"]) == sorted(x.split("/")[2] for x in paths)


async def test_a_method_without_a_rule_is_not_served(monkeypatch: pytest.MonkeyPatch) -> None:
    async def echo(request: bytes, context: "aio.ServicerContext[bytes, bytes]") -> bytes:
        del context
        return request

    server = ClientServer(ConnectionTable())
    handler: grpc.RpcMethodHandler[Any, Any] = grpc.unary_unary_rpc_method_handler(echo)
    methods = {"Ruled": handler, "Forgotten": handler}
    monkeypatch.setitem(RULES, "/a.B/Ruled", RULES["/grpc.health.v1.Health/Check"])
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("a.B", methods),))
    async with serving(server) as port, port.channel() as channel:
        ruled: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/a.B/Ruled")
        assert await ruled(b"hello", timeout=10) == b"hello"
        other: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/a.B/Forgotten")
        with pytest.raises(aio.AioRpcError) as caught:
            await other(b"hello", timeout=10)
        assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED
