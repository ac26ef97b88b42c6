"""Proofs, sent before the TLS handshake, that a connection comes from a peer
(signing/peer_handshake.py).

Proofs are based on the nodes' ledger keys. A node's next key is accepted too, because it may switch
keys before this node learns of it.

An eavesdropper could replay a proof, so each is accepted only once. Proofs are forgotten after a
restart or after thousands of newer ones from the same node, but replaying one gains only a TLS
handshake.
"""

import os
from collections.abc import Iterable
from contextlib import suppress

from cachetools import FIFOCache

from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.ids import LedgerId
from tallystick_ledger.signing import peer_handshake
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.limits import MAX_SEEN_PROOFS
from tallystick_node.peers.identity import NodeIdentity


class Handshakes:
    """Creates and verifies the proofs that precede the TLS handshake between peers.

    Use only on the event loop.
    """

    def __init__(self, identity: NodeIdentity, membership: Membership) -> None:
        self._identity = identity
        self._own = identity.ledger_key.public_key
        self._raft_ids: dict[bytes, int] = {}
        self._secrets: dict[bytes, bytes] = {}  # keyed by the peer's ledger key
        self._keys: dict[int, list[bytes]] = {}
        # In arrival order, and per node, so that one node cannot evict another's proofs.
        self._seen: dict[int, FIFOCache[bytes, None]] = {}
        self.set_peers(membership.others(identity.raft_id).values())

    def set_peers(self, nodes: Iterable[Member], tables: Iterable[bytes] = ()) -> None:
        """Sets the peers whose proofs are accepted and derives the shared secrets.

        `tables` are node tables, which supply the next ledger keys of nodes in a key rotation.
        """
        rows = (NodeRow.decode(row) for table in tables for row in NodeRow.split(table))
        following = {row.next_keys.transport_identity: row.next_keys.ledger_key for row in rows}
        own, ledger_id = self._identity.ledger_key, LedgerId(self._identity.ledger_id)
        known, self._secrets, self._raft_ids, self._keys = self._secrets, {}, {}, {}
        for node in nodes:
            for key in (node.ledger_key, following.get(node.next_identity)):
                if key is None or key == self._own:
                    continue
                with suppress(RuntimeError):  # invalid key, from a peer's false membership
                    secret = known.get(key) or peer_handshake.shared_secret(own, key, ledger_id)
                    self._secrets[key] = secret
                    self._raft_ids.setdefault(key, node.raft_id)
                    self._keys.setdefault(node.raft_id, []).append(key)
        self._seen = {each: self._seen.get(each, FIFOCache(MAX_SEEN_PROOFS)) for each in self._keys}

    def create_proof(self, peer: int, *, is_next: bool = False) -> bytes:
        """Returns a new proof of identity to send to `peer`. With `is_next`, the proof is for the
        key that the peer is rotating to.
        """
        keys = self._keys.get(peer)
        secret = self._secrets[keys[-1 if is_next else 0]] if keys else b""
        return peer_handshake.create_proof(
            secret, self._own, os.urandom(peer_handshake.NONCE_BYTES)
        )

    def has_next_key(self, peer: int) -> bool:
        """Returns whether `peer` has a next key because of a pending key rotation."""
        return len(self._keys.get(peer, ())) > 1

    def verify_sender(self, beginning: bytes) -> int:
        """Returns the Raft id of a proof's sender, or 0 if it is invalid or replayed."""
        sender = peer_handshake.claimed_sender(beginning) or b""
        peer = self._raft_ids.get(sender)
        if peer is None or not peer_handshake.is_good(self._secrets[sender], beginning):
            return 0
        seen = self._seen[peer]
        if beginning in seen:
            return 0
        seen[beginning] = None
        return peer
