"""Builds signed checkpoints, consistency proofs and receipts.

The log tree's hashes are on disk (storage/merkle_tree.py), so any past tree size can be signed and
proved at any time. Nodes do not coordinate. A client that wants all signatures asks each node for
the same size, and gets the same text with a different signature, unless a node's log has diverged.

All work runs on one dedicated thread, because a proof takes about a millisecond. Only a proof that
needs the archive is repeated on another.

Invariants:

1. Only applied entries are signed, and only at block boundaries.
2. Before a signature is released, the size and root of a tree that contains the signed one are
   synced to disk. After a restart, the tree must still have that root at that size, or the node
   refuses to start: it must never sign two conflicting logs.
3. A cosignature's timestamp is the log time of the tree's last block, so it is the same whenever it
   is requested.
"""

import threading
import time
from collections.abc import Callable, Hashable
from typing import Final, TypeVar

from tallystick_core import tree_inclusion_paths

from tallystick_ledger.ids import SequenceNumber, Signature, TimestampNs
from tallystick_ledger.limits import (
    EFFECT_BYTES,
    ENVELOPE_HEADER_BYTES,
    ENVELOPE_PREFIX_BYTES,
    HASH_BYTES,
    MAX_PROVED_EFFECTS,
    RECORD_BYTES,
    RESULT_BYTES,
)
from tallystick_ledger.proofs import checkpoints, merkle, merkle_tiles
from tallystick_ledger.proofs.labels import Labels
from tallystick_ledger.proofs.leaf import Leaf
from tallystick_ledger.proofs.receipts import Path, ProvedEffect, SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.errors import DamagedLogError, NodeError
from tallystick_node.limits import (
    CHECKPOINT_INTERVAL_S,
    CHECKPOINT_WRITE_INTERVAL_S,
    CHECKPOINTS_REMEMBERED,
)
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.reading.reads import FoundEnvelope
from tallystick_node.reading.shared_threads import FairThreadPool
from tallystick_node.storage import Store

_CONT_COUNT: Final = slice(4, 6)  # in a record
_EFFECT_INDEX: Final = slice(4, 8)  # in an effect
_EFFECT_ACCOUNTS: Final = (slice(8, 24), slice(24, 40))
_Answer = TypeVar("_Answer")


class NotReachedError(NodeError):
    """This node's log has not reached the requested size. Retry, or use another node."""


class NoSuchTreeError(NodeError):
    """The requested tree size is not at a block boundary."""


def check_signed_tree(store: Store) -> int:
    """Returns the size of the largest tree that this node has signed.

    Raises:
        DamagedLogError: The log has reached that size, and has another root there.
    """
    size, root = store.signed_tree()
    first = store.base.tree_size if store.base else 0  # a majority has signed the log before it
    if (
        first <= size <= store.tree_leaf_count()
        and merkle_tiles.root(store.tree_hashes, size) != root
    ):
        raise DamagedLogError(
            f"the log of {size} envelopes differs from the one that this node signed earlier"
        )
    return size


