"""The addresses that peers announce for themselves when they connect.

If all addresses change at once, the ledger cannot record that, and `node.toml` does not list nodes
that joined later. But those list the earlier ones, so one node of each pair can connect and say
where it is.

An announcement replaces only a missing entry in `node.toml`, for the authenticated sender. It is
not stored, and whoever answers at that address must still prove the peer's identity.
"""

import re
from collections.abc import Iterable
from typing import Final

from pydantic import ValidationError

from tallystick_node.config import NodeConfig, PeerAddress

# The peer and client addresses. Each has room for a DNS name and a port.
_ANNOUNCEMENT: Final = re.compile(rb"([!-~]{1,260}) ([!-~]{1,260})")


class AnnouncedAddresses:
    """Completes a node's settings with its peers' announcements.

    Attributes:
        own: This node's announcement.
        config: The settings, with an entry for each unlisted peer that has announced itself.
    """

    def __init__(self, config: NodeConfig) -> None:
        own = config.nodes[config.raft_id]
        self.own = f"{own.peer} {own.client}".encode()
        self.config = config.model_copy(update={"nodes": dict(config.nodes)})
        self._listed = frozenset(config.nodes)

    def add(self, peer: int, announcement: bytes) -> bool:
        """Records a valid announcement of an unlisted peer, and returns whether it did."""
        found = _ANNOUNCEMENT.fullmatch(announcement)
        if found is None or peer in self._listed:
            return False
        try:
            self.config.nodes[peer] = PeerAddress(peer=found[1].decode(), client=found[2].decode())
        except ValidationError:
            return False
        return True

    def forget(self, peers: Iterable[int]) -> None:
        for peer in set(peers) - self._listed:
            self.config.nodes.pop(peer, None)
