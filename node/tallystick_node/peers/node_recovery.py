"""Lets a peer come back that has lost its directory, if the operators say so.

Theory of operation
-------------------
A peer with a new incarnation is refused: it has forgotten whom it voted for and what it
acknowledged. `tallystick node recover` brings the operators' word
(tallystick_ledger/governance/node_recovery.py) to all other nodes, over the peer port. That takes
the lost node's keys, which say who asks, and the operators' signatures. Neither the thief of a
node's keys nor an operator can do it alone.

A node takes the word only if

1. a quorum of the operators in office has signed it, for this ledger, and lately;
2. its number is higher than that of all that this node has taken; the same word may come again
   until the peer has come back by it;
3. it leaves this node and all others as they are;
4. the old incarnation is silent. So a node that lives keeps its place;
5. this node itself has forgotten nothing. Two nodes of three that were emptied at a time wait for
   each other for ever: what one of them had acknowledged may be nowhere else.

From then on this node hears nothing of the old incarnation. Its answer says which term it has
reached: no forgotten vote can be in a later one. The new node begins in the latest of these terms,
as a copy that has everything to catch up with (consensus/stale_replica.py).
"""

import asyncio
import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, Protocol, Self

import structlog

from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.node_recovery import (
    VALID_NS,
    Recovery,
    SignedRecovery,
    fingerprint,
)
from tallystick_ledger.governance.restore import encode_all
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import HASH_BYTES
from tallystick_node.errors import RecoveryRefusedError
from tallystick_node.limits import LISTEN_NS
from tallystick_node.peers.health_probes import Moment
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.incarnations import Incarnations

_STANDING: Final = struct.Struct("<I32s16sQQHI")
_NS_PER_S: Final = 1_000_000_000
# What clocks of operators and nodes may differ by.
_TOLERANCE_NS: Final = 3600 * _NS_PER_S

BACK_UP: Final = "only a back-up of the ledger helps: `tallystick restore`"


@dataclass(frozen=True, slots=True)
class Operators:
    """What the ledger says of its operators now.

    Attributes:
        office_of: the principal of an operator in office whose key this is; None for other keys.
        quorum: how many of them decide.
    """

    office_of: Callable[[PublicKey], bytes | None]
    quorum: Callable[[], int]


NO_OPERATORS: Final = Operators(lambda _: None, lambda: 1)

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Standing:
    """What a node answers to a peer that wants to come back.

    Attributes:
        number: of the newest recovery that it has taken; 0 for none.
        digest: of the same; zero for none.
        incarnation: fingerprint of its own.
        term: which it has reached.
        last_index: of its log.
        restorations: of the ledger, as in the file `RESTORED`.
        quorum: how many operators have to sign.
        nodes: the state's table of nodes, once others belong to the ledger than in its genesis.
    """

    number: int
    digest: bytes
    incarnation: bytes
    term: int
    last_index: int
    restorations: str = ""
    quorum: int = 1
    nodes: bytes = b""

    def encode(self) -> bytes:
        """As it travels."""
        newest = (self.number, self.digest)
        position = (self.term, self.last_index, self.quorum, len(self.nodes))
        head = _STANDING.pack(*newest, self.incarnation, *position)
        return head + self.nodes + self.restorations.encode()

    @classmethod
    def decode(cls, content: bytes) -> Self:
        """Reads what `encode` wrote.

        Raises:
            struct.error, UnicodeDecodeError: it is something else.
        """
        number, digest, incarnation, term, last, quorum, size = _STANDING.unpack_from(content)
        nodes, rest = content[_STANDING.size :][:size], content[_STANDING.size + size :]
        return cls(number, digest, incarnation, term, last, rest.decode(), quorum, nodes)


class Witness(Protocol):
    """What this node knows of itself and the others; `LeaderEligibility` does."""

    def is_original(self) -> bool:
        """Whether this node has forgotten nothing."""

    def heard_ns(self, peer: int) -> int:
        """When a peer last answered, by the monotonic clock; 0 for never."""

    def now(self) -> Moment:
        """This node's clocks."""

    def starts_anew(self, peer: int) -> None:
        """A peer has forgotten what it acknowledged."""

    def log_position(self) -> tuple[int, int]:
        """Own term, and the last index of the log."""


