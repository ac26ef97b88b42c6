"""What connects a node with the others: the port that they dial, and the lanes that it dials."""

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
from tallystick_node.peers.certificates import LinkCertificates
from tallystick_node.peers.handshake import Handshakes
from tallystick_node.peers.health_probes import HealthProbe
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.inbound_streams import InboundStreams, Inlet
from tallystick_node.peers.incarnations import Incarnations
from tallystick_node.peers.node_recovery import Operators, Recoveries, Witness
from tallystick_node.peers.restore_epochs import RestoreEpoch
from tallystick_node.peers.service import PeerServer
from tallystick_node.peers.transport import LinkEvents, Transport
from tallystick_node.storage import Store

_log = structlog.get_logger(__name__)


class Connections(Transport):
    """Both, by TLS. Belongs to the event loop."""

    def __init__(
        self,
        config: NodeConfig,
        identity: NodeIdentity,
        membership: Membership,
        store: Store,
        witness: Witness,
        operators: Operators,
        inlet: Inlet,
        events: LinkEvents,
        vitals: Callable[[], HealthProbe],
        sign_checkpoint: Callable[[int], Awaitable[bytes]],
    ) -> None:
        """Make them; `open` opens them.

        Args:
            config: which port.
            identity: of this node.
            membership: who the others are, and where.
            store: knows their incarnations, and has what one with a damaged log asks for.
            witness: knows who lives.
            operators: of the ledger.
            inlet: where frames go.
            events: what is reported.
            vitals: says how this node is.
            sign_checkpoint: returns a signed checkpoint for a tree size, for peers that ask.
        """
        self._address = config.listen_peer
        self._config, self._identity, self._vitals = config, identity, vitals
        self._membership, self._staying = membership, dict[int, Member]()
        # What others say of nodes that this one's log does not know yet.
        self._told = (
            config.membership(identity.genesis, identity.nodes) if identity.nodes else membership
        )
        self._given = self._told  # with the node's directory, by an operator
        self._teller = 0
        self._is_closed = False
        self._lineage = lineage = RestoreEpoch(identity, vitals(), membership, operators)
        pins, certificates = Incarnations(store), LinkCertificates(identity)
        self._proofs = Handshakes(identity, membership)
        super().__init__(identity, certificates, self._proofs, lineage, (), pins, events)
        self._open_lanes = InboundStreams((), lineage, pins, self.call_back)
        self._recoveries = Recoveries(
            identity, membership, pins, witness, operators, self._open_lanes.end
        )
        self._server = PeerServer(
            identity,
            certificates,
            self._proofs,
            self._open_lanes,
            inlet,
            store.payload,
            self._tell_vitals,
            sign_checkpoint,
            self._recoveries,
        )
        self._connect()

    async def open(self) -> None:
        """Opens the port and dials.

        Raises:
            AddressTakenError: the port is taken.
        """
        port = await self._server.start(self._address)
        _log.info("peer port open", address=self._address, port=port)
        self.start()

    def change_members(self, membership: Membership) -> None:
        """Others belong to the ledger, or are invited.

        A node that has just left stays connected for a while if it had a vote: others may need it.
        """
        former = self._membership.others(self._identity.raft_id)
        gone = membership.gone.keys() & former
        leaving = {each: former[each] for each in gone & self._membership.voters}
        if leaving:
            self._staying |= leaving
            self._await_departure(leaving, self._vitals().last_index)
        self._membership = membership
        if self._teller in membership.gone:
            self._told = membership  # it may have named accomplices
        self._recoveries.change_members(membership)
        self._lineage.change_members(membership)
        self._connect()
        self.start()
        for raft_id in gone - leaving.keys():
            self._open_lanes.end(raft_id)

    @property
    def given_up_ns(self) -> int:
        """When operators last decided to go on without this node, which lives; or 0."""
        return self._lineage.given_up_ns

    async def ask_vitals(self, peer: int) -> bytes | None:
        """Also hears of nodes that joined while this one was away: one of them may lead.

        Nobody can change what this node's own log says of a node.
        """
        answer = await super().ask_vitals(peer)
        vitals = HealthProbe.decode(answer or b"")
        if vitals is not None and vitals.nodes and vitals.nodes != self._told.rows:
            with suppress(LedgerError, ConfigError):
                told = self._config.membership(self._identity.genesis, vitals.nodes)
                if told.number > self._membership.number:
                    self._told, self._teller = told, peer
                    self._connect()
                    self.start()
        return answer

    def _tell_vitals(self) -> HealthProbe:
        return replace(
            self._vitals(), nodes=self._membership.rows if self._membership.number else b""
        )

    def _connect(self) -> None:
        membership, own = self._membership, self._identity.raft_id
        others = membership.peers(own) | self._staying
        if self._told.number > membership.number:
            taken = {
                identity
                for node in (*membership.known.values(), *self._given.known.values())
                for identity in (node.transport_identity, node.next_identity)
            }
            others |= {
                each: node
                for each, node in self._told.peers(own).items()
                if each not in membership.known and node.transport_identity not in taken
            }
        if self._given.number > membership.number:  # nodes that it knows may have other keys by now
            others |= self._given.peers(own)
        tables = (self._told.rows, self._given.rows, membership.rows)  # the last word counts
        self._proofs.accept((*others.values(), *membership.gone.values()), tables)
        former = self._open_lanes.raft_ids
        self._open_lanes.change_members(others.values(), membership.gone)
        self.change_peers(others.values())
        if ended := dict(former.items() - self._open_lanes.raft_ids.items()):
            asyncio.get_running_loop().call_later(OLD_KEYS_S, self._end_keys, ended)

    def _end_keys(self, raft_ids: Mapping[bytes, int]) -> None:
        """Ends what is left of these transport identities: lanes, and accomplices' places."""
        if self._is_closed:
            return
        self._open_lanes.end_keys(raft_ids)
        self.end_keys(raft_ids.values())
        if self._teller in raft_ids.values():
            self._told = self._membership
        self._connect()
        self.start()

    def _await_departure(self, leaving: Collection[int], index: int) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(DEPARTURE_S, self._let_go, leaving, index)

    def _let_go(self, leaving: Collection[int], index: int) -> None:
        """Ends the lanes of nodes that are gone, once this node knows that for good, with proof."""
        if self._vitals().durable_commit_index < index:
            self._await_departure(leaving, index)
            return
        for raft_id in leaving:
            self._staying.pop(raft_id, None)
            self._open_lanes.end(raft_id)
        self._connect()

    async def close(self) -> None:
        """Closes the port and all lanes."""
        self._is_closed = True
        self.stop_dialling()
        await self._server.stop()
