"""Load drivers for separate clients, each with its own connection and signer.

Each client has one pre-signed payment in flight, so nothing is batched before the leader. A failed
call or a change of leader makes the run invalid.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from grpc import aio

from tallystick.transport.direct_connection import open_direct_connection
from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.drivers.grpc_connection import GrpcConnection
from tallystick_loadtests.errors import InvalidRunError
from tallystick_loadtests.profiles import CLIENT_COUNT, SHAPES, UNBATCHED_CLIENTS, Profile
from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.send_schedule import Pacer
from tallystick_proto.transport import wire

TIMEOUT_S: Final = 60.0

Send = Callable[[bytes], Awaitable[wire.SubmitResponse]]


@dataclass(slots=True)
class ClientsDriver:
    """Runs the clients of `profile`, over the transport that it selects.

    The signers of `messages` take turns. `on_connected` is called before the first payment. For
    `outcome`, see `Driver`.
    """

    target: TargetCluster
    messages: list[bytes]
    profile: Profile
    on_connected: Callable[[], None]
    outcome: Outcome = field(default_factory=Outcome)

    async def run(self, pacer: Pacer) -> None:
        with ExitStack() as stack:
            try:
                async with asyncio.timeout(pacer.seconds + TIMEOUT_S):
                    senders = await self._connect_all(stack)
                    self.on_connected()
                    pacer.start()
                    await asyncio.gather(*(self._pay(*each, pacer) for each in enumerate(senders)))
            except (OSError, aio.AioRpcError) as error:
                raise InvalidRunError(f"invalid run: a client failed: {error!r}") from error
            self.outcome.elapsed_s = pacer.elapsed_s

    async def _connect_all(self, stack: ExitStack) -> list[Send]:
        leader, ca_pem = self.target.endpoints[0], self.target.ca_pem
        is_direct = self.profile in (Profile.CLIENTS, Profile.UNBATCHED)
        port = await self._direct_port(leader) if is_direct else None

        async def connect() -> Send:
            if port is not None:
                direct = await open_direct_connection(leader, port, ca_pem, "")
                stack.callback(direct.end)
                return partial(direct.send, timeout_s=TIMEOUT_S)
            is_unary = self.profile is not Profile.CLIENTS_STREAM
            connection = await GrpcConnection.open(leader, ca_pem, is_unary=is_unary)
            stack.callback(connection.end)
            return connection.send

        return [await connect() for _ in range(SHAPES[self.profile].window)]

    async def _direct_port(self, address: str) -> int:
        async with self.target.channel(address) as channel:
            submit: aio.UnaryUnaryMultiCallable[bytes, bytes]
            submit = channel.unary_unary(wire.SUBMIT_METHOD)
            call = submit(b"", timeout=TIMEOUT_S)
            await call  # an empty message is refused, but its response announces the port
            metadata = await call.initial_metadata()
        return int(metadata[wire.LINKS_KEY])

    async def _pay(self, client: int, send: Send, pacer: Pacer) -> None:
        for position in range(client, len(self.messages), CLIENT_COUNT):
            if (turn := await pacer.next()) is None:
                return
            response = await send(self.messages[position])
            self._take(response, position, turn[1])

    def _take(self, response: wire.SubmitResponse, position: int, since_s: float) -> None:
        if not self.outcome.take(response, position, (time.perf_counter() - since_s) * 1000):
            raise InvalidRunError("invalid run: the leader changed or was overloaded")


class UnbatchedDriver(ClientsDriver):
    """Each client sends a hold, waits for the response, and then sends the hold's capture.

    `messages` has the two in turn. `outcome` counts a call as one record, with one latency.
    """

    async def _pay(self, client: int, send: Send, pacer: Pacer) -> None:
        outcome = self.outcome
        for position in range(2 * client, len(self.messages) - 1, 2 * UNBATCHED_CLIENTS):
            if (turn := await pacer.next()) is None:
                return
            held = await send(self.messages[position])
            captured = await send(self.messages[position + 1])
            calls, refused = outcome.ok_records, outcome.refused
            self._take(held, position, turn[1])
            outcome.latencies_ms.pop()
            self._take(captured, position + 1, turn[1])
            outcome.ok_records = calls + (outcome.refused == refused)