class Recoveries:
    """Belongs to the event loop."""

    def __init__(
        self,
        identity: NodeIdentity,
        membership: Membership,
        pins: Incarnations,
        witness: Witness,
        operators: Operators,
        end_lanes: Callable[[int], None],
    ) -> None:
        """Make it.

        Args:
            identity: of this node.
            membership: all nodes.
            pins: of this node's peers.
            witness: knows who lives.
            operators: of the ledger.
            end_lanes: hears nothing more from what a peer was.
        """
        self._identity = identity
        self._membership = membership
        self._pins = pins
        self._witness = witness
        self._operators = operators
        self._end_lanes = end_lanes
        self._began_ns = witness.now().monotonic_ns
        self._said: dict[int, str] = {}

    def change_members(self, membership: Membership) -> None:
        """Others belong to the ledger from now on."""
        self._membership = membership

    async def answer(self, peer: int, request: bytes) -> bytes:
        """Answer a peer that wants to come back.

        Args:
            peer: who asks, by its certificate.
            request: the operators' word, or nothing, to ask how things stand.

        Raises:
            RecoveryRefusedError: it cannot come back, or not so.
        """
        if not self._witness.is_original():
            raise RecoveryRefusedError(
                f"node {self._identity.raft_id} has forgotten a part of its own log, and has to "
                f"catch up first. If it cannot, {BACK_UP}"
            )
        await self._require_silence(peer)
        if request:
            await self._take(peer, request)
        latest = self._pins.recovery
        return Standing(
            latest.recovery.number if latest else 0,
            latest.recovery.digest if latest else bytes(HASH_BYTES),
            fingerprint(self._identity.incarnation),
            *self._witness.log_position(),
            encode_all(self._identity.restorations),
            self._operators.quorum(),
            self._membership.table if self._membership.number else b"",
        ).encode()

    async def _take(self, peer: int, request: bytes) -> None:
        try:
            signed = SignedRecovery.decode(request)
        except SavedTextError as error:
            raise RecoveryRefusedError(str(error)) from error
        recovery = signed.recovery
        for raft_id in recovery.lost:
            await self._require_silence(raft_id)
        others = self._membership.others(self._identity.raft_id)
        async with self._pins.changing:  # no other word counts, and nobody is met, meanwhile
            if why_not := next(self._objections(peer, signed), ""):
                if self._said.get(peer) != why_not:
                    self._said[peer] = why_not
                    _log.warning("a peer may not come back", peer=peer, why=why_not)
                raise RecoveryRefusedError(why_not)
            await self._pins.renew(signed, others)
        for raft_id in others:
            if raft_id == peer or raft_id in recovery.lost:
                self._end_lanes(raft_id)
        self._witness.starts_anew(peer)
        _log.warning("operators let a peer start anew", peer=peer, number=recovery.number)

    async def _require_silence(self, raft_id: int) -> None:
        """Listens for a peer, unless it has been silent for long already."""
        heard_ns = self._witness.heard_ns(raft_id)
        rest_ns = max(heard_ns, self._began_ns) + LISTEN_NS - self._witness.now().monotonic_ns
        if rest_ns > 0:
            await asyncio.sleep(rest_ns / _NS_PER_S)
        if self._witness.heard_ns(raft_id) != heard_ns:
            raise RecoveryRefusedError(f"node {raft_id} runs, so nothing may take its place")

    def _objections(self, peer: int, signed: SignedRecovery) -> Iterator[str]:
        """What speaks against the operators' word, the cheapest first."""
        recovery, latest = signed.recovery, self._pins.recovery
        if recovery.ledger_id != self._identity.ledger_id:
            yield "this is for another ledger"
        if recovery.raft_id != peer:
            yield "this is for another node"
        if recovery.incarnations.keys() != self._membership.members.keys():
            yield "the ledger has other nodes by now: have the operators sign a new one"
        if not 0 < recovery.until_ns - self._witness.now().clock_ns <= VALID_NS + _TOLERANCE_NS:
            yield "this has ended: have the operators sign a new one"
        if recovery.lost and not self._membership.can_lose({*recovery.lost, peer}):
            yield "without these nodes there is no majority"
        if latest is None or latest.recovery != recovery:
            yield from self._changes(peer, recovery, latest.recovery.number if latest else 0)
        elif self._pins.pinned(peer) is not None:
            yield f"node {peer} has come back by this once already"
        quorum = self._operators.quorum()
        if signed.agreeing(self._operators.office_of) < quorum:
            yield f"it takes the signatures of {quorum} operators in office"

    def _changes(self, peer: int, recovery: Recovery, newest: int) -> Iterator[str]:
        """What a recovery must not change."""
        if recovery.number <= newest:
            yield "a newer one is known here: have the operators sign a new one"
        known = {each: self._pins.pinned(each) for each in recovery.counting}
        known[self._identity.raft_id] = fingerprint(self._identity.incarnation)
        if known.pop(peer) == recovery.incarnations[peer]:
            yield f"this leaves node {peer} as it was"
        for raft_id, incarnation in known.items():
            if incarnation not in {None, recovery.incarnations.get(raft_id)}:
                yield f"node {raft_id} is known here with another incarnation"
