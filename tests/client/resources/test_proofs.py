"""The SDK collects receipts and checkpoints from nodes that may return anything."""

import ssl
from hashlib import sha256
from typing import Final

import grpc
import pytest
from grpc import aio
from tests.client.memory_network import in_memory
from tests.client.outcomes import raised
from tests.client.resources.proof_nodes import RECEIPT, TREE, Teller, alone, asked, proof
from tests.differential.builders.raw_proposals import authority
from tests.ledger.governance.membership_history import OPERATORS, Ledger
from tests.ledger.receipt_samples import GENESIS, MINE, NODE_KEYS, TIME_NS, note

from tallystick import AsyncClient, errors
from tallystick.transport import nodes as rpc
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs import merkle
from tallystick_ledger.proofs.checkpoints import check, cosigner_key, origin_of
from tallystick_ledger.proofs.consistency import ConsistencyProof
from tallystick_ledger.proofs.labels import Bundle, Labels
from tallystick_ledger.proofs.signed_notes import Note, NoteSignature
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2 as pb

pytestmark = in_memory

FORKED: Final = (TREE.size, b"\x07" * 32)
BROKEN: Final = b"no note"


class Restored(Teller):
    """A node whose log was truncated and has grown again."""

    def __init__(self, leaves: list[bytes], *restorations: Note) -> None:
        super().__init__(None)
        self.leaves = leaves
        self.restorations = restore.encode_all(restorations).encode()

    async def get_checkpoint(
        self, request: pb.GetCheckpointRequest, context: "aio.ServicerContext[bytes, bytes]"
    ) -> pb.GetCheckpointResponse:
        size = request.size or len(self.leaves)
        if size > len(self.leaves):
            await context.abort(grpc.StatusCode.UNAVAILABLE, "not so far yet")
        said = note(tree_of(self.leaves[:size])).encode().encode()
        steps = []
        if 0 < request.old_size <= size:
            steps = merkle.consistency_proof(self.leaves[:size], request.old_size)
        return pb.GetCheckpointResponse(
            note=said, consistency=b"".join(steps), restorations=self.restorations
        )


def tree_of(leaves: list[bytes]) -> tuple[int, bytes]:
    return len(leaves), merkle.root_of_hashes(leaves)


def leaves_of(text: str) -> list[bytes]:
    return [merkle.leaf_hash(letter.encode()) for letter in text]


def cut(text: str, *, at_ns: int = TIME_NS) -> Note:
    """Builds the operators' decision to restore from a log with these leaves."""
    tree = tree_of(leaves_of(text))
    decision = restore.Restoration(origin_of(GENESIS), *tree, len(text), at_ns)
    return restore.sign(decision.encode(), GENESIS, SigningKey(b"\x20" * 32))


async def test_receipt_is_cosigned_by_all_nodes() -> None:
    tellers = [Teller(alone(raft_id), proof(raft_id)) for raft_id in (1, 2, 3)]
    async with asked(*tellers) as client:
        found = await client.proofs.receipt(MINE, RECEIPT.sequence)
        assert found is not None
        assert found.verify(GENESIS).cosigners == {1, 2, 3}
        with pytest.raises(errors.ProtocolError, match="the receipt of a different record, 3"):
            await client.proofs.receipt(MINE, RECEIPT.sequence + 1)


async def test_node_with_an_invalid_response_is_not_counted_as_cosigner() -> None:
    for useless in (
        Teller(None),
        Teller(BROKEN),
        Teller(b"\xff"),
        Teller(alone(3, FORKED).text.encode()),
    ):
        async with asked(Teller(alone(1)), Teller(alone(2)), useless) as client:
            signed = await client.proofs.checkpoint(quorum=2)
            assert check(signed, GENESIS).cosigners == {1, 2}
            with pytest.raises(errors.ConnectionFailed, match="2 of 3 nodes signed the log"):
                await client.proofs.checkpoint(deadline_s=2)


async def test_conflicting_signed_checkpoints_raise_ledger_forked() -> None:
    async with asked(Teller(alone(1)), Teller(alone(2, FORKED)), Teller(alone(3))) as client:
        with pytest.raises(errors.LedgerForked) as caught:
            await client.proofs.checkpoint()
        one, other = (check(Note.parse(each), GENESIS) for each in caught.value.notes)
        assert one.checkpoint.size == other.checkpoint.size
        assert one.checkpoint.root != other.checkpoint.root


async def test_checkpoint_of_a_different_size_is_not_reported_as_a_fork() -> None:
    older = note((2, b"\x07" * 32), (3,))
    async with asked(Teller(alone(1)), Teller(alone(2)), Teller(older)) as client:
        with pytest.raises(errors.ConnectionFailed, match="a different tree size than requested"):
            await client.proofs.checkpoint(deadline_s=2)


async def test_invalid_consistency_proof_is_not_reported_as_a_fork() -> None:
    async with asked(*(Teller(alone(raft_id)) for raft_id in (1, 2, 3))) as client:
        with pytest.raises(
            errors.ProtocolError, match="invalid consistency proof for the earlier checkpoint"
        ):
            await client.proofs.checkpoint(since=note((2, b"\x07" * 32)))
        same = await client.proofs.checkpoint(since=alone(1))
        assert check(same, GENESIS).cosigners == {1, 2, 3}