class Proofs:
    """Signs checkpoints and builds Merkle proofs, on one dedicated thread."""

    def __init__(
        self,
        *,
        identity: NodeIdentity,
        store: Store,
        monotonic_s: Callable[[], float] = time.monotonic,
        pause_s: Callable[[float], None] = time.sleep,
    ) -> None:
        """Starts the proof thread. `monotonic_s` and `pause_s` are replaceable for tests."""
        self._genesis = identity.genesis
        self._node = identity.member
        self._keys = (identity.ledger_key, identity.cosigner_key)
        self._store = store
        self._monotonic_s = monotonic_s
        self._pause_s = pause_s
        self._next_write_s = 0.0
        self._signed_size: int | None = None  # as stored; None until checked against the log
        self._notes: dict[int, Note] = {}  # by size, oldest first
        self._lock = threading.Lock()
        self._newest_size = 0
        self._newest_at_s = 0.0
        self._turns = FairThreadPool(1, "proofs")

    def close(self) -> None:
        self._turns.close()

    async def checkpoint(self, size: int, party: Hashable = None) -> Note:
        """Returns a signed checkpoint for `size`, or a recent one if `size` is 0.

        A new latest checkpoint is created at most once per second. Here and below, `party`
        identifies the caller for fair queuing.

        Raises:
            NotReachedError: This node's log is shorter than `size`.
            NoSuchTreeError: `size` is not at a block boundary.
        """
        return await self.run(
            party, lambda: self._sign(size) if size else self._recent_checkpoint(0)
        )

    async def consistency(self, old_size: int, size: int, party: Hashable = None) -> bytes:
        """Returns the Merkle consistency proof from `old_size` to `size`.

        The proof is a series of 32-byte hashes. `size` must be one that `checkpoint` has signed,
        and `old_size` must be from 1 to `size`.
        """
        read = self._store.tree_hashes
        proof = merkle_tiles.consistency_proof
        return await self.run(party, lambda: b"".join(proof(read, old_size, size)))

    async def receipt(
        self,
        found: FoundEnvelope,
        sequence: int,
        account: bytes,
        party: Hashable = None,
        size: int = 0,
    ) -> SignedReceipt:
        """Returns a signed receipt for the record `sequence` and its effects on `account`.

        `party` identifies the caller for fair queuing. `size` is the tree size to prove against, or
        0 for the latest.

        Raises:
            DamagedLogError: The stored envelope does not match the log tree.
        """
        return await self.run(party, lambda: self._build_receipt(found, sequence, account, size))

    async def name_texts(self, names: list[bytes], party: Hashable) -> dict[bytes, str | None]:
        return await self.run(party, lambda: {each: self._store.name_text(each) for each in names})

    async def sign_labels(self, labels: Labels, receipt: SignedReceipt, party: Hashable) -> Note:
        text, key = labels.text(receipt), checkpoints.cosigner_key(self._genesis, self._node)
        time_s = receipt.timestamp_ns // 10**9
        return Note(text, (await self.run(party, lambda: key.sign(text, self._keys[1], time_s)),))

    async def run(self, party: Hashable, work: Callable[[], _Answer]) -> _Answer:
        """Runs `work` on the proof thread, in the fair queue of `party`."""
        return await self._turns.run(party, work)

    # -- proof thread ----------------------------------------------------------------------------

    def _recent_checkpoint(self, leaf_index: int) -> Note:
        """Returns a signed checkpoint, at most a second old, that covers `leaf_index`."""
        now_s = self._monotonic_s()
        is_fresh = now_s - self._newest_at_s < CHECKPOINT_INTERVAL_S
        size = self._newest_size
        if size <= leaf_index or not is_fresh:
            size = self._store.tree_leaf_count()
            if not size:
                raise NotReachedError("the log is empty, so there is no checkpoint to sign yet")
            self._newest_size, self._newest_at_s = size, now_s
        return self._sign(size)

    def _sign(self, size: int) -> Note:
        note = self._notes.get(size)
        if note is not None:
            return note
        leaf_count = self._store.tree_leaf_count()
        if size > leaf_count:
            raise NotReachedError(
                f"tree size {size} not reached yet: this node's log has {leaf_count} envelopes"
            )
        log_time_ns = self._store.tree_time_ns(size)
        if log_time_ns is None:
            raise NoSuchTreeError(f"tree size {size} is not at a block boundary")
        with self._lock:
            self._persist_tree_head(size, leaf_count)
        tree = (size, merkle_tiles.root(self._store.tree_hashes, size))
        note = checkpoints.sign(self._genesis, self._node, self._keys, tree, log_time_ns)
        with self._lock:
            self._notes[size] = note
            if len(self._notes) > CHECKPOINTS_REMEMBERED:
                del self._notes[next(iter(self._notes))]
        return note

    def _persist_tree_head(self, size: int, leaf_count: int) -> None:
        """Durably records the Merkle tree before it is signed, so that the node never signs two
        conflicting logs.
        """
        read = self._store.tree_hashes
        if self._signed_size is None:
            signed_size = check_signed_tree(self._store)
            if signed_size > leaf_count:
                raise NotReachedError(
                    f"this node previously signed a log of {signed_size} envelopes and has not "
                    "caught up to that size yet"
                )
            self._signed_size = signed_size
        if size > self._signed_size:
            self._pause_s(max(0.0, self._next_write_s - self._monotonic_s()))
            self._next_write_s = self._monotonic_s() + CHECKPOINT_WRITE_INTERVAL_S
            leaf_count = self._store.tree_leaf_count()
            # Record the whole tree, so that one sync covers every size up to it.
            self._store.write_signed_tree(leaf_count, merkle_tiles.root(read, leaf_count))
            self._signed_size = leaf_count

    def _build_receipt(
        self, found: FoundEnvelope, sequence: int, account: bytes, size: int
    ) -> SignedReceipt:
        index = sequence - found.first_sequence
        records = found.envelope[ENVELOPE_PREFIX_BYTES:]
        leaf, leaf_index = self._rebuild_leaf(found)
        note = self._sign(size) if size else self._recent_checkpoint(leaf_index)
        size = checkpoints.Checkpoint.parse(note.text).size
        return SignedReceipt(
            leaf=leaf,
            leaf_index=leaf_index,
            log_path=tuple(merkle_tiles.inclusion_proof(self._store.tree_hashes, leaf_index, size)),
            record_index=index,
            record=record_at(found, sequence),
            record_path=_inclusion_paths(records, RECORD_BYTES, [index])[0],
            result=found.results[index * RESULT_BYTES :][:RESULT_BYTES],
            result_path=_inclusion_paths(found.results, RESULT_BYTES, [index])[0],
            effects=_prove_effects(found.effects, index, account),
            effect_count=len(found.effects) // EFFECT_BYTES,
            checkpoint=note,
        )

    def _rebuild_leaf(self, found: FoundEnvelope) -> tuple[Leaf, int]:
        """Rebuilds an envelope's Merkle leaf, checks it against the tree, and returns it with its
        index.
        """
        header, signature = (
            found.envelope[:ENVELOPE_HEADER_BYTES],
            found.envelope[ENVELOPE_HEADER_BYTES:ENVELOPE_PREFIX_BYTES],
        )
        leaf = Leaf(
            found.rules_version,
            found.record_count,
            SequenceNumber(found.first_sequence),
            TimestampNs(found.timestamp_ns),
            header,
            Signature(signature),
            merkle.root_of(found.results, RESULT_BYTES),
            merkle.root_of(found.effects, EFFECT_BYTES),
        )
        first_leaf = self._store.first_leaf_index(found.first_sequence)
        if first_leaf is None:
            raise DamagedLogError(f"no log tree leaf found for record {found.first_sequence}")
        index = first_leaf + found.position
        if self._store.tree_hashes(0, index, 1) != leaf.leaf_hash():
            raise DamagedLogError(f"leaf {index} of the log tree does not match its envelope")
        return leaf, index


