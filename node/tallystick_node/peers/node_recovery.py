"""Decides whether a peer that lost its directory may rejoin under its Raft id.

A peer with a new incarnation is normally rejected, because it has lost its votes and acknowledged
entries. `tallystick node recover` sends a recovery statement signed by the operators
(tallystick_ledger/governance/node_recovery.py) to all other nodes, over the peer port. This
requires both the lost node's keys and the operators' signatures, so neither a key thief nor an
operator can do it alone.

A node accepts the statement only if:

1. A quorum of active operators signed it, for this ledger, and it has not expired.
2. Its number is higher than that of every statement accepted before. The same statement may be
   repeated until the peer has rejoined with it.
3. It leaves the incarnations of this node and all other nodes unchanged.
4. The old incarnation is silent, so a running node cannot be displaced.
5. This node is not itself a stale replica. Two of three nodes that were wiped together wait for
   each other forever, because entries that they acknowledged may exist nowhere else.

From then on, this node rejects the old incarnation. Its response reports its current term, and no
forgotten vote can be in a later term than the highest one reported. The recovered node starts in
that term, as a stale replica with an empty log (consensus/stale_replica.py).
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
from tallystick_ledger.ids import NS_PER_S, PublicKey
from tallystick_ledger.limits import HASH_BYTES
from tallystick_node.errors import RecoveryRefusedError
from tallystick_node.limits import LISTEN_NS
from tallystick_node.peers.health_probes import ClockReading
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.incarnations import Incarnations

_STANDING: Final = struct.Struct("<I32s16sQQHI")
# The allowed clock skew between operators and nodes.
_TOLERANCE_NS: Final = 3600 * NS_PER_S

BACK_UP: Final = "restore the ledger from a backup with `tallystick restore`"


@dataclass(frozen=True, slots=True)
class Operators:
    """A live view of the ledger's operators and their quorum.

    Attributes:
        office_of: Returns the principal of an active operator key, or None for any other key.
        quorum: Returns the number of operators that must sign.
    """

    office_of: Callable[[PublicKey], bytes | None]
    quorum: Callable[[], int]


NO_OPERATORS: Final = Operators(lambda _: None, lambda: 1)

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class RecoveryResponse:
    """A peer's response to a recovery request.

    Attributes:
        number: The number of the latest recovery that the peer accepted, or 0.
        digest: That recovery's digest, or all zeros.
        incarnation: The fingerprint of the peer's own incarnation.
        term: The peer's current term.
        last_index: The peer's last log index.
        restorations: The ledger's restorations, in the format of the `RESTORED` file.
        quorum: The number of operators that must sign.
        nodes: The node table, if it has changed since the genesis.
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
        newest = (self.number, self.digest)
        position = (self.term, self.last_index, self.quorum, len(self.nodes))
        head = _STANDING.pack(*newest, self.incarnation, *position)
        return head + self.nodes + self.restorations.encode()

    @classmethod
    def decode(cls, content: bytes) -> Self:
        """Parses a response. Raises struct.error or UnicodeDecodeError if it is malformed."""
        number, digest, incarnation, term, last, quorum, size = _STANDING.unpack_from(content)
        nodes, rest = content[_STANDING.size :][:size], content[_STANDING.size + size :]
        return cls(number, digest, incarnation, term, last, rest.decode(), quorum, nodes)


class LocalNodeView(Protocol):
    """The local state needed to evaluate a recovery, provided by `LeaderEligibility`."""

    def is_known_current(self) -> bool:
        """Returns whether this node is known not to be a stale replica."""

    def last_response_ns(self, peer: int) -> int:
        """Returns the monotonic time of the last probe response from `peer`, or 0."""

    def now(self) -> ClockReading:
        """Returns the current wall-clock and monotonic times."""

    def on_peer_recovered(self, peer: int) -> None:
        """Reports that `peer` has lost its log and is rejoining with an empty one."""

    def log_position(self) -> tuple[int, int]:
        """Returns the current term and the last log index."""


