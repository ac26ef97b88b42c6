"""Checkpoints and receipts of a real node, and the log tree on its disk."""

import hashlib
import random
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Final

import grpc
import pytest
import pytest_asyncio
from rocksdict import Options, Rdict
from tests.node.history_tools import (
    Market,
    client_of,
    new_market,
    node_at,
    pay,
    pay_oneself,
    until_ended,
)
from tests.node.history_world import MarketNode
from tests.node.store_tools import append, entry, new_store, reopen
from tests.stalls import with_short_life

from tallystick import Receipt, errors
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, Amount, HoldId, SequenceNumber
from tallystick_ledger.limits import MAX_PROVED_EFFECTS
from tallystick_ledger.proofs import checkpoints, merkle, merkle_tiles
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.records import Transfer
from tallystick_ledger.results import Cause, Effect
from tallystick_node.app import Node
from tallystick_node.errors import DamagedLogError
from tallystick_node.limits import CHECKPOINTS_REMEMBERED
from tallystick_node.peers.identity import DATABASE_DIRECTORY
from tallystick_node.reading import proofs
from tallystick_node.storage import Store
from tallystick_node.storage.merkle_tree import AppendedLeaves
from tallystick_proto.v1 import ledger_pb2 as pb

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.extended]

NO_HOLD: Final = HoldId(bytes(16))
# More than one subtree of 256 leaves, with one envelope per block.
PAYMENTS: Final = 300


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[MarketNode]:
    directory = tmp_path_factory.mktemp("proofs") / "cluster"
    layout = create_cluster(directory, node_count=1, now_ns=time.time_ns())
    async with node_at(layout.node_directory(1)) as node, client_of(layout) as client:
        market = await new_market(client)
        await pay(client, market, PAYMENTS)
        yield MarketNode(node, layout, client, market)


async def test_stored_merkle_tree_matches_kernel(world: MarketNode) -> None:
    status = world.node.kernel.status()
    store = world.node.store
    assert store.tree_leaf_count() == status.tree_size > merkle_tiles.LEVEL_WIDTH
    assert merkle_tiles.root(store.tree_hashes, status.tree_size) == status.tree_root


async def test_every_history_record_has_valid_receipt(world: MarketNode) -> None:
    client, market = world.client, world.market
    alice, bob = market.accounts["alice"], market.accounts["bob"]
    with pytest.raises(errors.InsufficientFunds) as caught:
        await client.payments.transfer(alice, bob, 10**9, signer=market.alice)
    refused = caught.value.receipt.sequence
    hold = await client.holds.reserve(alice, bob, 10, signer=market.alice, payee=market.bob)
    captured = (await hold.capture(4, final=True)).sequence
    many = await client.payments.transfer_many(
        [alice] * 3, [bob] * 3, [1, 2, 3], signer=market.alice
    )
    seen = 0
    async for record in client.history(alice, signer=market.alice, with_conts=True):
        receipt = await client.proofs.receipt(alice, record.sequence, signer=market.alice)
        assert receipt is not None
        receipt.verify(world.genesis).require_quorum()
        assert receipt.record == record.data
        assert (receipt.sequence, receipt.timestamp_ns) == (record.sequence, record.timestamp_ns)
        assert receipt.outcome.code is record.code
        assert receipt.decoded_effects() == record.effects
        assert receipt.header.signer == record.signer
        if record.sequence == refused:
            assert record.code is Code.INSUFFICIENT_FUNDS
        if record.sequence == captured:
            assert {effect.cause for effect in record.effects} == {Cause.CAPTURE, Cause.RELEASE}
        seen += 1
    assert seen > PAYMENTS
    assert many[0].sequence + 2 in range(captured, captured + 5)


