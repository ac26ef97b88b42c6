"""Runs the client port's server without a ledger, on loopback and with TLS."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

import grpc
from grpc import aio
from tallystick_core import ServerCertificate
from tests.hostile.http2 import RawConnection

from tallystick_admin.pki import issue_node_certificate, make_ca
from tallystick_node.clients.grpc_server import ClientServer, TransportLimits
from tallystick_node.limits import MAX_PENDING_CALLS

CREDENTIALS: Final = issue_node_certificate(
    make_ca(now_ns=time.time_ns()),
    1,
    now_ns=time.time_ns(),
    names=("localhost", "127.0.0.1", "::1"),
)
CA_PEM: Final = CREDENTIALS.ca_certificate_pem


@dataclass
class ClientPort:
    server: ClientServer
    address: str

    def channel(self, *options: tuple[str, Any]) -> aio.Channel:
        """Returns a channel with a connection of its own."""
        options = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0), *options)
        return aio.secure_channel(self.address, grpc.ssl_channel_credentials(CA_PEM), options)

    async def raw(self, **options: Any) -> RawConnection:
        return await asyncio.to_thread(RawConnection, self.address, CA_PEM, **options)


@asynccontextmanager
async def serving(
    server: ClientServer,
    host: str = "127.0.0.1",
    max_pending_calls: int = MAX_PENDING_CALLS,
    **timeouts_s: float,
) -> AsyncIterator[ClientPort]:
    """Runs a server. `timeouts_s` replace those of `TransportLimits`."""
    certificate = ServerCertificate(CREDENTIALS.certificate_pem, CREDENTIALS.key_pem)
    timeouts = {name: timedelta(seconds=each) for name, each in timeouts_s.items()}
    limits = TransportLimits(max_pending_calls=max_pending_calls, **timeouts)
    port = server.listen(f"{host}:0", lambda: certificate, limits)
    try:
        yield ClientPort(server, f"{host}:{port}")
    finally:
        await server.stop(0)
