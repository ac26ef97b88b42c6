"""Opens direct TLS connections to a peer port under any identity."""

import asyncio
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

from tallystick_admin import pki
from tallystick_node.peers.direct_connections import OutboundConnection, dial
from tallystick_node.peers.handshake import Handshakes
from tallystick_node.peers.wire import Hello, PeerRefusalError


@dataclass
class Caller:
    """A caller that presents any certificate, or none."""

    ca_pem: bytes
    credentials: pki.NodeCredentials | None
    directory: Path
    proofs: Handshakes
    context: ssl.SSLContext = field(init=False)

    def __post_init__(self):
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.load_verify_locations(cadata=self.ca_pem.decode())
        if self.credentials is not None:
            both = self.directory / "caller.pem"
            both.write_bytes(self.credentials.certificate_pem + self.credentials.key_pem)
            self.context.load_cert_chain(both)

    async def open(self, peer: int, address: str) -> OutboundConnection:
        """Connects to a node's peer port without sending a hello."""
        certificates = SimpleNamespace(for_outbound_peers=lambda: self.context)
        return await dial(certificates, peer, address, self.proofs.create_proof(peer))

    async def refusal(
        self, peer: int, address: str, lane: bytes, hello: Hello | None, frames: list[bytes]
    ) -> str:
        """Sends data on a new connection and returns the refusal or the error's name."""
        try:
            async with asyncio.timeout(10):
                link = await self.open(peer, address)
                try:
                    if hello is None:
                        link.send(b"nobody")
                    else:
                        await link.exchange_hello(lane, hello)
                    for frame in frames:
                        link.send(frame)
                    await link.run_until_closed()
                finally:
                    link.close()
        except PeerRefusalError as error:
            return error.refusal
        except OSError as error:
            return type(error).__name__