async def test_receipt_requires_history_read_access(world: MarketNode) -> None:
    client, market = world.client, world.market
    alice, bob = market.accounts["alice"], market.accounts["bob"]
    own = market.histories["bob"][-1]
    assert await client.proofs.receipt(bob, own, signer=market.bob)
    assert await client.proofs.receipt(alice, own, signer=market.bob) is None
    assert await client.proofs.receipt(bob, own, signer=market.stranger) is None
    foreign = await pay_oneself(client, market)
    assert await client.proofs.receipt(alice, foreign, signer=market.alice) is None
    for absent in (10**9, 2**64 - 1):
        assert await client.proofs.receipt(alice, absent, signer=market.alice) is None
    for sequence in (0, 2**64):
        with pytest.raises(errors.InvalidArgument):
            await client.proofs.receipt(alice, sequence, signer=market.alice)


async def test_receipt_over_effect_limit_keeps_last_effects() -> None:
    account, other = b"\x0a" * 16, b"\x0b" * 16
    many = [
        Effect(Cause.EXPIRY, 1, AccountId(account), AccountId(other), Amount(number), NO_HOLD)
        for number in range(1, MAX_PROVED_EFFECTS + 6)
    ]
    effects = [each.encode() for each in (replace(many[0], record_index=0), *many)]
    shown = proofs._prove_effects(b"".join(effects), 1, account)
    assert [Effect.decode(each.data).amount for each in shown] == [each.amount for each in many[5:]]
    root, size = merkle.tree_root(effects), len(effects)
    for each in (shown[0], shown[-1]):
        leaf_hash = merkle.leaf_hash(each.data)
        merkle.verify_inclusion(leaf_hash, each.position, size, each.path, root)


async def test_expiry_effect_grants_no_receipt_for_unrelated_record(world: MarketNode) -> None:
    client, market = world.client, world.market
    alice, bob = market.accounts["alice"], market.accounts["bob"]
    short = await with_short_life(
        lambda life_s: client.holds.reserve(alice, bob, 5, signer=market.alice, expires_in_s=life_s)
    )
    await until_ended(client, short.id, market.alice)
    history = client.history(alice, signer=market.alice)
    swept = next(record for record in [each async for each in history] if record.hold_expired)
    assert not swept.data
    assert await client.proofs.receipt(alice, swept.sequence, signer=market.alice) is None


async def test_checkpoints_of_all_sizes_are_consistent(world: MarketNode) -> None:
    client = world.client
    note, last = None, None
    for _ in range(3):
        note = await client.proofs.checkpoint(since=note)
        seen = Checkpoint.parse(note.text)
        assert last is None or seen.size > last.size
        last = seen
        await pay(client, world.market, 2)
        world.node.proofs._newest_at_s -= 10  # older than the checkpoint interval
    assert last is not None
    size = world.node.kernel.status().tree_size
    sizes = random.Random(1).sample(range(1, size), 40)
    for each in sizes:
        if world.node.store.tree_time_ns(each) is None:
            continue  # an envelope in the middle of a block
        signed = await world.node.proofs.checkpoint(each)
        tree = checkpoints.check(signed, world.genesis).checkpoint
        proof = await world.node.proofs.consistency(each, last.size) if each <= last.size else b""
        if proof:
            steps = [proof[at : at + 32] for at in range(0, len(proof), 32)]
            merkle.verify_consistency(tree.size, tree.root, last.size, last.root, steps)
        assert await world.node.proofs.checkpoint(each) == signed


async def test_log_contradicting_signed_checkpoint_raises_ledger_forked(world: MarketNode) -> None:
    genesis, identity = world.genesis, world.node.identity
    keys = identity.ledger_key, identity.cosigner_key
    seen = checkpoints.sign(genesis, genesis.nodes[0], keys, (5, b"\x07" * 32), 1)
    with pytest.raises(errors.LedgerForked) as caught:
        await world.client.proofs.checkpoint(since=seen)
    trees = [checkpoints.check(Note.parse(each), genesis) for each in caught.value.notes]
    assert [tree.checkpoint.size for tree in trees] == [5, 5]
    strange = Note(seen.text, (replace(seen.signatures[0], name="somebody"),))
    with pytest.raises(errors.InvalidArgument, match="failed verification"):
        await world.client.proofs.checkpoint(since=strange)


