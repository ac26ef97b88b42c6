"""Outbound connections to peers, with automatic reconnection.

Each `PeerStream` task connects, presents this node's identity and verifies the peer's (wire.py).
Frames are then sent as they come. On a failure, unsent frames are dropped (Raft retries) and the
replica is notified. The task reconnects with exponential backoff, or as soon as the peer connects
to this node: it may have just started and be needed for a quorum.

Send queues are bounded in bytes. Frames are dropped while a queue is full or its stream is closed,
because old Raft messages are worthless and a slow peer must never slow down the others.

If a peer knows this Raft id with a different incarnation, this node has lost Raft state and
terminates (`on_refused`).

A certificate stays valid after the ledger has replaced its key. A peer whose keys differ from the
genesis must therefore present a key that the ledger lists. From a server with any other key, only
an unknown-peer rejection is believed, since both nodes may have rotated their keys. Peers that
still have their genesis keys have no earlier ones.
"""

import asyncio
import os
import socket
import ssl
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog

from tallystick_ledger.governance.membership import Member, Membership
from tallystick_node.fatal_errors import exit_if_task_failed
from tallystick_node.limits import (
    MAX_BULK_QUEUE_BYTES,
    MAX_CONTROL_QUEUE_BYTES,
    NOTE_TIMEOUT_S,
    RECONNECT_FIRST_S,
    RECONNECT_LONGEST_S,
    STREAM_OPEN_TIMEOUT_S,
    UNREACHABLE_S,
)
from tallystick_node.peers.certificates import TlsContexts
from tallystick_node.peers.direct_connections import (
    DirectConnectionRejectedError,
    OutboundConnection,
    dial,
)
from tallystick_node.peers.handshake import Handshakes
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.incarnations import Incarnations
from tallystick_node.peers.restore_epochs import RestoreEpoch
from tallystick_node.peers.wire import LANES, Hello, PeerRefusalError, Refusal
from tallystick_proto.backoff import Backoff

_log = structlog.get_logger(__name__)

_OTHER_KEY: Final = "the peer presented a different key than the one that the ledger lists for it"


@dataclass(frozen=True, slots=True)
class PeerCallbacks:
    """Callbacks for connection failures and rejections by peers.

    All are called on the event loop.

    Attributes:
        unreachable: Called with a peer to which frames were lost.
        refused: Called with (peer, reason) when a peer rejects this node's incarnation.
        disowned: Called with (peer, refusal) when a peer considers this node removed or unknown.
        other_epoch: Called with a peer whenever it reports another restore epoch.
    """

    unreachable: Callable[[int], None]
    refused: Callable[[int, str], None]
    disowned: Callable[[int, str], None]
    other_epoch: Callable[[int], None]


class _PeerMismatchError(Exception):
    """The server at a peer's address is not the expected node."""


