"""The incarnations that count for this node's peers.

A peer's first contact decides, unless operators have said since that a node starts anew: their word
(tallystick_ledger/governance/node_recovery.py) names an incarnation for each node, and only that
may be the first.

Pins are durable before they count (`Store.pin_incarnation`); known ones are answered from memory,
so that the event loop waits for a disk only when a peer is met for the very first time.
"""

import asyncio
from collections.abc import Collection

from tallystick_ledger.governance.node_recovery import SignedRecovery, fingerprint
from tallystick_node.storage import Store


def lost_peers(store: Store, peers: Collection[int]) -> set[int]:
    """The peers of which no incarnation counts, because operators have called them lost."""
    kept = store.recovery
    return set(SignedRecovery.decode(kept).recovery.lost.intersection(peers)) if kept else set()


def companions(store: Store, raft_id: int) -> frozenset[int]:
    """The nodes that have let this one start anew; none if it did not."""
    kept = store.recovery
    recovery = SignedRecovery.decode(kept).recovery if kept else None
    if recovery is None or recovery.raft_id != raft_id:
        return frozenset()
    return frozenset(recovery.counting) - {raft_id}


class Incarnations:
    """Belongs to the event loop.

    Attributes:
        recovery: the newest that this node has taken; None if there never was one.
        changing: held by whoever changes what counts.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._known: dict[int, bytes] = {}
        self.changing = asyncio.Lock()
        kept = store.recovery
        self.recovery = SignedRecovery.decode(kept) if kept else None

    async def accepts(self, raft_id: int, incarnation: bytes) -> bool:
        """Whether this is the incarnation that `raft_id` has, or has from now on."""
        if raft_id not in self._known:
            async with self.changing:
                if not self.may_count(raft_id, incarnation):
                    return False
                self._known[raft_id] = await asyncio.to_thread(
                    self._store.pin_incarnation, raft_id, incarnation
                )
        return self._known[raft_id] == incarnation

    def may_count(self, raft_id: int, incarnation: bytes) -> bool:
        """Whether the newest recovery leaves a peer this incarnation."""
        if self.recovery is None:
            return True
        known = self.recovery.recovery.incarnations.get(raft_id)
        return known in {None, fingerprint(incarnation)}  # None: it has joined since

    def pinned(self, raft_id: int) -> bytes | None:
        """The fingerprint of the incarnation that a peer has shown; None if it never came."""
        found = self._known.get(raft_id) or self._store.pinned_incarnation(raft_id)
        return fingerprint(found) if found else None

    async def renew(self, signed: SignedRecovery, others: Collection[int]) -> None:
        """Lets a recovery count; returns when that is durable. The caller holds `changing`.

        Args:
            signed: the recovery.
            others: Raft ids of all peers.
        """
        counting = signed.recovery.counting
        gone = [each for each in others if self.pinned(each) != counting.get(each)]
        self.recovery = signed
        for raft_id in gone:
            self._known.pop(raft_id, None)
        await asyncio.to_thread(self._store.keep_recovery, signed.encode(), gone)
