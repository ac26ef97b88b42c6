"""Starts TLS on a connected socket, with the handshake off the event loop."""

import asyncio
import socket
import ssl
from concurrent.futures import Executor, ThreadPoolExecutor
from typing import Final

from tallystick_proto.transport.tls import SecureTransport

OF_PEERS: Final = ThreadPoolExecutor(max_workers=1, thread_name_prefix="handshakes")
# For connections whose proof was not verified, so that they cannot delay a peer's handshake.
OF_STRANGERS: Final = ThreadPoolExecutor(max_workers=1, thread_name_prefix="unproven handshakes")


async def start_tls(
    connection: socket.socket,
    above: asyncio.Protocol,
    context: ssl.SSLContext,
    server_hostname: str | None = None,
    handshakes: Executor = OF_PEERS,
) -> None:
    """Performs a TLS handshake on a socket and attaches the protocol `above` to it.

    Args:
        connection: A connected, non-blocking socket. The event loop takes ownership of it.
        above: The protocol that receives the transport after the handshake.
        context: A server or client TLS context.
        server_hostname: The expected server name, or None on the server side.
        handshakes: The executor for the handshake. The default is reserved for peers.

    Raises:
        ssl.SSLError, OSError: The handshake failed.
    """
    transport = SecureTransport(above, context, server_hostname, handshakes)
    await asyncio.get_running_loop().connect_accepted_socket(lambda: transport, connection)
    await transport.handshake()