def paid(outcomes: list[Receipt | errors.TallystickError]) -> list[Receipt]:
    receipts = [outcome for outcome in outcomes if isinstance(outcome, Receipt)]
    assert len(receipts) == len(outcomes)
    return receipts


async def test_proof_request_with_invalid_tree_size_is_rejected(world: MarketNode) -> None:
    size = world.node.kernel.status().tree_size
    unavailable, invalid = grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.INVALID_ARGUMENT
    far = pb.GetCheckpointRequest(size=size + 1_000)
    assert (await world.refusal("GetCheckpoint", far))[0] is unavailable
    far = pb.GetCheckpointRequest(old_size=2**64 - 1)
    assert (await world.refusal("GetCheckpoint", far))[0] is unavailable
    upside_down = pb.GetCheckpointRequest(size=3, old_size=4)
    assert (await world.refusal("GetCheckpoint", upside_down))[0] is invalid
    alice, bob = world.market.accounts["alice"], world.market.accounts["bob"]
    drafts = [world.client.draft(world.market.alice) for _ in range(2)]
    for draft in drafts:
        draft.add(Transfer(alice, bob, 1))
    # One message makes one block, so no tree size falls between the two.
    receipts = await world.client.submit_many([draft.seal() for draft in drafts])
    leaves = {world.node.store.first_leaf_index(receipt.sequence) for receipt in paid(receipts)}
    (first_leaf,) = leaves
    assert first_leaf is not None
    code, why = await world.refusal("GetCheckpoint", pb.GetCheckpointRequest(size=first_leaf + 1))
    assert (code, "not at a block boundary" in why) == (invalid, True)


async def test_checkpoint_cache_is_bounded(world: MarketNode) -> None:
    sizes = [at for at in range(1, 300) if world.node.store.tree_time_ns(at) is not None]
    assert len(sizes) > CHECKPOINTS_REMEMBERED
    for size in sizes:
        await world.node.proofs.checkpoint(size)
    assert len(world.node.proofs._notes) == CHECKPOINTS_REMEMBERED


# -- across restarts, each test with its own ledger -----------------------------------------------


async def signed_before(directory: Path) -> tuple[ClusterLayout, Market, Note]:
    """A ledger whose node has signed a checkpoint and was stopped."""
    layout = create_cluster(directory, node_count=1, now_ns=time.time_ns())
    async with node_at(layout.node_directory(1)), client_of(layout) as client:
        market = await new_market(client)
        await pay(client, market, 5)
        return layout, market, await client.proofs.checkpoint()


@pytest.mark.parametrize(
    "damage", ["none", pytest.param("family", marks=pytest.mark.extended), "rows"]
)
async def test_restarted_node_signs_identical_checkpoint(tmp_path: Path, damage: str) -> None:
    layout, market, note = await signed_before(tmp_path / "cluster")
    home = layout.node_directory(1)
    raw = Rdict(
        str(home / DATABASE_DIRECTORY / "rocks"),
        column_families={
            name: Options(raw_mode=True)
            for name in Rdict.list_cf(str(home / DATABASE_DIRECTORY / "rocks"))
        },
        options=Options(raw_mode=True),
    )
    if damage == "family":
        raw.drop_column_family("tree")
    elif damage == "rows":
        tree = raw.get_column_family("tree")
        keys = list(tree.keys())
        for key in [key for key in keys if isinstance(key, bytes) and not key[0]][3:]:
            tree.delete(key)
        tree.close()
    raw.close()
    seen = Checkpoint.parse(note.text)
    async with node_at(home) as node, client_of(layout) as client:
        assert await node.proofs.checkpoint(seen.size) == note
        await pay(client, market, 2)
        await client.proofs.checkpoint(since=note)
        sequence = market.histories["alice"][0]
        receipt = await client.proofs.receipt(
            market.accounts["alice"], SequenceNumber(sequence), signer=market.alice
        )
        assert receipt is not None


