"""Nodes collect proofs of membership changes, reject forged ones, and serve them."""

import asyncio
import hashlib
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from grpc import aio
from tests.differential.builders.raw_proposals import LEARNER
from tests.ledger.governance.membership_history import Ledger
from tests.node.applying.workers import until
from tests.node.history_tools import client_of, node_at
from tests.node.store_tools import new_store, reopen

from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import MembersFile, file_name
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.records import (
    Authority,
    AuthorityOperation,
    Node,
    NodeDetails,
    NodeOperation,
    NodeRole,
)
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.admin.previous_keys import FORMER_FILE
from tallystick_node.peers.identity import COSIGNER_SEED_FILE
from tallystick_node.reading import membership_proofs
from tallystick_node.reading.membership_proofs import MembershipProofs
from tallystick_node.storage import Store
from tallystick_node.storage.membership_changes import MembershipChange
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

pytestmark = pytest.mark.thorough


@dataclass
class OwnProofs:
    """A stub for the proofs that a node builds from its own log."""

    own: SignedReceipt

    async def run(self, party: object, work: Callable[[], Any]) -> Any:
        del party
        return work()

    async def receipt(self, *_: object, size: int) -> SignedReceipt:
        assert size == self.own.leaf_index + 1
        return self.own


class NodeWithLearner:
    """Node 1 has applied the addition of learner 4 and asks its peers for signatures."""

    def __init__(self, directory: Path, own: tuple[int, ...] = (1,)) -> None:
        self.ledger = Ledger()
        self.ledger.invite(4)
        self.receipt = self.ledger.step(LEARNER, 4, 1, by=own)
        self.size = self.receipt.leaf_index + 1
        self.directory = directory
        self.store = new_store(directory / "store")
        note(self.store, MembershipChange(self.receipt.sequence, 7, self.size))
        self.answers: dict[int, bytes] = {}

    @property
    def steps(self) -> MembershipProofs:
        async def ask(peer: int, size: int) -> bytes | None:
            assert size == self.size
            return self.answers.get(peer)

        return MembershipProofs(
            directory=self.directory,
            authorities=bytes,
            genesis=self.ledger.genesis,
            store=self.store,
            reads=SimpleNamespace(find=lambda _: True),  # type: ignore[arg-type]
            proofs=OwnProofs(self.receipt),  # type: ignore[arg-type]
            membership=self.membership,  # type: ignore[arg-type]
            ask=ask,
        )

    def membership(self) -> SimpleNamespace:
        return SimpleNamespace(known=(1, 2, 3, 4))

    def signed(self, *by: int) -> bytes:
        return self.ledger.checkpoint(by).encode().encode()


def note(store: Store, step: MembershipChange) -> None:
    batch = store._database.batch()
    store.put_changes(batch, [step])
    store._database.write(batch)


async def test_majority_of_previous_voters_proves_membership_change(tmp_path: Path) -> None:
    world = NodeWithLearner(tmp_path)
    steps, store = world.steps, world.store
    assert not await steps.prove_next()
    assert store.proved_until(100) == 6, "who has left is needed until this step is proved"
    world.answers = {2: b"", 4: world.signed(4)}
    assert not await steps.prove_next(), "the newcomer does not vouch for itself"
    world.answers[3] = world.signed(3)
    assert await steps.prove_next()
    assert store.proved_until(100) == 100
    proved = await steps.signed_checkpoint(world.size)
    store = world.store = reopen(store, tmp_path / "store")
    note(store, store.steps[0])  # as a replay does
    assert (
        store.proved_changes
        == store.steps
        == [MembershipChange(world.receipt.sequence, 7, world.size)]
    )
    assert await world.steps.signed_checkpoint(world.size) == proved
    (receipt,) = map(SignedReceipt.parse, world.steps.page(0))
    MembersFile(world.ledger.genesis, (receipt,)).verify(world.ledger.genesis)
    assert world.steps.page(1) == []
    store.close()


async def test_node_signs_proof_with_previous_keys_after_rotation(tmp_path: Path) -> None:
    world = NodeWithLearner(tmp_path, own=(4,))  # keys that no node had before the change
    world.answers[2] = world.signed(2)
    assert not await world.steps.prove_next()
    before, path = world.ledger.nodes[1], tmp_path / FORMER_FILE
    path.parent.mkdir()
    path.write_bytes(before.ledger.seed + before.cosigner.seed)
    assert await world.steps.prove_next()
    (receipt,) = map(SignedReceipt.parse, world.steps.page(0))
    MembersFile(world.ledger.genesis, (receipt,)).verify(world.ledger.genesis)
    world.store.close()


async def test_two_nodes_with_rotated_keys_prove_change_together(tmp_path: Path) -> None:
    first, second = worlds = [NodeWithLearner(tmp_path / name, own=(4,)) for name in "ab"]
    for raft_id, world in enumerate(worlds, 1):
        before, path = world.ledger.nodes[raft_id], world.directory / FORMER_FILE
        path.parent.mkdir()
        path.write_bytes(before.ledger.seed + before.cosigner.seed)
    first.answers[2] = await second.steps.signed_checkpoint(second.size)
    assert await first.steps.prove_next()
    for world in worlds:
        world.store.close()