class RecoveryHandler:
    """Handles the Recover RPC from peers that have lost their directory.

    Use only on the event loop.
    """

    def __init__(
        self,
        identity: NodeIdentity,
        membership: Membership,
        pins: Incarnations,
        witness: LocalNodeView,
        operators: Operators,
        end_lanes: Callable[[int], None],
    ) -> None:
        """Creates the handler. `end_lanes` closes the streams of a peer's old incarnation."""
        self._identity = identity
        self._membership = membership
        self._pins = pins
        self._witness = witness
        self._operators = operators
        self._end_lanes = end_lanes
        self._began_ns = witness.now().monotonic_ns
        self._said: dict[int, str] = {}

    def change_members(self, membership: Membership) -> None:
        self._membership = membership

    async def handle_request(self, peer: int, request: bytes) -> bytes:
        """Accepts the signed recovery in `request`, if any, and returns a `RecoveryResponse`.

        Args:
            peer: The caller's Raft id, according to its certificate.
            request: The signed recovery statement, or empty to query the status only.

        Raises:
            RecoveryRefusedError: The recovery is not allowed.
        """
        if not self._witness.is_known_current():
            raise RecoveryRefusedError(
                f"node {self._identity.raft_id} may have lost part of its own log and must catch "
                f"up first. If it cannot, {BACK_UP}"
            )
        await self._require_unreachable(peer)
        if request:
            await self._accept_recovery(peer, request)
        latest = self._pins.recovery
        return RecoveryResponse(
            latest.recovery.number if latest else 0,
            latest.recovery.digest if latest else bytes(HASH_BYTES),
            fingerprint(self._identity.incarnation),
            *self._witness.log_position(),
            encode_all(self._identity.restorations),
            self._operators.quorum(),
            self._membership.table if any(self._membership.revision) else b"",
        ).encode()

    async def _accept_recovery(self, peer: int, request: bytes) -> None:
        try:
            signed = SignedRecovery.decode(request)
        except SavedTextError as error:
            raise RecoveryRefusedError(str(error)) from error
        recovery = signed.recovery
        for raft_id in recovery.lost:
            await self._require_unreachable(raft_id)
        others = self._membership.others(self._identity.raft_id)
        async with self._pins.changing:  # excludes other recoveries and new pins
            if why_not := next(self._rejection_reasons(peer, signed), ""):
                if self._said.get(peer) != why_not:
                    self._said[peer] = why_not
                    _log.warning("rejected a peer's recovery", peer=peer, why=why_not)
                raise RecoveryRefusedError(why_not)
            await self._pins.apply_recovery(signed, others)
        for raft_id in others:
            if raft_id == peer or raft_id in recovery.lost:
                self._end_lanes(raft_id)
        self._witness.on_peer_recovered(peer)
        _log.warning("accepted a peer's recovery", peer=peer, number=recovery.number)

    async def _require_unreachable(self, raft_id: int) -> None:
        """Raises RecoveryRefusedError if the node still responds to health probes.

        First waits out `LISTEN_NS`, unless the node has already been silent that long.
        """
        response_ns = self._witness.last_response_ns(raft_id)
        rest_ns = max(response_ns, self._began_ns) + LISTEN_NS - self._witness.now().monotonic_ns
        if rest_ns > 0:
            await asyncio.sleep(rest_ns / NS_PER_S)
        if self._witness.last_response_ns(raft_id) != response_ns:
            raise RecoveryRefusedError(f"node {raft_id} is still running, so it cannot be replaced")

    def _rejection_reasons(self, peer: int, signed: SignedRecovery) -> Iterator[str]:
        """Yields the reasons to reject a signed recovery, cheapest checks first."""
        recovery, latest = signed.recovery, self._pins.recovery
        if recovery.ledger_id != self._identity.ledger_id:
            yield ("the recovery is for a different ledger")
        if recovery.raft_id != peer:
            yield ("the recovery is for a different node")
        if recovery.incarnations.keys() != self._membership.members.keys():
            yield (
                "the nodes disagree on the membership, or it has changed since the recovery was "
                "signed: wait until any new node has caught up, and run the command again"
            )
        if not 0 < recovery.until_ns - self._witness.now().clock_ns <= VALID_NS + _TOLERANCE_NS:
            yield ("the recovery has expired: ask the operators to sign a new one")
        if recovery.lost and not self._membership.can_lose({*recovery.lost, peer}):
            yield ("the nodes that are not lost would not form a majority")
        if latest is None or latest.recovery != recovery:
            yield from self._find_conflicts(peer, recovery, latest.recovery.number if latest else 0)
        elif self._pins.pinned(peer) is not None:
            yield (f"node {peer} has already used this recovery")
        quorum = self._operators.quorum()
        if signed.agreeing(self._operators.office_of) < quorum:
            yield (f"not enough signatures: {quorum} active operators must sign the recovery")

    def _find_conflicts(self, peer: int, recovery: Recovery, newest: int) -> Iterator[str]:
        """Yields the reasons why a new recovery conflicts with the pinned incarnations."""
        if recovery.number <= newest:
            yield (
                "a newer recovery has already been accepted: ask the operators to sign a new one"
            )
        for raft_id in self._pins.absent.intersection(recovery.counting) - {peer}:
            yield f"node {raft_id} was absent from the restore: stop it, and add --lost {raft_id}"
        known = {each: self._pins.pinned(each) for each in recovery.counting}
        known[self._identity.raft_id] = fingerprint(self._identity.incarnation)
        if known.pop(peer) == recovery.incarnations[peer]:
            yield (f"the recovery does not give node {peer} a new incarnation (data directory id)")
        for raft_id, incarnation in known.items():
            if incarnation not in {None, recovery.incarnations.get(raft_id)}:
                yield (
                    f"node {raft_id} is known here with a different incarnation (data directory "
                    "id) than the recovery lists"
                )
