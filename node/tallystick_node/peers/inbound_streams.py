"""Authenticates peers and tracks their inbound streams.

A stream's sender is whoever holds the private key of its TLS certificate, and the ledger maps that
key to a Raft id. The hello is only checked against that id. Frames are delivered with the
authenticated id, which the core compares with the frame's `from` field, so no frame can impersonate
another node.

A new stream from a peer replaces its previous one. The new one might instead be a delayed attempt,
or come from someone else with the same key, so the previous sender is notified and reconnects.

A stream is closed when the key that opened it is replaced (`close_by_keys`).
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


class DeliveryResult(Enum):
    """The outcome of delivering a frame to the replica."""

    TAKEN = auto()
    FULL = auto()
    """The frame was accepted, but reading must pause until the backlog shrinks."""
    REFUSED = auto()
    """The frame was invalid, and the stream must be closed."""


@dataclass(frozen=True, slots=True)
class InboundCallbacks:
    """The callbacks through which inbound frames reach the replica.

    Attributes:
        take: Delivers (peer, frame).
        room: Waits until the replica can accept more frames from a peer.
    """

    take: Callable[[int, bytes], DeliveryResult]
    room: Callable[[int], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class _OpenStream:
    identity: bytes
    end: Callable[[], object]


class InboundStreams:
    """Admits peers and keeps at most one inbound stream per peer and stream type.

    Use only on the event loop.
    """

    def __init__(
        self,
        others: Collection[Member],
        lineage: RestoreEpoch,
        pins: Incarnations,
        opened: Callable[[int], None] = lambda _: None,
        announced: Callable[[int, bytes], None] = lambda *_: None,
        other_epoch: Callable[[int], None] = lambda _: None,
    ) -> None:
        """Accepts the peers in `others`.

        `opened` is called when one opens a stream, `announced` when it sends its addresses, and
        `other_epoch` when it is rejected for its restore epoch.
        """
        self.announced = announced
        self._opened = opened
        self._other_epoch = other_epoch
        self.hello = lineage.hello
        self._lineage = lineage
        self._pins = pins
        self._raft_ids: dict[bytes, int] = {}
        self._gone: Mapping[int, Member] = {}
        self.change_members(others, {})
        self._warned: set[int] = set()
        self._streams: dict[tuple[int, str], _OpenStream] = {}

    @property
    def raft_id_by_key_hash(self) -> Mapping[bytes, int]:
        """The Raft id for each accepted TLS key hash."""
        return self._raft_ids

    def change_members(self, others: Collection[Member], gone: Mapping[int, Member]) -> None:
        """Sets the peers to accept, and the former members to reject as removed.

        A peer in a key rotation is also accepted with its next certificate.
        """
        self._gone = gone
        self._raft_ids = {
            identity: member.raft_id
            for member in others
            for identity in (member.transport_identity, member.next_identity)
            if identity
        }

    async def admit(self, certificate_pem: bytes, hello: Hello | None) -> int:
        """Checks a peer's certificate and hello, and returns its Raft id.

        `certificate_pem` is empty if none was presented. `hello` is None if missing or malformed.

        Raises:
            PeerRefusalError: The sender is unknown, or its hello does not match.
        """
        peer = self.identify(certificate_pem)
        if hello is None or hello.raft_id != peer:
            detail = (
                "the handshake message does not match the certificate, which belongs to node "
                f"{peer}"
            )
            raise PeerRefusalError(Refusal.WRONG_NODE, detail)
        if hello.ledger_id != self.hello.ledger_id:
            self._other_epoch(peer)
            raise self._lineage.refusal()
        if not await self._pins.accepts(peer, hello.incarnation):
            if peer not in self._warned:
                self._warned.add(peer)
                _log.warning("peer rejected: unexpected incarnation", peer=peer)
            raise PeerRefusalError(
                Refusal.INCARNATION,
                f"node {peer} is known here with a different incarnation (data directory id): its "
                "directory was wiped or recreated, so it has lost its votes and acknowledged "
                "entries",
            )
        return peer

    def open(self, peer: int, lane: str, certificate_pem: bytes, end: Callable[[], object]) -> None:
        """Registers a stream and closes the peer's previous stream of the same type.

        `end` is the callback that closes the new stream.
        """
        former = self._streams.get((peer, lane))
        self._streams[peer, lane] = _OpenStream(transport_identity(certificate_pem), end)
        if former is not None:
            former.end()
        self._opened(peer)

    def close_stream(self, peer: int) -> None:
        for lane in [each for each in self._streams if each[0] == peer]:
            self._streams.pop(lane).end()

    def close_by_keys(self, identities: Collection[bytes]) -> None:
        """Closes the streams that use one of these TLS keys, unless the key is again accepted for
        that peer.
        """
        for (peer, lane), found in list(self._streams.items()):
            if found.identity in identities and self._raft_ids.get(found.identity) != peer:
                self._streams.pop((peer, lane)).end()

    def close_all(self) -> None:
        for found in self._streams.values():
            found.end()

    def identify(self, certificate_pem: bytes) -> int:
        """Returns the Raft id for a certificate, or raises PeerRefusalError."""
        try:
            identity = transport_identity(certificate_pem)
        except ValueError:
            identity = b""
        if identity in self._raft_ids:
            return self._raft_ids[identity]
        if any(identity == node.transport_identity for node in self._gone.values()):
            raise PeerRefusalError(
                Refusal.GONE, "operators have removed the connecting node from the ledger"
            )
        detail = "the certificate does not belong to a known node of this ledger"
        raise PeerRefusalError(Refusal.UNKNOWN_PEER, detail)
