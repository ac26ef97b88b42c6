"""Begins TLS on a connection of a node, with the handshake on a thread."""

import asyncio
import socket
import ssl
from concurrent.futures import Executor, ThreadPoolExecutor
from typing import Final

from tallystick_proto.transport.tls import SecureTransport

_OF_PEERS: Final = ThreadPoolExecutor(max_workers=1, thread_name_prefix="handshakes")


async def secure(
    connection: socket.socket,
    above: asyncio.Protocol,
    context: ssl.SSLContext,
    server_hostname: str | None = None,
    handshakes: Executor = _OF_PEERS,
) -> None:
    """Begin TLS on a connection, which belongs to the event loop from now on.

    Args:
        connection: a connected socket that does not block.
        above: gets the transport once both ends have shown their certificates.
        context: of a listening or a dialling end.
        server_hostname: whom the dialling end expects; None for the other.
        handshakes: where they are made; those of peers wait for nobody else's.

    Raises:
        ssl.SSLError, OSError: it failed.
    """
    transport = SecureTransport(above, context, server_hostname, handshakes)
    await asyncio.get_running_loop().connect_accepted_socket(lambda: transport, connection)
    await transport.shake_hands()