@pytest.mark.parametrize("grown", ["abcdeXYZ", "abcdeX"])
async def test_restored_log_is_not_reported_as_a_fork(grown: str) -> None:
    """Holds for any new log size, including one smaller than before."""
    before, after = note(tree_of(leaves_of("abcdefg"))), Restored(leaves_of(grown), cut("abcde"))
    async with asked(after) as client:
        with pytest.raises(
            errors.LedgerRestored, match="after record 5 was lost: 2 envel"
        ) as caught:
            await client.proofs.checkpoint(since=before)
        assert (caught.value.last_sequence, caught.value.lost) == (5, 2)
        assert caught.value.decisions.encode() == after.restorations
        assert await client.proofs.restorations() == (cut("abcde"),)
        kept = await client.proofs.checkpoint(since=note(tree_of(leaves_of("abcd"))))
        assert check(kept, GENESIS).checkpoint.size == len(grown)


async def test_one_node_does_not_decide_whether_a_ledger_was_restored() -> None:
    """The node hides the decision, or presents one from a trial restore."""
    leaves, good, trial = leaves_of("abcde"), cut("abcd"), cut("abc")
    for shown in ((), (trial,), (alone(1),)):
        nodes = [Restored(leaves, *each) for each in (shown, (good,), (good,))]
        async with asked(*nodes) as client:
            assert await client.proofs.restorations(quorum=2) == (good,)
            with pytest.raises(errors.ConnectionFailed, match="2 nodes agree on whether"):
                await client.proofs.restorations(quorum=3)


@pytest.mark.parametrize(
    ("grown", "decision"),
    [
        ("abXdeXYZ", cut("abcde")),  # lacks even the part that the operators decided to keep
        ("abcdeXYZ", cut("abcde", at_ns=TIME_NS - 10**9)),  # it was signed after the restoration
    ],
)
async def test_restore_decision_does_not_mask_a_real_fork(grown: str, decision: Note) -> None:
    before = note(tree_of(leaves_of("abcdefg")))
    async with asked(Restored(leaves_of(grown), decision)) as client:
        with pytest.raises(errors.LedgerForked) as caught:
            await client.proofs.checkpoint(since=before)
        assert not isinstance(caught.value, errors.LedgerRestored)


async def test_restore_decision_without_operator_approval_is_rejected() -> None:
    before, good = note(tree_of(leaves_of("abcdefg"))), cut("abcde")
    forged = Note(good.text, alone(1).signatures)
    async with asked(Restored(leaves_of("abcdeXYZ"), forged)) as client:
        with pytest.raises(errors.ProtocolError, match="an invalid restore decision"):
            await client.proofs.checkpoint(since=before)


async def test_signatures_of_unknown_signers_are_dropped() -> None:
    strangers = [NoteSignature(f"stranger-{number}", b"1234", bytes(4_000)) for number in range(20)]
    padded = alone(2).with_signatures(strangers)
    async with asked(Teller(padded), Teller(padded), Teller(alone(3))) as client:
        signed = await client.proofs.checkpoint(quorum=2)
        assert Note.parse(signed.encode()) == signed
        assert {line.name for line in signed.signatures}.isdisjoint(line.name for line in strangers)


@pytest.mark.parametrize("said", [b"\xff", b"no receipt", proof(1).replace(b"index 1", b"index 0")])
async def test_unverifiable_receipt_raises_protocol_error(said: bytes) -> None:
    async with asked(Teller(alone(1), said)) as client:
        with pytest.raises(errors.ProtocolError, match="failed verification"):
            await client.proofs.receipt(MINE, RECEIPT.sequence)


async def test_proofs_require_the_genesis() -> None:
    async with AsyncClient(["127.0.0.1:1"], GENESIS.ledger_id, tls=None) as client:
        with pytest.raises(errors.ConfigurationError, match="but needs the genesis"):
            await client.proofs.checkpoint()
        await raised(errors.ConfigurationError, client.proofs.restorations())


async def test_a_receipt_needs_every_signature_unless_fewer_are_allowed() -> None:
    for signers, options, expected in (
        ((1, 2, 2), {}, None),
        ((1, 2, 2), {"majority_after_s": 1}, {1, 2}),
        ((1, 1, 1), {"majority_after_s": 1}, None),
        ((1, 2, 3), {"majority_after_s": 1}, {1, 2, 3}),
    ):
        async with asked(*(Teller(alone(x), proof(x)) for x in signers)) as client:
            call = client.proofs.receipt(MINE, RECEIPT.sequence, **options)
            if expected is None:
                await raised(errors.ConnectionFailed, call)
            else:
                assert (await call).verify(GENESIS).cosigners == expected


async def test_a_missing_receipt_differs_from_an_invalid_request() -> None:
    async with asked(Teller(alone(1))) as client:
        assert await client.proofs.receipt(MINE, 1) is None
        for wrong in ((MINE, 0), (MINE, 2**64), (MINE[:15], 1)):
            await raised(errors.InvalidArgument, client.proofs.receipt(*wrong))
        forged = Note(alone(1, FORKED).text, alone(1).signatures)
        await raised(errors.InvalidArgument, client.proofs.checkpoint(since=forged))


