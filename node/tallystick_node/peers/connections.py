"""Maintains a node's inbound and outbound peer connections as membership changes."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace

import structlog

from tallystick_ledger.errors import LedgerError
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_node.config import NodeConfig
from tallystick_node.errors import ConfigError
from tallystick_node.limits import DEPARTURE_S, OLD_KEYS_S
from tallystick_node.peers.announced_addresses import AnnouncedAddresses
from tallystick_node.peers.certificates import TlsContexts
from tallystick_node.peers.handshake import Handshakes
from tallystick_node.peers.health_probes import HealthProbe
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.inbound_streams import InboundCallbacks, InboundStreams
from tallystick_node.peers.incarnations import Incarnations
from tallystick_node.peers.node_recovery import LocalNodeView, Operators, RecoveryHandler
from tallystick_node.peers.restore_epochs import RestoreEpoch
from tallystick_node.peers.service import PeerServer
from tallystick_node.peers.transport import PeerCallbacks, Transport
from tallystick_node.storage import Store

_log = structlog.get_logger(__name__)


class Connections(Transport):
    """A node's peer server and outbound peer connections. Use only on the event loop."""

    def __init__(
        self,
        config: NodeConfig,
        identity: NodeIdentity,
        membership: Membership,
        store: Store,
        witness: LocalNodeView,
        operators: Operators,
        callbacks: InboundCallbacks,
        events: PeerCallbacks,
        health_probe: Callable[[], HealthProbe],
        sign_checkpoint: Callable[[int], Awaitable[bytes]],
    ) -> None:
        """Creates the server and the outbound streams without opening them.

        `store` keeps the peers' incarnations and supplies entries for their log repairs. `witness`
        reports which peers are alive. `health_probe` answers a health probe, and `sign_checkpoint`
        a peer's request for a tree size.
        """
        self._address = config.listen_peer
        self._config, self._identity, self._health_probe = config, identity, health_probe
        self._membership, self._staying = membership, dict[int, Member]()
        # A membership reported by a peer, with nodes that the local log does not know yet.
        self._learned = (
            config.membership(identity.genesis, identity.nodes) if identity.nodes else membership
        )
        self._given = self._learned  # supplied by an operator, in the node's directory
        self._learned_from = 0
        self._reported: dict[int, Membership] = {}  # each peer's own node table
        self._is_closed = False
        self._lineage = lineage = RestoreEpoch(identity, health_probe(), membership, operators)
        pins, certificates = Incarnations(store, identity.absent_peers), TlsContexts(identity)
        self._proofs = Handshakes(identity, membership)
        self._announced = announced = AnnouncedAddresses(config)
        super().__init__(
            identity,
            certificates,
            self._proofs,
            lineage,
            self._addresses,
            pins,
            events,
            announced.own,
        )
        self._inbound_streams = InboundStreams(
            (), lineage, pins, self.reconnect_now, self._add_announced, events.other_epoch
        )
        self._recoveries = RecoveryHandler(
            identity, membership, pins, witness, operators, self._inbound_streams.close_stream
        )
        self._server = PeerServer(
            identity,
            certificates,
            self._proofs,
            self._inbound_streams,
            callbacks,
            store.payload,
            self._own_health_probe,
            sign_checkpoint,
            self._recoveries,
        )
        self._connect()

    async def open(self) -> None:
        """Opens the peer port and starts connecting to peers.

        Raises:
            AddressTakenError: The peer port is in use.
        """
        port = await self._server.start(self._address)
        _log.info("peer port open", address=self._address, port=port)
        self.start()

    def change_members(self, membership: Membership) -> None:
        """Connects to added members and disconnects from removed ones.

        A removed voter stays connected for a while, because its vote may still be needed.
        """
        former = self._membership.others(self._identity.raft_id)
        gone = membership.gone.keys() & former
        leaving = {each: former[each] for each in gone & self._membership.voters}
        if leaving:
            self._staying |= leaving
            self._await_departure(leaving, self._health_probe().last_index)
        self._membership = membership
        self._reported.clear()  # the next probes report what is still newer
        if self._learned_from in membership.gone:
            self._learned = membership  # the removed peer may have reported malicious nodes
        self._recoveries.change_members(membership)
        self._lineage.change_members(membership)
        self._connect()
        self.start()
        for raft_id in gone - leaving.keys():
            self._inbound_streams.close_stream(raft_id)

    @property
    def excluded_by_restore_ns(self) -> int:
        """The time of the latest restore from backup that left out this node although it was still
        running, or 0.
        """
        return self._lineage.given_up_ns

    async def probe_health(self, peer: int) -> bytes | None:
        """Probes a peer, and connects to members that joined while this node was offline.

        One of those, or one that moved, may be the leader. A peer cannot override what the local
        log says about a node.
        """
        answer = await super().probe_health(peer)
        health_probe = HealthProbe.decode(answer or b"")
        if (
            health_probe is not None
            and health_probe.nodes
            and health_probe.nodes != self._membership.rows
        ):
            with suppress(LedgerError, ConfigError):
                theirs = self._config.membership(self._identity.genesis, health_probe.nodes)
                is_news = (
                    theirs.number > self._membership.number and theirs.rows != self._learned.rows
                )
                if is_news:
                    self._learned, self._learned_from = theirs, peer
                if is_news or theirs != self._reported.get(peer):
                    self._reported[peer] = theirs
                    self._connect()
                    self.start()
        return answer

    def client_address(self, member: Member) -> str:
        """Returns the address to which clients are redirected for a member."""
        return self._announced.config.client_address(member, self.last_address(member.raft_id))

    def _add_announced(self, peer: int, announcement: bytes) -> None:
        if not self._is_closed and self._announced.add(peer, announcement):
            self._connect()
            self.start()
            self.reconnect_now(peer)

    def _own_health_probe(self) -> HealthProbe:
        membership = self._membership
        return replace(
            self._health_probe(), nodes=membership.rows if any(membership.revision) else b""
        )

    def _addresses(self, member: Member) -> tuple[str, ...]:
        """Returns the addresses to try for a peer, ending with any that newer node tables list."""
        revision = self._membership.revision
        newer = [
            table.known[member.raft_id].peer_address
            for table in (self._given, *self._reported.values())
            if member.raft_id in table.known and table.revision > revision
        ]
        known = self._announced.config.peer_addresses(member)
        return tuple(dict.fromkeys(filter(None, (*known, *newer))))

    def _connect(self) -> None:
        membership, own = self._membership, self._identity.raft_id
        others = membership.peers(own) | self._staying
        if self._learned.number > membership.number:
            taken = {
                identity
                for node in (*membership.known.values(), *self._given.known.values())
                for identity in (node.transport_identity, node.next_identity)
            }
            others |= {
                each: node
                for each, node in self._learned.peers(own).items()
                if each not in membership.known and node.transport_identity not in taken
            }
        if self._given.number > membership.number:  # known nodes may have rotated their keys
            others |= self._given.peers(own)
        # later tables take precedence
        tables = (self._learned.rows, self._given.rows, membership.rows)
        self._proofs.set_peers((*others.values(), *membership.gone.values()), tables)
        former = self._inbound_streams.raft_id_by_key_hash
        self._inbound_streams.change_members(others.values(), membership.gone)
        self.change_peers(others.values())
        if ended := dict(former.items() - self._inbound_streams.raft_id_by_key_hash.items()):
            asyncio.get_running_loop().call_later(OLD_KEYS_S, self._retire_keys, ended)

    def _retire_keys(self, raft_ids: Mapping[bytes, int]) -> None:
        """Closes connections that use replaced keys, and forgets any membership learned from those
        peers.
        """
        if self._is_closed:
            return
        self._inbound_streams.close_by_keys(raft_ids)
        self.close_by_keys(raft_ids.values())
        self._announced.forget(raft_ids.values())
        if self._learned_from in raft_ids.values():
            self._learned = self._membership
        self._connect()
        self.start()

    def _await_departure(self, leaving: Collection[int], index: int) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(DEPARTURE_S, self._disconnect_removed, leaving, index)

    def _disconnect_removed(self, leaving: Collection[int], index: int) -> None:
        """Disconnects removed voters once their removal is durable and has a signed proof."""
        if self._health_probe().durable_commit_index < index:
            self._await_departure(leaving, index)
            return
        for raft_id in leaving:
            self._staying.pop(raft_id, None)
            self._inbound_streams.close_stream(raft_id)
        self._connect()

    async def close(self) -> None:
        self._is_closed = True
        self.stop_dialling()
        await self._server.stop()
