"""A minimal gRPC server for tests of connections."""

import inspect

import grpc

from tallystick_proto.transport import wire


class Server:
    """A node that responds to these methods with raw bytes."""

    def __init__(self, methods: dict[str, object], service: str = wire.SERVICE) -> None:
        self._methods, self._service = methods, service

    async def __aenter__(self) -> str:
        self._grpc = grpc.aio.server(options=[("grpc.max_send_message_length", 64 << 20)])
        handlers = {
            name: (
                grpc.unary_stream_rpc_method_handler(method)
                if inspect.isasyncgenfunction(method)
                else grpc.unary_unary_rpc_method_handler(method)
            )
            for name, method in self._methods.items()
        }
        self._grpc.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(self._service, handlers),)
        )
        port = self._grpc.add_insecure_port("127.0.0.1:0")
        await self._grpc.start()
        return f"127.0.0.1:{port}"

    async def __aexit__(self, *_: object) -> None:
        await self._grpc.stop(None)