def labels(raft_id: int, exponent: int = 2) -> pb.GetLabelsResponse:
    text = Labels(MINE, b"u" * 16, "USD", exponent, None, {}).text(RECEIPT)
    key = cosigner_key(GENESIS, GENESIS.nodes[raft_id - 1])
    signed = Note(text, (key.sign(text, NODE_KEYS[raft_id][1], 1),))
    return pb.GetLabelsResponse(note=signed.encode().encode())


async def test_a_labeled_receipt_needs_a_quorum_for_the_same_labels(network) -> None:
    invalid = [pb.GetLabelsResponse(note=each) for each in (BROKEN, b"\xff")]
    async with asked(*(Teller(None) for _ in range(3))) as client:
        for first in (labels(1, exponent=9), labels(2), *invalid, grpc.StatusCode.UNIMPLEMENTED):
            network.script(rpc.GET_LABELS, first, labels(2), labels(3))
            await raised(errors.ConnectionFailed, client.proofs.labeled(RECEIPT, MINE))
            bundle = Bundle.of(await client.proofs.labeled(RECEIPT, MINE, quorum=2))
            found, signers = Labels.verify(bundle.labels, RECEIPT, History.from_genesis(GENESIS))
            assert (found.exponent, signers) == (2, {2, 3})


async def test_a_consistency_proof_connects_two_sizes_of_the_log() -> None:
    leaves = leaves_of("abcde")
    async with asked(Restored(leaves)) as client:
        found = await client.proofs.consistency(3, 4)
        path = tuple(merkle.consistency_proof(leaves[:4], 3))
        assert found == ConsistencyProof(3, path, note(tree_of(leaves[:4])))
        for sizes in ((0, 4), (5, 4), (3, 6)):
            await raised(errors.InvalidArgument, client.proofs.consistency(*sizes))
        assert await client.proofs.checkpoint(since=note(tree_of([]))) == note(tree_of(leaves))


async def test_a_wrong_proof_of_the_right_root_is_not_a_fork(monkeypatch) -> None:
    monkeypatch.setattr(merkle, "consistency_proof", lambda *_: [])
    async with asked(Restored(leaves_of("abcde"))) as client:
        since = note(tree_of(leaves_of("abc")))
        await raised(errors.ProtocolError, client.proofs.checkpoint(since=since))


async def test_node_restorations_are_verified_or_at_least_parsed() -> None:
    good = cut("a")
    shown = good, Note(good.text, alone(1).signatures), alone(1)
    async with asked(*(Restored(leaves_of("ab"), each) for each in shown)) as client:
        honest, forging, broken = client.endpoints
        assert await client.proofs.node_restorations(honest) == (good,)
        await raised(errors.ProtocolError, client.proofs.node_restorations(forging))
        async with AsyncClient([broken], GENESIS.ledger_id, tls=None) as without_genesis:
            await raised(errors.ProtocolError, without_genesis.proofs.node_restorations(broken))


async def test_a_backup_reads_from_and_reports_to_the_chosen_nodes(network) -> None:
    async with asked(*(Teller(alone(raft_id)) for raft_id in (1, 2, 3))) as client:
        proofs, second = client.proofs, client.endpoints[1]
        pages = (pb.GetBlocksResponse(blocks=[{"block": x, "applied": b"r"}]) for x in (b"2", b"3"))
        network.script(rpc.GET_BLOCKS, grpc.StatusCode.UNAVAILABLE, *pages)
        assert await proofs.blocks(1) == [(b"2", b"r")]
        assert await proofs.blocks(1, endpoint=client.endpoints[2]) == [(b"3", b"r")]
        assert [x async for x in proofs.notes(TREE.size, endpoints=[second])] == [alone(2)]
        network.script(rpc.REPORT_BACKUP, *[rpc.REPORT_BACKUP.decode(b"")] * 2)
        assert await proofs.report_backup(skip=[second]) == 1


async def test_authorities_and_members_follow_the_ledger(network) -> None:
    ledger, certificates = Ledger(), (b"old", b"new")
    old, new = (ssl.DER_cert_to_PEM_cert(each).encode() for each in certificates)
    steps = [
        ledger.send(OPERATORS[0], authority(operation, sha256(each).digest())).encode()
        for operation, each in ((1, b"old"), (1, b"new"), (2, b"old"))
    ]
    await (node := Teller(None)).start()
    network.script(rpc.GET_MEMBERS, pb.GetMembersResponse(steps=steps, step_count=3))
    for genesis, tls, expected in (
        (ledger.genesis.ledger_id, old + new, old + new),
        (ledger.genesis, None, None),
        (ledger.genesis, old + new, new),
    ):
        async with AsyncClient([node.address], genesis, tls=tls) as client:
            assert await client.proofs.authorities() == expected
    await node.stop()
    async with AsyncClient([node.address], ledger.genesis, tls=None) as client:
        await raised(errors.ConnectionFailed, client.proofs.members())