async def test_corrupt_leaf_raises_damaged_log_error(tmp_path: Path) -> None:
    layout, market, _ = await signed_before(tmp_path / "cluster")
    account, sequence = market.accounts["alice"], market.histories["alice"][-1]
    async with node_at(layout.node_directory(1)) as node:
        found, leaf = node.reads.find(sequence), node.store.first_leaf_index(sequence)
        assert found is not None
        assert leaf is not None
        await node.proofs.receipt(found, sequence, account)
        node.store._database.tree._rocks.put(b"\0" + leaf.to_bytes(8, "big"), b"\x07" * 32)
        with pytest.raises(DamagedLogError, match="does not match its envelope"):
            await node.proofs.receipt(found, sequence, account)


async def test_node_with_a_diverged_log_neither_signs_nor_starts(tmp_path: Path) -> None:
    layout, _, note = await signed_before(tmp_path / "cluster")
    async with node_at(layout.node_directory(1)) as node:
        size = Checkpoint.parse(note.text).size
        node.store.write_signed_tree(size, b"\x07" * 32)
        for wanted in (size, 0, size):
            with pytest.raises(DamagedLogError, match="differs from the one that this node signed"):
                await node.proofs.checkpoint(wanted)
        node.store.write_signed_tree(size + 10_000, b"\x07" * 32)
        with pytest.raises(proofs.NotReachedError, match="has not caught up to that size"):
            await node.proofs.checkpoint(size)
        node.store.write_signed_tree(size, b"\x07" * 32)
    restarted = Node(node.config, node.identity)
    with pytest.raises(DamagedLogError, match="differs from the one that this node signed"):
        await restarted.start()
    await restarted.history.stop()
    restarted.store.close()


# -- the rows --------------------------------------------------------------------------------------


def leaves_of(hashes: list[bytes], first: int, end: int) -> AppendedLeaves:
    """Computes from the definition what a block of these leaves adds to the tree."""
    subtrees = b""
    for level in (1, 2):
        width = merkle_tiles.LEVEL_WIDTH**level
        for index in range(first // width, end // width):
            root = merkle.root_of_hashes(hashes[index * width : (index + 1) * width])
            subtrees += bytes([level]) + index.to_bytes(8, "big") + root
    return AppendedLeaves(first, b"".join(hashes[first:end]), subtrees)


def written(store: Store, sizes: list[int], hashes: list[bytes], first_leaf: int = 0) -> None:
    for index, size in enumerate(sizes, 1):
        store.write_applied(
            index,
            first_sequence=first_leaf + 1,
            timestamp_ns=first_leaf + 1,
            rows=b"",
            ids=b"",
            leaves=leaves_of(hashes, first_leaf, first_leaf + size),
        )
        first_leaf += size


async def test_stored_tree_is_correct_for_any_block_sizes(tmp_path: Path) -> None:
    chance = random.Random(3)
    sizes = [chance.choice([1, 1, 2, 255, 256, 257, 700, 2_730]) for _ in range(60)]
    count = sum(sizes)
    hashes = [hashlib.sha256(b"%d" % number).digest() for number in range(count)]
    store = new_store(tmp_path)
    append(store, [entry(index) for index in range(1, 101)])
    half = len(sizes) // 2
    written(store, sizes[:half], hashes)
    store = reopen(store, tmp_path)
    back = half - 5  # a replay repeats some blocks
    written(store, sizes[back:], hashes, sum(sizes[:back]))
    assert store.tree_leaf_count() == count
    for size in [*chance.sample(range(1, count), 30), count]:
        assert merkle_tiles.root(store.tree_hashes, size) == merkle.root_of_hashes(hashes[:size])
    for index in range(len(sizes)):
        end = sum(sizes[: index + 1])
        assert store.tree_time_ns(end) == end - sizes[index] + 1
    for level, first in ((0, count), (1, count // 256), (2, 1), (7, 0)):
        with pytest.raises(DamagedLogError, match="is missing"):
            store.tree_hashes(level, first, 1)
    store.close()


async def test_an_empty_store_has_an_empty_tree(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    assert store.tree_leaf_count() == 0
    assert store.signed_tree() == (0, merkle.EMPTY_ROOT)
    assert store.tree_time_ns(0) is None
    store.close()
