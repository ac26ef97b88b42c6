"""Measures this machine's rate of bare gRPC calls between two Python processes.

This is an upper bound for the `unary` profile. The echo server runs in its own process, on the same
event loop as a node. `python -m tallystick_loadtests.echo` prints its port and exits when its stdin
closes.
"""

import asyncio
import subprocess
import sys
import time
from typing import Final

import grpc
import uvloop
from grpc import aio

from tallystick_cluster.interrupts import run_interruptible

SERVICE: Final = "tallystick.probe"
METHOD: Final = "Echo"
CALLERS: Final = 64
# About the size of a single-transfer Submit request and its response.
REQUEST: Final = bytes(330)
RESPONSE: Final = bytes(60)


def echo_calls_per_s(seconds: float) -> float:
    """Starts an echo server and returns the calls per second that 64 callers achieve."""
    with subprocess.Popen(
        [sys.executable, "-m", __name__], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as server:
        if server.stdin is None or server.stdout is None:
            raise RuntimeError("failed to open pipes to the echo server")
        try:
            return run_interruptible(_call(int(server.stdout.readline()), seconds))
        finally:
            server.stdin.close()


async def _call(port: int, seconds: float) -> float:
    answered = 0
    async with aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        echo: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(
            f"/{SERVICE}/{METHOD}"
        )
        await echo(REQUEST, wait_for_ready=True)
        started_s = time.perf_counter()

        async def call_on() -> None:
            nonlocal answered
            while time.perf_counter() - started_s < seconds:
                await echo(REQUEST)
                answered += 1

        await asyncio.gather(*(call_on() for _ in range(CALLERS)))
        return answered / (time.perf_counter() - started_s)


async def _serve() -> None:
    async def answer(_request: bytes, _context: object) -> bytes:
        return RESPONSE

    server = aio.server()
    handler: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(answer)
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler(SERVICE, {METHOD: handler}),)
    )
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    sys.stdout.write(f"{port}\n")
    sys.stdout.flush()
    await asyncio.to_thread(sys.stdin.read)
    await server.stop(grace=None)


if __name__ == "__main__":
    uvloop.run(_serve())