def record_at(found: FoundEnvelope, sequence: int) -> bytes:
    """Returns one record of an envelope, with its CONT records."""
    start = ENVELOPE_PREFIX_BYTES + (sequence - found.first_sequence) * RECORD_BYTES
    conts = int.from_bytes(found.envelope[start : start + RECORD_BYTES][_CONT_COUNT], "little")
    return found.envelope[start : start + RECORD_BYTES * (1 + conts)]


def _inclusion_paths(data: bytes, leaf_bytes: int, indices: list[int]) -> list[Path]:
    return [
        tuple(path[at : at + HASH_BYTES] for at in range(0, len(path), HASH_BYTES))
        for path in tree_inclusion_paths(data, leaf_bytes, indices)
    ]


def _prove_effects(effects: bytes, record_index: int, account: bytes) -> tuple[ProvedEffect, ...]:
    """Returns inclusion proofs for a record's effects on `account`.

    Keeps only the last `MAX_PROVED_EFFECTS`. Hold expiries come first and can number thousands.
    """
    shown = {}
    for position, at in enumerate(range(0, len(effects), EFFECT_BYTES)):
        effect = effects[at : at + EFFECT_BYTES]
        is_its = int.from_bytes(effect[_EFFECT_INDEX], "little") == record_index
        if is_its and account in (effect[each] for each in _EFFECT_ACCOUNTS):
            shown[position] = effect
    last = list(shown.items())[-MAX_PROVED_EFFECTS:]
    paths = _inclusion_paths(effects, EFFECT_BYTES, [position for position, _ in last])
    proved = zip(last, paths, strict=True)
    return tuple(ProvedEffect(position, effect, path) for (position, effect), path in proved)