async def test_previous_keys_are_deleted_if_change_was_proved_before_startup(
    tmp_path: Path,
) -> None:
    """This is the normal case: a node waits for the proof before switching to new keys."""
    world, path = NodeWithLearner(tmp_path), tmp_path / FORMER_FILE
    world.answers[2] = world.signed(2)
    assert await world.steps.prove_next()
    path.parent.mkdir()
    path.write_bytes(bytes(64))
    path.with_name(COSIGNER_SEED_FILE).write_bytes(world.ledger.nodes[1].cosigner.seed)
    running = asyncio.create_task(world.steps.run())
    await asyncio.sleep(0)  # the task finishes this without waiting
    running.cancel()
    assert not path.exists()
    world.store.close()


async def test_forged_proof_from_peer_is_ignored(tmp_path: Path) -> None:
    world = NodeWithLearner(tmp_path)
    steps, genesis = world.steps, world.ledger.genesis
    honest = Note.parse(world.signed(2).decode())
    other_log = Ledger()
    other_log.invite(4)
    other_log.invite(5)
    forged = replace(honest.signatures[1], blob=bytes(len(honest.signatures[1].blob)))
    for lie in (
        b"\xff",
        b"no note",
        other_log.checkpoint((2, 3)).encode().encode(),
        Note(honest.text, (honest.signatures[0], forged)).encode().encode(),
        Note(honest.text, honest.signatures[:1]).encode().encode(),  # published, not cosigned
    ):
        world.answers = {2: lie, 4: lie}
        assert not await steps.prove_next()
    world.answers[3] = world.signed(3)
    assert await steps.prove_next(), "and does not keep the others from proving it"
    (receipt,) = map(SignedReceipt.parse, steps.page(0))
    assert receipt.verify(genesis).cosigners == {1, 3}
    world.store.close()


async def test_node_fetches_missed_proof_from_any_peer(tmp_path: Path) -> None:
    """The signing nodes have left, and this node was not one of them."""
    world = NodeWithLearner(tmp_path, own=(4,))
    world.answers = {4: world.signed(1, 2, 3)}
    assert await world.steps.prove_next()
    world.store.close()


async def test_restored_node_loads_proof_from_backup(tmp_path: Path) -> None:
    """No signer is left to ask, and a damaged members file is ignored."""
    world = NodeWithLearner(tmp_path, own=(4,))
    path = tmp_path / file_name(world.ledger.genesis.ledger_id)
    path.write_text("damaged")
    assert not await world.steps.prove_next()
    signed = world.receipt.with_checkpoint(world.ledger.checkpoint((1, 2)))
    path.write_text(MembersFile(world.ledger.genesis, (signed,)).encode())
    assert await world.steps.prove_next()
    world.store.close()


@pytest.fixture
def layout(tmp_path: Path) -> ClusterLayout:
    return create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())


async def members_of(layout: ClusterLayout, behind: int = 0) -> pb.GetMembersResponse:
    """Returns the response to an unauthenticated GetMembers call."""
    credentials = grpc.ssl_channel_credentials(layout.ca_pem)
    async with aio.secure_channel(layout.endpoints[0], credentials) as channel:
        call: aio.UnaryUnaryMultiCallable[bytes, bytes]
        call = channel.unary_unary(f"/{wire.SERVICE}/GetMembers")
        request = pb.GetMembersRequest(behind=behind).SerializeToString()
        return pb.GetMembersResponse.FromString(await call(request, timeout=20))


async def test_node_serves_members_file(layout: ClusterLayout) -> None:
    genesis, home = Genesis.decode(layout.genesis), layout.node_directory(1)
    certificate = x509.load_pem_x509_certificate(layout.ca_pem).public_bytes(Encoding.DER)
    keys = SigningKey(b"4" * 32), SigningKey(b"5" * 32)
    details = NodeDetails.prove(genesis.ledger_id, 2, b"t" * 32, keys, "two:1 two:2")
    async with node_at(home) as node, client_of(layout) as client:
        before = await members_of(layout)
        assert (before.step_count, list(before.steps)) == (0, [])
        assert before.addresses[1].endswith(f" {layout.endpoints[0]}")
        await client.send(Authority(AuthorityOperation.ADD, hashlib.sha256(certificate).digest()))
        await client.send(Node(NodeOperation.INVITE, 2, NodeRole.LEARNER, details))
        await until(lambda: len(node.store.proved_changes) == 2)
        found = await members_of(layout)
    steps = tuple(map(SignedReceipt.parse, found.steps))
    file = MembersFile(genesis, steps, dict(found.addresses), tuple(found.certificates))
    history = file.verify(genesis)
    assert (history.newest.voters, history.newest.learners) == ({1}, {2})
    assert file.certificates == (certificate,)
    assert file.addresses[2] == "two:1 two:2"
    async with node_at(home):
        assert list((await members_of(layout, behind=1)).steps) == list(found.steps)[1:]
        assert not (await members_of(layout, behind=2**32 - 1)).steps


async def test_failed_write_of_the_members_file_is_retried(tmp_path, monkeypatch) -> None:
    world, write = NodeWithLearner(tmp_path), Mock(side_effect=[OSError("disk full"), None])
    world.answers[3] = world.signed(3)
    monkeypatch.setattr(MembershipProofs, "addresses", {})
    monkeypatch.setattr(membership_proofs, "replace_file", write)
    monkeypatch.setattr(membership_proofs, "LASTING_ALARM_S", 0)
    task = asyncio.create_task(world.steps.run())
    await until(lambda: write.call_count == 2 or task.done())
    assert task.cancel()
    world.store.close()
