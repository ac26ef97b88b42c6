"""Which peers have lanes open to this node, and who may have one.

Theory of operation
-------------------
A lane's sender is whoever holds the private key of its TLS certificate; the ledger says which Raft
id that is. What the hello claims is only compared with it. Frames are handed on with that id, so no
frame can speak for another node (the core compares it with the frame's own `from`).

A peer that dials again has given its former lane up. Unless it was somebody else with its key, or a
call of its own that arrived late: so the former sender hears that its lane is over, and dials anew.

A lane does not outlast the key that it was opened with (`end_keys`).
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from enum import Enum, auto

import structlog

from tallystick_ledger.governance.membership import Member
from tallystick_node.peers.identity import transport_identity
from tallystick_node.peers.incarnations import Incarnations
from tallystick_node.peers.restore_epochs import RestoreEpoch
from tallystick_node.peers.wire import Hello, PeerRefusalError, Refusal

_log = structlog.get_logger(__name__)


class Taken(Enum):
    """What became of a frame."""

    TAKEN = auto()
    FULL = auto()
    """It was taken; no more should be read before there is room."""
    REFUSED = auto()
    """No honest peer sends this."""


@dataclass(frozen=True, slots=True)
class Inlet:
    """Where frames go.

    Attributes:
        take: takes (peer, frame).
        room: returns once there is room for more frames of a peer.
    """

    take: Callable[[int, bytes], Taken]
    room: Callable[[int], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class _Open:
    identity: bytes
    end: Callable[[], object]


class InboundStreams:
    """Belongs to the event loop."""

    def __init__(
        self,
        others: Collection[Member],
        lineage: RestoreEpoch,
        pins: Incarnations,
        opened: Callable[[int], None] = lambda _: None,
    ) -> None:
        """Make it.

        Args:
            others: the peers that are accepted.
            lineage: of this node.
            pins: what peers are held to.
            opened: told whose lane has opened.
        """
        self._opened = opened
        self.hello = lineage.hello
        self._lineage = lineage
        self._pins = pins
        self._raft_ids: dict[bytes, int] = {}
        self._gone: Mapping[int, Member] = {}
        self.change_members(others, {})
        self._warned: set[int] = set()
        self._lanes: dict[tuple[int, str], _Open] = {}

    @property
    def raft_ids(self) -> Mapping[bytes, int]:
        """Who is accepted, by transport identity."""
        return self._raft_ids

    def change_members(self, others: Collection[Member], gone: Mapping[int, Member]) -> None:
        """Others are accepted from now on.

        Args:
            others: who they are; also by the certificate that one is to have next.
            gone: those that are told that they have left the ledger.
        """
        self._gone = gone
        self._raft_ids = {
            identity: member.raft_id
            for member in others
            for identity in (member.transport_identity, member.next_identity)
            if identity
        }

    async def admit(self, certificate_pem: bytes, hello: Hello | None) -> int:
        """The Raft id of a sender.

        Args:
            certificate_pem: that it showed; empty if it showed none.
            hello: what it said; None if that was none.

        Raises:
            PeerRefusalError: it is not one of ours.
        """
        peer = self.identify(certificate_pem)
        if hello is None or hello.raft_id != peer:
            detail = f"the certificate is that of node {peer}"
            raise PeerRefusalError(Refusal.WRONG_NODE, detail)
        if hello.ledger_id != self.hello.ledger_id:
            raise self._lineage.refusal()
        if not await self._pins.accepts(peer, hello.incarnation):
            if peer not in self._warned:
                self._warned.add(peer)
                _log.warning("peer refused: it is not the incarnation that is known", peer=peer)
            raise PeerRefusalError(
                Refusal.INCARNATION,
                f"node {peer} is known here with another incarnation: its directory was emptied or "
                "made anew, so it has forgotten what it voted and acknowledged",
            )
        return peer

    def open(self, peer: int, lane: str, certificate_pem: bytes, end: Callable[[], object]) -> None:
        """Note that a peer has opened a lane, which ends its former one.

        Args:
            peer: who.
            lane: which.
            certificate_pem: that it was admitted with.
            end: ends it.
        """
        former = self._lanes.get((peer, lane))
        self._lanes[peer, lane] = _Open(transport_identity(certificate_pem), end)
        if former is not None:
            former.end()
        self._opened(peer)

    def is_open(self, peer: int, lane: str, end: Callable[[], object]) -> bool:
        """Whether no other has taken the place of a lane."""
        found = self._lanes.get((peer, lane))
        return found is not None and found.end == end

    def end(self, peer: int) -> None:
        """End the lanes of a peer."""
        for lane in [each for each in self._lanes if each[0] == peer]:
            self._lanes.pop(lane).end()

    def end_keys(self, identities: Collection[bytes]) -> None:
        """End the lanes that were opened with these keys, unless they count again."""
        for (peer, lane), found in list(self._lanes.items()):
            if found.identity in identities and self._raft_ids.get(found.identity) != peer:
                self._lanes.pop((peer, lane)).end()

    def end_all(self) -> None:
        """End every lane."""
        for found in self._lanes.values():
            found.end()

    def identify(self, certificate_pem: bytes) -> int:
        """The Raft id of whoever has a certificate.

        Raises:
            PeerRefusalError: it is not one of ours.
        """
        try:
            identity = transport_identity(certificate_pem)
        except ValueError:
            identity = b""
        if identity in self._raft_ids:
            return self._raft_ids[identity]
        if any(identity == node.transport_identity for node in self._gone.values()):
            raise PeerRefusalError(Refusal.GONE, "operators have removed it from the ledger")
        detail = "the certificate is not in the genesis"
        raise PeerRefusalError(Refusal.UNKNOWN_PEER, detail)
