"""The sending end: two lanes to each peer, kept open for as long as the node runs.

Theory of operation
-------------------
The task of a `PeerStream` dials, shows who this node is and checks who answered (wire.py). Then
frames leave as they come, until something breaks; what has not left is dropped (Raft sends again
what matters), the replica is told, and the peer is dialled again after a short, growing pause, or
as soon as it dials this node: it may just have started, and be needed for a majority.

What waits is bounded in bytes. Above the bound, and while the lane is closed, frames are dropped:
old consensus messages are worth nothing, and waiting for a slow peer must never slow down the
others.

A peer may refuse this node because it knows its id with another incarnation. That ends the node
(`on_refused`): it is the one that forgot.

A certificate outlives its key's place in the ledger. So a peer that has other keys than the genesis
gives it has to answer by a link, with a key that the ledger lists. Of anybody else only one word
counts: that it does not know this node, since both may have got new keys. Peers with the keys of
the genesis have no former ones, and may be of a release that knows only streams.
"""

import asyncio
import os
import re
import socket
import ssl
import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog
from grpc import aio

from tallystick_ledger.governance.membership import Member, Membership
from tallystick_node.fatal_errors import fatal_if_died
from tallystick_node.limits import (
    MAX_BULK_QUEUE_BYTES,
    MAX_CONTROL_QUEUE_BYTES,
    NOTE_TIMEOUT_S,
    RECONNECT_FIRST_S,
    RECONNECT_LONGEST_S,
    STREAM_OPEN_TIMEOUT_S,
    UNREACHABLE_S,
)
from tallystick_node.peers.certificates import LinkCertificates
from tallystick_node.peers.direct_connections import NoLinksError, OutboundConnection, dial
from tallystick_node.peers.grpc_streams import BROKEN, GrpcStream, channel_to, is_cancelling
from tallystick_node.peers.handshake import Handshakes
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.incarnations import Incarnations
from tallystick_node.peers.restore_epochs import RestoreEpoch
from tallystick_node.peers.wire import LANES, Hello, PeerRefusalError, Refusal

_log = structlog.get_logger(__name__)

_CERTIFICATE_REFUSED: Final = re.compile(r"CERTIFICATE_VERIFY_FAILED: (?P<why>[^:]+)")
"""Why gRPC refuses a certificate, such as `certificate has expired`, in the words of BoringSSL."""
_OTHER_KEY: Final = "it does not show the key that this node knows for it"


@dataclass(frozen=True, slots=True)
class LinkEvents:
    """What the transport reports, on the event loop.

    Attributes:
        unreachable: frames to this peer were lost.
        refused: this peer refuses this node's incarnation: (peer, what it said).
        disowned: to this peer, this node has left the ledger, or has an unknown certificate: (peer,
            refusal).
    """

    unreachable: Callable[[int], None]
    refused: Callable[[int, str], None]
    disowned: Callable[[int, str], None]


class _PeerMismatchError(Exception):
    """Who answered is not the peer that is known."""


