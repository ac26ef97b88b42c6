"""Makes and checks the first bytes of links between nodes (signing/peer_handshake.py).

The keys are the nodes' ledger keys. One that a node is to have next counts, too: the node may have
taken it before this one hears of that.

Somebody who listens on the way can send a proof again. So each is good once. Of those that are
forgotten, after thousands of others of the same node or a restart, each brings a TLS handshake and
no more.
"""

import os
from collections.abc import Iterable
from contextlib import suppress

from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.ids import LedgerId
from tallystick_ledger.signing import peer_handshake
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.limits import MAX_SEEN_PROOFS
from tallystick_node.peers.identity import NodeIdentity


class Handshakes:
    """Belongs to the event loop."""

    def __init__(self, identity: NodeIdentity, membership: Membership) -> None:
        """Make it for a node and all others."""
        self._identity = identity
        self._own = identity.ledger_key.public_key
        self._raft_ids: dict[bytes, int] = {}
        self._secrets: dict[bytes, bytes] = {}  # by the other's ledger key
        self._keys: dict[int, list[bytes]] = {}
        # In their order. Each node's by themselves, so that none has another's forgotten.
        self._seen: dict[int, dict[bytes, None]] = {}
        self.accept(membership.others(identity.raft_id).values())

    def accept(self, nodes: Iterable[Member], tables: Iterable[bytes] = ()) -> None:
        """These may begin links from now on, and no others.

        Args:
            nodes: who they are.
            tables: of nodes; they have the ledger keys that belong to next identities.
        """
        rows = (NodeRow.decode(row) for table in tables for row in NodeRow.split(table))
        following = {row.next_keys.transport_identity: row.next_keys.ledger_key for row in rows}
        own, ledger_id = self._identity.ledger_key, LedgerId(self._identity.ledger_id)
        known, self._secrets, self._raft_ids, self._keys = self._secrets, {}, {}, {}
        for node in nodes:
            for key in (node.ledger_key, following.get(node.next_identity)):
                if key is None or key == self._own:
                    continue
                with suppress(RuntimeError):  # no key at all: a peer lies about who has joined
                    secret = known.get(key) or peer_handshake.shared_secret(own, key, ledger_id)
                    self._secrets[key] = secret
                    self._raft_ids.setdefault(key, node.raft_id)
                    self._keys.setdefault(node.raft_id, []).append(key)
        self._seen = {each: self._seen.get(each, {}) for each in self._keys}

    def make(self, peer: int, *, is_next: bool = False) -> bytes:
        """How a link to another node begins. One that is no member will not take it.

        Args:
            peer: who.
            is_next: whether it has its next keys already.
        """
        keys = self._keys.get(peer)
        secret = self._secrets[keys[-1 if is_next else 0]] if keys else b""
        return peer_handshake.prove(secret, self._own, os.urandom(peer_handshake.NONCE_BYTES))

    def has_next(self, peer: int) -> bool:
        """Whether a node is to have other keys."""
        return len(self._keys.get(peer, ())) > 1

    def dialler(self, beginning: bytes) -> int:
        """Raft id of the node that begins a link so; 0 for a stranger, or if it was said before."""
        sender = peer_handshake.sender_of(beginning) or b""
        peer = self._raft_ids.get(sender)
        if peer is None or not peer_handshake.is_good(self._secrets[sender], beginning):
            return 0
        seen = self._seen[peer]
        is_new = beginning not in seen
        seen[beginning] = None
        if len(seen) > MAX_SEEN_PROOFS:
            del seen[next(iter(seen))]
        return peer if is_new else 0
