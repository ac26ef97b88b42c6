"""A small two-envelope ledger and sample receipts, built directly from the definitions."""

from typing import Final

from tallystick_ledger import ids
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.envelope import Envelope, seal
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.ids import (
    AccountId,
    Amount,
    HoldId,
    SequenceNumber,
    TimestampNs,
)
from tallystick_ledger.proofs import checkpoints, merkle
from tallystick_ledger.proofs.leaf import Leaf
from tallystick_ledger.proofs.receipts import ProvedEffect, SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.records import Transfer
from tallystick_ledger.records.base import CONT_HASH_RANGE
from tallystick_ledger.results import OK_RESULT, Cause, Effect
from tallystick_ledger.signing.keys import SigningKey

TIME_NS: Final = 1_767_225_600_000_000_000
PAYER: Final = SigningKey(b"\x21" * 32)
NODE_KEYS: Final = {
    raft_id: (SigningKey(bytes([raft_id]) * 32), SigningKey(bytes([raft_id + 10]) * 32))
    for raft_id in (1, 2, 3)
}
GENESIS: Final = Genesis(
    random_bytes=b"\x06" * 32,
    origin="example.org/ledger",
    operators=[SigningKey(b"\x20" * 32).public_key],
    nodes=[
        GenesisNode(raft_id, bytes([raft_id]) * 32, ledger.public_key, cosigner.public_key)
        for raft_id, (ledger, cosigner) in NODE_KEYS.items()
    ],
)
MINE, THEIRS = AccountId(b"\x0a" * 16), AccountId(b"\x0b" * 16)


def record(amount: int) -> bytes:
    return Transfer(MINE, THEIRS, amount).encode(b"\x0c" * 16)


def effect(index: int, amount: int) -> bytes:
    return Effect(Cause.CAPTURE, index, MINE, THEIRS, Amount(amount), HoldId(b"\x0d" * 16)).encode()


def envelope(*records: bytes) -> Envelope:
    envelope_id = ids.new_envelope_id(TIME_NS // 1_000_000, b"\x08" * 10)
    valid_until = TimestampNs(TIME_NS + 60_000_000_000)
    sealed = seal(PAYER, GENESIS.ledger_id, envelope_id, valid_until, b"".join(records))
    return Envelope.parse(sealed)


def leaf_of(sealed: Envelope, first_sequence: int, effects: list[bytes]) -> Leaf:
    count = sealed.header.record_count
    return Leaf(
        1,
        count,
        SequenceNumber(first_sequence),
        TimestampNs(TIME_NS + first_sequence),
        sealed.header_bytes,
        sealed.signature,
        merkle.tree_root([OK_RESULT] * count),
        merkle.tree_root(effects),
    )


def note(tree: tuple[int, bytes], raft_ids: tuple[int, ...] = (1, 2, 3)) -> Note:
    nodes = {node.raft_id: node for node in GENESIS.nodes}
    return checkpoints.merged(
        checkpoints.sign(GENESIS, nodes[raft_id], NODE_KEYS[raft_id], tree, TIME_NS)
        for raft_id in raft_ids
    )


def path(leaves: list[bytes], index: int) -> tuple[bytes, ...]:
    return tuple(merkle.inclusion_proof([merkle.leaf_hash(leaf) for leaf in leaves], index))


def receipt(index: int = 1, *, leaf_index: int = 1) -> SignedReceipt:
    """Returns a receipt for one of three records in one of three envelopes."""
    records = [record(amount) for amount in (5, 6, 7)]
    effects = [effect(0, 5), effect(1, 4), effect(1, 2)]
    leaves = [
        leaf_of(envelope(record(1)), 1, []),
        leaf_of(envelope(*records), 2, effects),
        leaf_of(envelope(record(2)), 5, []),
    ]
    hashes = [leaf.leaf_hash() for leaf in leaves]
    shown = [place for place, each in enumerate(effects) if each[4] == index]
    return SignedReceipt(
        leaves[leaf_index],
        leaf_index,
        tuple(merkle.inclusion_proof(hashes, leaf_index)),
        index,
        records[index],
        path(records, index),
        OK_RESULT,
        path([OK_RESULT] * 3, index),
        tuple(ProvedEffect(place, effects[place], path(effects, place)) for place in shown),
        len(effects),
        note((len(hashes), merkle.root_of_hashes(hashes))),
    )


def receipt_with_conts() -> SignedReceipt:
    """Returns a receipt for a ledger's only record, which has one CONT."""
    conts = continuation_records.encode(b"usage", b"\x05" * 16)
    head = bytearray(record(3))
    head[4:6] = (1).to_bytes(2, "little")
    head[slice(*CONT_HASH_RANGE)] = continuation_records.cont_hash(conts)
    records = [bytes(head), conts]
    leaf = leaf_of(envelope(*records), 1, [])
    checkpoint = note((1, leaf.leaf_hash()))
    paths = path(records, 0), path([OK_RESULT] * 2, 0)
    return SignedReceipt(
        leaf, 0, (), 0, b"".join(records), paths[0], OK_RESULT, paths[1], (), 0, checkpoint
    )