class Transport:
    """The lanes to all peers. Belongs to the event loop."""

    def __init__(
        self,
        identity: NodeIdentity,
        certificates: LinkCertificates,
        proofs: Handshakes,
        lineage: RestoreEpoch,
        peers: Collection[Member],
        pins: Incarnations,
        events: LinkEvents,
    ) -> None:
        """Make it; `start` dials.

        Args:
            identity: own certificate and the authority.
            certificates: the same for links.
            proofs: show peers at once who dials.
            lineage: what peers are told, and what they may tell.
            peers: all of them.
            pins: what they are held to.
            events: what is reported.
        """
        self._shared = (identity, certificates, proofs, lineage, pins, events)
        self._lanes: dict[tuple[int, bool], PeerStream] = {}
        self._tasks: dict[PeerStream, asyncio.Task[None]] = {}
        self._add(peers)

    def start(self) -> None:
        """Dial every peer that is not dialled yet."""
        for lane in self._lanes.values():
            if lane not in self._tasks:
                task = asyncio.create_task(lane.run(), name=f"peer {lane.peer} {lane.name}")
                task.add_done_callback(fatal_if_died)
                self._tasks[lane] = task

    def stop_dialling(self) -> None:
        """End all lanes to others."""
        for task in self._tasks.values():
            task.cancel()

    def change_peers(self, peers: Collection[Member]) -> None:
        """Others are to be dialled, or elsewhere; `start` begins."""
        addresses = {peer.raft_id: peer.peer_address for peer in peers}
        self._drop(lambda lane: addresses.get(lane.peer) != lane.address)
        self._add(peers)

    def end_keys(self, raft_ids: Collection[int]) -> None:
        """End lanes to these that are open to keys which have ended; `change_peers` adds them."""
        self._drop(lambda lane: lane.peer in raft_ids and lane.is_outdated)

    def _drop(self, is_meant: Callable[["PeerStream"], bool]) -> None:
        for place, lane in list(self._lanes.items()):
            if is_meant(lane):
                del self._lanes[place]
                if lane in self._tasks:
                    self._tasks.pop(lane).cancel()

    def _add(self, peers: Collection[Member]) -> None:
        # Two connections: a megabyte on a common one would hold a heartbeat up.
        for lane, limit in ((b"B", MAX_BULK_QUEUE_BYTES), (b"C", MAX_CONTROL_QUEUE_BYTES)):
            for peer in peers:
                place = peer.raft_id, lane == b"B"
                if peer.peer_address and place not in self._lanes:
                    self._lanes[place] = PeerStream(
                        peer.raft_id, lane, peer.peer_address, limit, *self._shared
                    )
                if place in self._lanes:
                    self._lanes[place].expect(peer)

    def send(self, to: int, frame: bytes, *, bulk: bool) -> None:
        """Send a frame, or drop it."""
        lane = self._lanes.get((to, bulk))
        if lane is not None:
            lane.send(frame)

    async def ask_vitals(self, peer: int) -> bytes | None:
        """What a peer says of its clock and disk; None if it does not."""
        lane = self._lanes.get((peer, False))
        answer = None if lane is None else await lane.ask_vitals()
        # Its keys may have ended meanwhile.
        return answer if self._lanes.get((peer, False)) is lane else None

    async def ask_note(self, peer: int, size: int) -> bytes | None:
        """A checkpoint of the log with this size that a peer has signed; None if it does not."""
        lane = self._lanes.get((peer, False))
        with suppress(TimeoutError):
            async with asyncio.timeout(NOTE_TIMEOUT_S):
                return None if lane is None else await lane.ask_note(size)
        return None

    def call_back(self, peer: int) -> None:
        """Dial a peer at once, unless that is done: it has dialled this node."""
        for bulk in (True, False):
            if lane := self._lanes.get((peer, bulk)):
                lane.has_called.set()

    def is_connected(self, peer: int) -> bool:
        """Whether both lanes to this peer are open."""
        lanes = [self._lanes.get((peer, bulk)) for bulk in (True, False)]
        return all(lane is not None and lane.is_open for lane in lanes)


