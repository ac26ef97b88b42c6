"""Pins each peer's incarnation, to detect a node that has lost its Raft state.

A peer's incarnation is pinned on first contact. After a node recovery, the operators' signed
statement (tallystick_ledger/governance/node_recovery.py) lists each node's incarnation, and only
that one can be pinned. A node that was absent from a restore counts as lost until such a statement
lists it.

A pin is made durable before it is used (`Store.pin_incarnation`). Known pins are cached, so only
the first contact with a peer waits for the disk.
"""

import asyncio
from collections.abc import Collection

from tallystick_ledger.governance.node_recovery import SignedRecovery, fingerprint
from tallystick_node.storage import Store


def lost_peers(store: Store, absent: frozenset[int]) -> frozenset[int]:
    """Returns the nodes that the latest node recovery declared lost, or else the `absent` ones."""
    kept = store.recovery
    return SignedRecovery.decode(kept).recovery.lost if kept else absent


def recovery_number(store: Store) -> int:
    """Returns the number of the latest node recovery that this node accepted, or 0."""
    kept = store.recovery
    return SignedRecovery.decode(kept).recovery.number if kept else 0


def accepting_peers(store: Store, raft_id: int) -> frozenset[int]:
    """Returns the peers that accepted this node's recovery, or an empty set if the latest node
    recovery was not this node's.
    """
    kept = store.recovery
    recovery = SignedRecovery.decode(kept).recovery if kept else None
    if recovery is None or recovery.raft_id != raft_id:
        return frozenset()
    return frozenset(recovery.counting) - {raft_id}


class Incarnations:
    """The peers' pinned incarnations, trusted on first use and stored durably.

    Use only on the event loop.

    Attributes:
        recovery: The latest recovery that this node accepted, or None.
        changing: The lock that protects changes to the pins and the recovery.
    """

    def __init__(self, store: Store, absent: frozenset[int] = frozenset()) -> None:
        """`absent` are the peers that did not take part in the restore that created this node."""
        self._store, self._absent = store, absent
        self._known: dict[int, bytes] = {}
        self.changing = asyncio.Lock()
        kept = store.recovery
        self.recovery = SignedRecovery.decode(kept) if kept else None

    async def accepts(self, raft_id: int, incarnation: bytes) -> bool:
        """Returns whether an incarnation matches the one stored for the peer. Stores it on first
        contact.
        """
        if raft_id not in self._known:
            async with self.changing:
                if not self.matches_recovery(raft_id, incarnation):
                    return False
                self._known[raft_id] = await asyncio.to_thread(
                    self._store.pin_incarnation, raft_id, incarnation
                )
        return self._known[raft_id] == incarnation

    def matches_recovery(self, raft_id: int, incarnation: bytes) -> bool:
        """Returns whether an incarnation is consistent with the latest recovery."""
        if self.recovery is None:
            return raft_id not in self._absent
        known = self.recovery.recovery.incarnations.get(raft_id)
        return known in {None, fingerprint(incarnation)}  # None: the peer joined after the recovery

    @property
    def absent(self) -> frozenset[int]:
        """The peers that were absent from the restore, and still have no valid incarnation."""
        return self._absent & self.recovery.recovery.lost if self.recovery else self._absent

    def pinned(self, raft_id: int) -> bytes | None:
        """Returns the fingerprint of a peer's pinned incarnation, or None."""
        found = self._known.get(raft_id) or self._store.pinned_incarnation(raft_id)
        return fingerprint(found) if found else None

    async def apply_recovery(self, signed: SignedRecovery, others: Collection[int]) -> None:
        """Stores a signed recovery and unpins the incarnations that it replaces.

        Returns once the change is durable. The caller must hold `changing`. `others` are the Raft
        ids of all peers.
        """
        counting = signed.recovery.counting
        gone = [each for each in others if self.pinned(each) != counting.get(each)]
        self.recovery = signed
        for raft_id in gone:
            self._known.pop(raft_id, None)
        await asyncio.to_thread(self._store.save_recovery, signed.encode(), gone)
