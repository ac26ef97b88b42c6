"""Simulated peer connections, with the interface of `tallystick_node.peers.connections`."""

import asyncio
from collections.abc import Callable
from typing import Final

from tests.simulator.network import Network
from tests.simulator.trace import Trace
from tests.simulator.virtual_loop import Process

from tallystick_ledger.governance.membership import Member, Membership
from tallystick_node.peers.health_probes import HealthProbe
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.inbound_streams import InboundCallbacks
from tallystick_node.peers.incarnations import Incarnations
from tallystick_node.peers.node_recovery import LocalNodeView, Operators, RecoveryHandler
from tallystick_node.peers.transport import PeerCallbacks
from tallystick_node.storage import Store

ANSWER_S: Final = 2.0


class Switch:
    """The registry of nodes whose peer connections are open."""

    def __init__(self, network: Network, trace: Trace) -> None:
        self.network = network
        self.trace = trace
        self.open: dict[int, SimLinks] = {}
        self.outdated: set[int] = set()  # the nodes that respond to probes like release 0.9.0


class SimLinks:
    """The peer connections of one run of a node."""

    excluded_by_restore_ns = 0

    def __init__(
        self,
        switch: Switch,
        config: object,
        identity: NodeIdentity,
        membership: Membership,
        store: Store,
        witness: LocalNodeView,
        operators: Operators,
        callbacks: InboundCallbacks,
        events: PeerCallbacks,
        vitals: Callable[[], HealthProbe],
        sign_checkpoint: object,
    ) -> None:
        """Creates the connections. The arguments after `switch` match `Connections`.

        `config` is unused, and so is `sign_checkpoint`, because simulated peers request no
        checkpoints.
        """
        self._switch = switch
        self._raft_id = identity.raft_id
        self._incarnation = identity.incarnation
        self._store = store
        self._pins = Incarnations(store, identity.absent_peers)
        self.recoveries = RecoveryHandler(
            identity, membership, self._pins, witness, operators, lambda _: None
        )
        self._callbacks = callbacks
        self._events = events
        self._health_probe = vitals
        del config, sign_checkpoint
        process = Process.current()
        if process is None:
            raise RuntimeError("links belong to a process")
        self.context = process.context

    def change_members(self, membership: Membership) -> None:
        self.recoveries.change_members(membership)

    async def open(self) -> None:
        self._switch.open[self._raft_id] = self

    async def close(self) -> None:
        self._switch.open.pop(self._raft_id, None)

    def send(self, to: int, frame: bytes, *, bulk: bool) -> None:
        there = self._switch.open.get(to)
        if there is None:
            asyncio.get_running_loop().call_soon(self._events.unreachable, to)
            return
        self._carry(there, frame, lambda: there.take(self, frame), bulk=bulk)

    def take(self, sender: "SimLinks", frame: bytes) -> None:
        """Handles an incoming frame."""
        self._switch.trace.note(bytes((sender._raft_id, self._raft_id)) + frame[:64])
        if self._knows(sender):
            self._callbacks.take(sender._raft_id, frame)
        else:
            why = f"node {sender._raft_id} is known here with a different incarnation"
            self._carry(sender, b"", lambda: sender._events.refused(self._raft_id, why))

    async def probe_health(self, peer: int) -> bytes | None:
        there = self._switch.open.get(peer)
        if there is None or not self._knows(there):
            return None
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def hear(vitals: bytes) -> None:
            if not answer.done():
                answer.set_result(vitals)

        def ask() -> None:
            if not there._knows(self):
                return
            vitals = there._health_probe().encode()
            if peer in self._switch.outdated:
                vitals = vitals[:-3]  # without the stage of short logs, and what follows it
            there._carry(self, b"", lambda: hear(vitals))

        self._carry(there, b"", ask)
        try:
            async with asyncio.timeout(ANSWER_S):
                return await answer
        except TimeoutError:
            return None

    def _knows(self, other: "SimLinks") -> bool:
        """Whether a peer's incarnation matches the pinned one. Pins it on first contact."""
        raft_id, incarnation = other._raft_id, other._incarnation
        may_count = self._pins.matches_recovery(raft_id, incarnation)
        return may_count and self._store.pin_incarnation(raft_id, incarnation) == incarnation

    async def request_checkpoint(self, peer: int, size: int) -> bytes | None:
        """Not implemented, because simulated ledgers have no real membership changes to prove."""
        raise NotImplementedError

    def is_connected(self, peer: int) -> bool:
        return peer in self._switch.open

    def client_address(self, member: Member) -> str:
        return member.client_address

    def _carry(
        self, to: "SimLinks", frame: bytes, arrive: Callable[[], None], *, bulk: bool = False
    ) -> None:
        self._switch.network.carry(self._raft_id, to._raft_id, frame, arrive, to.context, bulk=bulk)