class PeerStream:
    """One lane to one peer.

    Attributes:
        has_called: Whether the peer was heard of since it was dialled last.
    """

    def __init__(
        self,
        peer: int,
        lane: bytes,
        address: str,
        limit_bytes: int,
        identity: NodeIdentity,
        certificates: LinkCertificates,
        proofs: Handshakes,
        lineage: RestoreEpoch,
        pins: Incarnations,
        events: LinkEvents,
    ) -> None:
        self.peer = peer
        self.name = LANES[lane]
        self._lane = lane
        self.address = address
        self._limit_bytes = limit_bytes
        self._identity = identity
        self._certificates = certificates
        self._proofs = proofs
        self._hello = lineage.hello
        self._lineage = lineage
        self._pins = pins
        self._events = events
        self._way: OutboundConnection | GrpcStream | None = None
        self._listed: frozenset[bytes] | None = None  # None: any key
        self._warned = ""
        self._closed_s = time.monotonic()
        self._pause_s = RECONNECT_FIRST_S
        self.has_called = asyncio.Event()

    @property
    def is_open(self) -> bool:
        """Whether frames leave."""
        return self._way is not None

    @property
    def is_outdated(self) -> bool:
        """Whether it is open to somebody who could not open it again."""
        return self._way is not None and not self._may_answer(self._way)

    def expect(self, peer: Member) -> None:
        """This is who has to answer from the next dialling on."""
        first = Membership.from_genesis(self._identity.genesis).members.get(self.peer)
        is_first = first is not None and first.transport_identity == peer.transport_identity
        listed = frozenset({peer.transport_identity, peer.next_identity} - {b""})
        self._listed = None if is_first else listed

    def send(self, frame: bytes) -> None:
        """Send a frame; drop it while the lane is closed, or above the bound."""
        if self._way is None or self._way.waiting_bytes + len(frame) > self._limit_bytes:
            self._lost()
        else:
            self._way.send(frame)

    async def ask_vitals(self) -> bytes | None:
        """As `Transport.ask_vitals`; None while the lane is closed: it shows who answers."""
        return None if self._way is None else await self._way.ask_vitals()

    async def ask_note(self, size: int) -> bytes | None:
        """As `Transport.ask_note`; nodes of release 0.1 know no ledger that needs it."""
        way = self._way
        return await way.ask_note(size) if isinstance(way, OutboundConnection) else None

    async def run(self) -> None:
        """Keep the lane open, for ever."""
        while True:
            try:
                await self._serve()
            except (PeerRefusalError, _PeerMismatchError, OSError, *BROKEN) as error:
                self._explain(error)
            except asyncio.CancelledError:
                if is_cancelling():
                    raise
            with suppress(TimeoutError):
                async with asyncio.timeout(self._pause_s):
                    await self.has_called.wait()
            self.has_called.clear()
            self._pause_s = min(2 * self._pause_s, RECONNECT_LONGEST_S)

    async def _serve(self) -> None:
        """Open the lane, and keep it until something breaks."""
        try:
            async with asyncio.timeout(STREAM_OPEN_TIMEOUT_S):
                link = await self._dial()
        except NoLinksError:
            await self._serve_by_stream()
            return
        try:
            await self._greet(link, link.greet(self._lane, self._hello))
            await self._use(link)
        finally:
            link.close()

    async def _dial(self) -> OutboundConnection:
        """Begin a link with the peer's present keys, or else with its next ones."""
        to = self._certificates, self.peer, self.address
        try:
            return await dial(*to, self._proofs.make(self.peer))
        except NoLinksError:
            if not self._proofs.has_next(self.peer):
                raise
        return await dial(*to, self._proofs.make(self.peer, is_next=True))

    async def _serve_by_stream(self) -> None:
        """The same with a node of release 0.1."""
        channel = channel_to(self._identity, self.peer, self.address)
        stream = GrpcStream(channel, self.name, self._hello)
        try:
            await self._greet(stream, stream.greet())
            await self._use(stream)
        finally:
            await stream.close()

    def _may_answer(self, way: OutboundConnection | GrpcStream) -> bool:
        return self._listed is None or way.identity in self._listed

    async def _greet(
        self, way: OutboundConnection | GrpcStream, greeting: Awaitable[Hello | None]
    ) -> None:
        """Wait for the answer to a hello, and check whose it is."""
        async with asyncio.timeout(STREAM_OPEN_TIMEOUT_S):
            try:
                hello = await greeting
            except PeerRefusalError as error:
                if error.refusal == Refusal.UNKNOWN_PEER or self._may_answer(way):
                    raise
                raise _PeerMismatchError(_OTHER_KEY) from error
            if not self._may_answer(way):
                raise _PeerMismatchError(_OTHER_KEY)
            await self._check(hello)

    async def _check(self, hello: Hello | None) -> None:
        """Check who answered."""
        if hello is None:
            raise _PeerMismatchError("the peer does not say who it is")
        if hello.raft_id != self.peer or hello.ledger_id != self._hello.ledger_id:
            raise _PeerMismatchError(f"node {hello.raft_id} of ledger {hello.ledger_id.hex()}")
        if not await self._pins.accepts(self.peer, hello.incarnation):
            raise _PeerMismatchError("its directory was emptied or made anew; it is not talked to")

    async def _use(self, way: OutboundConnection | GrpcStream) -> None:
        self._way = way
        self._warned = ""
        self._pause_s = RECONNECT_FIRST_S
        try:
            await way.until_ended()
        except Exception as error:
            _log.info("connection lost", peer=self.peer, lane=self.name, why=str(error))
            raise
        finally:
            self.has_called.clear()
            self._way = None
            self._closed_s = time.monotonic()
            self._lost()

    def _explain(self, error: Exception) -> None:
        """Tell why a lane does not open, where a person can do something about it."""
        match error:
            case PeerRefusalError(refusal=Refusal.INCARNATION):
                self._events.refused(self.peer, error.detail)
            case PeerRefusalError(refusal=Refusal.RESTORED):
                if self._lineage.is_replaced(error.detail):
                    self._events.refused(self.peer, "the ledger was restored without it")
                else:
                    self._warn("peer refuses this node", "it has lived through another restoration")
            case PeerRefusalError():
                self._events.disowned(self.peer, error.refusal)
                self._warn("peer refuses this node", error.detail)
            case _PeerMismatchError():
                self._warn("peer is not the one that is known", str(error))
            case ssl.SSLCertVerificationError():
                self._warn("the peer's certificate is not good", error.verify_message)
            case _ if found := _CERTIFICATE_REFUSED.search(_reason(error)):
                self._warn("the peer's certificate is not good", found["why"])
            case _ if time.monotonic() - self._closed_s > UNREACHABLE_S:
                self._warn("the peer cannot be reached", f"{self.address}: {_reason(error)}")

    def _warn(self, event: str, why: str) -> None:
        """Say it once, however often it is dialled in vain."""
        if why != self._warned:
            self._warned = why
            _log.warning(event, peer=self.peer, why=why)

    def _lost(self) -> None:
        # Not at once: the caller may be in the middle of the core's own work.
        asyncio.get_running_loop().call_soon(self._events.unreachable, self.peer)


def _reason(error: Exception) -> str:
    """What a person needs to know of an error."""
    if isinstance(error, aio.AioRpcError):
        return error.details() or error.code().name
    names_itself = isinstance(error, ssl.SSLError | socket.gaierror)
    if isinstance(error, OSError) and error.errno and not names_itself:
        return os.strerror(error.errno)  # asyncio says only that a call failed
    return str(error) or "no answer"