class Transport:
    """Maintains a bulk stream and a control stream to each peer.

    Use only on the event loop.
    """

    def __init__(
        self,
        identity: NodeIdentity,
        certificates: TlsContexts,
        proofs: Handshakes,
        lineage: RestoreEpoch,
        addresses_of: Callable[[Member], tuple[str, ...]],
        pins: Incarnations,
        events: PeerCallbacks,
        announcement: bytes,
    ) -> None:
        """Creates no streams yet. `addresses_of` lists the addresses to try for a peer."""
        self._shared = (identity, certificates, proofs, lineage, pins, events, announcement)
        self._streams: dict[tuple[int, bool], PeerStream] = {}
        self._tasks: dict[PeerStream, asyncio.Task[None]] = {}
        self._addresses_of = addresses_of

    def start(self) -> None:
        """Starts connecting the streams that are not running yet."""
        for lane in self._streams.values():
            if lane not in self._tasks:
                task = asyncio.create_task(lane.run(), name=f"peer {lane.peer} {lane.name}")
                task.add_done_callback(exit_if_task_failed)
                self._tasks[lane] = task

    def stop_dialling(self) -> None:
        for task in self._tasks.values():
            task.cancel()

    def change_peers(self, peers: Collection[Member]) -> None:
        """Adds and removes streams to match `peers`. Call `start` to connect new ones.

        A new address applies from the next connection on, so a peer stays connected until it moves.
        """
        raft_ids = {peer.raft_id for peer in peers}
        self._close_matching(lambda lane: lane.peer not in raft_ids)
        self._add(peers)

    def close_by_keys(self, raft_ids: Collection[int]) -> None:
        """Closes the streams to these peers that are authenticated by a replaced key.

        `change_peers` adds them again.
        """
        self._close_matching(lambda lane: lane.peer in raft_ids and lane.is_outdated)

    def _close_matching(self, is_meant: Callable[["PeerStream"], bool]) -> None:
        for place, lane in list(self._streams.items()):
            if is_meant(lane):
                del self._streams[place]
                if lane in self._tasks:
                    self._tasks.pop(lane).cancel()

    def _add(self, peers: Collection[Member]) -> None:
        # Two connections, so that a large append cannot delay a heartbeat.
        for lane, limit in ((b"B", MAX_BULK_QUEUE_BYTES), (b"C", MAX_CONTROL_QUEUE_BYTES)):
            for peer in peers:
                place, addresses = (peer.raft_id, lane == b"B"), self._addresses_of(peer)
                if addresses and place not in self._streams:
                    self._streams[place] = PeerStream(
                        peer.raft_id, lane, addresses, limit, *self._shared
                    )
                if place in self._streams:
                    self._streams[place].addresses = addresses or self._streams[place].addresses
                    self._streams[place].set_expected_keys(peer)

    def send(self, to: int, frame: bytes, *, bulk: bool) -> None:
        """Sends a frame without blocking, or drops it if the stream is closed or full."""
        lane = self._streams.get((to, bulk))
        if lane is not None:
            lane.send(frame)

    async def probe_health(self, peer: int) -> bytes | None:
        """Sends a health probe and returns the response, or None if unreachable.

        Redials both streams to a silent peer. A suspended process, or a NAT that has lost its
        state, leaves TCP connections open.
        """
        lane = self._streams.get((peer, False))
        if lane is not None and lane.is_silent:
            for stream in self._streams.values():
                if stream.peer == peer:
                    stream.redial()
        answer = None if lane is None else await lane.probe_health()
        # The peer's keys may have been replaced in the meantime.
        return answer if self._streams.get((peer, False)) is lane else None

    async def request_checkpoint(self, peer: int, size: int) -> bytes | None:
        """Requests a peer's signed checkpoint for a tree size; None on failure."""
        lane = self._streams.get((peer, False))
        with suppress(TimeoutError):
            async with asyncio.timeout(NOTE_TIMEOUT_S):
                return None if lane is None else await lane.request_checkpoint(size)
        return None

    def reconnect_now(self, peer: int) -> None:
        """Skips the reconnect backoff, because `peer` has just connected to this node."""
        for bulk in (True, False):
            if lane := self._streams.get((peer, bulk)):
                lane.has_connected.set()

    def is_connected(self, peer: int) -> bool:
        """Returns whether both streams to `peer` are open."""
        lanes = [self._streams.get((peer, bulk)) for bulk in (True, False)]
        return all(lane is not None and lane.is_open for lane in lanes)

    def last_address(self, peer: int) -> str:
        """Returns the address at which `peer` was last reached, or "" if it never was."""
        lane = self._streams.get((peer, False))
        return "" if lane is None else lane.connected_to


class PeerStream:
    """One outbound stream to a peer, reconnected with exponential backoff.

    Attributes:
        addresses: The addresses to try, in order of preference.
        connected_to: The address of the latest successful connection, which is tried first.
        has_connected: Set if the peer has connected to this node since the last attempt.
    """

    def __init__(
        self,
        peer: int,
        lane: bytes,
        addresses: tuple[str, ...],
        limit_bytes: int,
        identity: NodeIdentity,
        certificates: TlsContexts,
        proofs: Handshakes,
        lineage: RestoreEpoch,
        pins: Incarnations,
        events: PeerCallbacks,
        announcement: bytes,
    ) -> None:
        self.peer = peer
        self.name = LANES[lane]
        self._lane = lane
        self.addresses = addresses
        self.address = addresses[0]  # of the current attempt
        self.connected_to = ""
        self._limit_bytes = limit_bytes
        self._identity = identity
        self._certificates = certificates
        self._proofs = proofs
        self._hello = lineage.hello
        self._lineage = lineage
        self._pins = pins
        self._events = events
        self._announcement = announcement
        self._connection: OutboundConnection | None = None
        self._listed: frozenset[bytes] | None = None  # None accepts any key
        self._warned: dict[str, str] = {}  # the latest reason, by address
        self._closed_s = time.monotonic()
        self._backoff = Backoff(RECONNECT_FIRST_S, RECONNECT_LONGEST_S)
        self.has_connected = asyncio.Event()

    @property
    def is_open(self) -> bool:
        return self._connection is not None

    @property
    def is_outdated(self) -> bool:
        """Whether the open connection uses a key that the peer no longer has."""
        return self._connection is not None and not self._has_expected_key(self._connection)

    @property
    def is_silent(self) -> bool:
        return self._connection is not None and self._connection.is_silent

    def redial(self) -> None:
        """Closes the connection, so that `run` opens another."""
        if self._connection is not None:
            self._connection.close()

    def set_expected_keys(self, peer: Member) -> None:
        """Sets the TLS keys that the peer must present from the next connection on."""
        first = Membership.from_genesis(self._identity.genesis).members.get(self.peer)
        is_first = first is not None and first.transport_identity == peer.transport_identity
        listed = frozenset({peer.transport_identity, peer.next_identity} - {b""})
        self._listed = None if is_first else listed

    def send(self, frame: bytes) -> None:
        """Sends a frame, or reports it lost if the stream is closed or full."""
        if (
            self._connection is None
            or self._connection.waiting_bytes + len(frame) > self._limit_bytes
        ):
            self._on_disconnected()
        else:
            self._connection.send(frame)

    async def probe_health(self) -> bytes | None:
        """Sends a health probe over the authenticated stream. Returns None if it is closed."""
        return None if self._connection is None else await self._connection.probe_health()

    async def request_checkpoint(self, size: int) -> bytes | None:
        """Requests a signed checkpoint. Returns None if the stream is closed."""
        return None if self._connection is None else await self._connection.request_checkpoint(size)

    async def run(self) -> None:
        """Connects and reconnects until cancelled."""
        while True:
            closed_s = self._closed_s
            for address in filter(None, dict.fromkeys((self.connected_to, *self.addresses))):
                self.address = address
                try:
                    await self._serve()
                except (PeerRefusalError, _PeerMismatchError, OSError) as error:
                    self._report_failure(error)
                if self._closed_s != closed_s:  # the address worked
                    break
            with suppress(TimeoutError):
                async with asyncio.timeout(self._backoff.next_delay_s()):
                    await self.has_connected.wait()
            self.has_connected.clear()

    async def _serve(self) -> None:
        """Runs one connection until it fails."""
        async with asyncio.timeout(STREAM_OPEN_TIMEOUT_S):
            link = await self._dial()
        try:
            await self._exchange_hello(link)
            await self._use_connection(link)
        finally:
            link.close()

    async def _dial(self) -> OutboundConnection:
        """Opens a direct connection, retrying with the peer's next key if it has one."""
        to = self._certificates, self.peer, self.address
        try:
            return await dial(*to, self._proofs.create_proof(self.peer))
        except DirectConnectionRejectedError:
            if not self._proofs.has_next_key(self.peer):
                raise
        return await dial(*to, self._proofs.create_proof(self.peer, is_next=True))

    def _has_expected_key(self, connection: OutboundConnection) -> bool:
        return self._listed is None or connection.identity in self._listed

    async def _exchange_hello(self, connection: OutboundConnection) -> None:
        """Exchanges hellos and verifies the peer's key and identity."""
        async with asyncio.timeout(STREAM_OPEN_TIMEOUT_S):
            try:
                hello = await connection.exchange_hello(self._lane, self._hello, self._announcement)
            except PeerRefusalError as error:
                # Any other address may be one that the peer gave up along with stolen keys.
                is_recorded = self.address == self.addresses[0]
                if (
                    error.refusal == Refusal.UNKNOWN_PEER and is_recorded
                ) or self._has_expected_key(connection):
                    raise
                raise _PeerMismatchError(_OTHER_KEY) from error
            if not self._has_expected_key(connection):
                raise _PeerMismatchError(_OTHER_KEY)
            await self._check(hello)

    async def _check(self, hello: Hello | None) -> None:
        """Verifies the Raft id, ledger and incarnation in the peer's hello."""
        if hello is None:
            raise _PeerMismatchError("the peer did not send a valid handshake message")
        if hello.raft_id != self.peer or hello.ledger_id != self._hello.ledger_id:
            raise _PeerMismatchError(
                f"wrong peer: the server is node {hello.raft_id} of ledger {hello.ledger_id.hex()}"
            )
        if not await self._pins.accepts(self.peer, hello.incarnation):
            raise _PeerMismatchError(
                "the peer has a different incarnation (data directory id): its directory was "
                "wiped or recreated"
            )

    async def _use_connection(self, connection: OutboundConnection) -> None:
        if self.address not in {self.addresses[0], self.connected_to}:
            _log.warning(
                "the peer is not at its recorded address", peer=self.peer, using=self.address
            )
        self._connection, self.connected_to = connection, self.address
        self._warned.clear()
        self._backoff.reset()
        try:
            await connection.run_until_closed()
        except Exception as error:
            _log.info("connection lost", peer=self.peer, lane=self.name, why=str(error))
            raise
        finally:
            self.has_connected.clear()
            self._connection = None
            self._closed_s = time.monotonic()
            self._on_disconnected()

    def _report_failure(self, error: Exception) -> None:
        """Logs why a connection failed, and reports rejections to the replica."""
        match error:
            case PeerRefusalError(refusal=Refusal.INCARNATION):
                self._events.refused(self.peer, error.detail)
            case PeerRefusalError(refusal=Refusal.RESTORED):
                if self._lineage.is_replaced(error.detail):
                    self._events.refused(
                        self.peer, "the ledger was restored from a backup without this node"
                    )
                else:
                    self._report_other_epoch()
            case PeerRefusalError(refusal=Refusal.WRONG_LEDGER) if self._identity.restorations:
                self._report_other_epoch()  # a peer that was never restored knows no better reason
            case PeerRefusalError():
                self._events.disowned(self.peer, error.refusal)
                self._warn("peer refuses this node", error.detail)
            case _PeerMismatchError():
                self._warn("unexpected peer identity", str(error))
            case ssl.SSLCertVerificationError():
                self._warn("invalid peer certificate", error.verify_message)
            case _ if time.monotonic() - self._closed_s > UNREACHABLE_S:
                self._warn(
                    "the peer cannot be reached", f"{self.address}: {_describe_error(error)}"
                )

    def _report_other_epoch(self) -> None:
        self._events.other_epoch(self.peer)
        why = "the peer belongs to a different restoration of the ledger"
        self._warn("peer refuses this node", why)

    def _warn(self, event: str, why: str) -> None:
        """Logs a warning, unless the reason is the same as last time."""
        if why != self._warned.get(self.address):
            self._warned[self.address] = why
            _log.warning(event, peer=self.peer, why=why)

    def _on_disconnected(self) -> None:
        # Deferred, because the caller may be in the middle of a Raft step.
        asyncio.get_running_loop().call_soon(self._events.unreachable, self.peer)


def _describe_error(error: Exception) -> str:
    names_itself = isinstance(error, ssl.SSLError | socket.gaierror)
    if isinstance(error, OSError) and error.errno and not names_itself:
        return os.strerror(error.errno)  # asyncio's own message says only that the call failed
    return str(error) or ("no response")
