"""Tests who may recover a node with an empty directory.

The attackers are an outsider, a thief of a node's keys, one node's operator, one of several ledger
operators, and someone who replays an old signed recovery.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.client.fake_node import make_genesis
from tests.node.store_tools import OWNER

from tallystick_admin.node_recovery import (
    NEW_INCARNATION_FILE,
    PeerUnreachableError,
    announce_recovery,
    draft_statement,
    find_nodes,
    finish_recovery,
)
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.governance.node_recovery import (
    LOST,
    VALID_NS,
    Recovery,
    SignedRecovery,
    fingerprint,
)
from tallystick_ledger.ids import LedgerId, PublicKey, TimestampNs
from tallystick_ledger.records import Members, NodeKeys, NodeRole
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.consensus.stale_replica import is_copy, may_vote_again
from tallystick_node.errors import RecoveryRefusedError
from tallystick_node.limits import LISTEN_NS
from tallystick_node.peers import node_recovery as module
from tallystick_node.peers.health_probes import ClockReading
from tallystick_node.peers.identity import DATABASE_DIRECTORY, INCARNATION_FILE, RESTORED_FILE
from tallystick_node.peers.inbound_streams import InboundStreams
from tallystick_node.peers.incarnations import Incarnations, lost_peers
from tallystick_node.peers.node_recovery import Operators, RecoveryHandler, RecoveryResponse
from tallystick_node.peers.wire import Hello, PeerRefusalError
from tallystick_node.storage import HardState, Store

pytestmark = pytest.mark.usefixtures("each_database")

FIRST, SECOND, STRANGER = (SigningKey(bytes([seed]) * 32) for seed in (1, 2, 3))
NOW_NS = 1_790_000_000_000_000_000
INCARNATIONS = {raft_id: bytes([raft_id]) * 16 for raft_id in range(1, 6)}
NEW = b"n" * 16


def genesis_of(nodes: int) -> Genesis:
    keys = [SigningKey(bytes([9, raft_id]) * 16).public_key for raft_id in range(1, nodes + 1)]
    return replace(
        make_genesis(),
        operators=[FIRST.public_key, SECOND.public_key],
        operator_quorum=2,
        nodes=tuple(
            GenesisNode(raft_id, bytes([raft_id]) * 32, key, key)
            for raft_id, key in enumerate(keys, start=1)
        ),
    )


class Node:
    """A fake node 1 and its view of its peers."""

    raft_id = 1
    incarnation = INCARNATIONS[1]
    restorations = ()
    absent_peers = frozenset()

    def __init__(self, directory: Path, nodes: int = 3) -> None:
        self.genesis = genesis_of(nodes)
        self.ledger_id = self.genesis.ledger_id
        self.membership = Membership.from_genesis(self.genesis)
        self.directory = directory
        owner = replace(OWNER, ledger_id=self.ledger_id, incarnation=self.incarnation)
        self.owner = owner
        Store.create(directory, owner)
        self.store = Store.open(directory, owner)
        self.offices = {FIRST.public_key: b"first", SECOND.public_key: b"second"}
        self.quorum = 2
        self.forgetful = False
        self.now_ns = 100 * LISTEN_NS
        self.heard: dict[int, int] = {}
        self.speaking: set[int] = set()
        self.ended: list[int] = []
        self.renewed: list[int] = []
        self.start()

    def start(self) -> None:
        self.pins = Incarnations(self.store, self.absent_peers)
        self.recoveries = RecoveryHandler(
            self,  # type: ignore[arg-type]
            self.membership,
            self.pins,
            self,
            Operators(self.offices.get, lambda: self.quorum),
            self.ended.append,
        )
        self.now_ns += 2 * LISTEN_NS

    def restart(self) -> None:
        self.store.close()
        self.store = Store.open(self.directory, self.owner)
        self.start()

    async def listen(self, seconds: float) -> None:
        """Replaces `asyncio.sleep`. Live peers are heard from during the sleep."""
        self.now_ns += int(seconds * 1e9)
        self.heard |= dict.fromkeys(self.speaking, self.now_ns)

    # The witness interface.

    def is_known_current(self) -> bool:
        return not self.forgetful

    def last_response_ns(self, peer: int) -> int:
        return self.heard.get(peer, 0)

    def now(self) -> ClockReading:
        return ClockReading(NOW_NS, self.now_ns)

    def on_peer_recovered(self, peer: int) -> None:
        self.renewed.append(peer)

    def log_position(self) -> tuple[int, int]:
        return 5, 70


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    made = Node(tmp_path / "db")
    monkeypatch.setattr(module, "asyncio", SimpleNamespace(sleep=made.listen))
    yield made
    made.store.close()


def recovery_of(node: Node, raft_id: int = 2, number: int = 1, new: bytes = NEW) -> Recovery:
    incarnations = {each: fingerprint(INCARNATIONS[each]) for each in node.membership.members}
    return Recovery(
        LedgerId(node.ledger_id),
        TimestampNs(NOW_NS + VALID_NS),
        number,
        raft_id,
        incarnations | {raft_id: fingerprint(new)},
    )


def signed(recovery: Recovery, *operators: SigningKey) -> bytes:
    made = SignedRecovery(recovery)
    for operator in operators or (FIRST, SECOND):
        made = made.signed_by(operator)
    return made.encode()


async def refused(work: Awaitable[object], why: str) -> None:
    with pytest.raises(RecoveryRefusedError, match=why):
        await work


async def test_recovered_peer_is_accepted_only_with_signed_incarnation(node: Node) -> None:
    assert await node.pins.accepts(2, INCARNATIONS[2])
    recovery = recovery_of(node)
    answer = RecoveryResponse.decode(await node.recoveries.handle_request(2, signed(recovery)))
    assert answer == RecoveryResponse(
        1, recovery.digest, fingerprint(INCARNATIONS[1]), 5, 70, quorum=2
    )
    assert (node.ended, node.renewed) == ([2], [2])
    assert not await node.pins.accepts(2, INCARNATIONS[2])
    assert not await node.pins.accepts(2, b"x" * 16)
    assert await node.pins.accepts(2, NEW)
    node.restart()
    assert not await node.pins.accepts(2, INCARNATIONS[2])
    assert await node.pins.accepts(2, NEW)
    assert await node.pins.accepts(3, INCARNATIONS[3])


async def test_recovery_can_be_resent_until_peer_reconnects(node: Node) -> None:
    """The first announcement may have reached only this node. Later it would be a replay."""
    word = signed(recovery_of(node))
    await node.recoveries.handle_request(2, word)
    node.restart()
    await node.recoveries.handle_request(2, word)
    assert await node.pins.accepts(2, NEW)
    node.restart()
    await refused(node.recoveries.handle_request(2, word), "already used this recovery")


async def test_superseded_recovery_is_rejected(node: Node) -> None:
    """This is true even for someone with all the keys and the supposedly lost disk."""
    old = signed(recovery_of(node, number=1, new=b"a" * 16))
    await node.recoveries.handle_request(2, old)
    await node.recoveries.handle_request(2, signed(recovery_of(node, number=2, new=b"b" * 16)))
    for _ in range(2):
        await refused(
            node.recoveries.handle_request(2, old), "a newer recovery has already been accepted"
        )
        node.restart()
    assert await node.pins.accepts(2, b"b" * 16)


async def test_recovery_of_running_node_is_rejected(node: Node) -> None:
    """This is true even if all operators have signed and the caller has the node's keys."""
    node.speaking = {2}
    node.heard = {2: node.now_ns}
    await refused(
        node.recoveries.handle_request(2, signed(recovery_of(node))), "node 2 is still running"
    )
    await refused(node.recoveries.handle_request(2, b""), "node 2 is still running")
    node.speaking = set()
    await node.recoveries.handle_request(2, signed(recovery_of(node)))


async def test_recovery_is_rejected_right_after_startup(node: Node) -> None:
    node.speaking = {2}
    node.restart()
    node.now_ns -= 2 * LISTEN_NS
    await refused(
        node.recoveries.handle_request(2, signed(recovery_of(node))), "node 2 is still running"
    )


async def test_recovery_cannot_change_receiving_nodes_incarnation(node: Node) -> None:
    """A peer presents a recovery of this node, or one that changes this node's incarnation."""
    await refused(
        node.recoveries.handle_request(2, signed(recovery_of(node, raft_id=1))), "a different node"
    )
    about_both = replace(recovery_of(node, raft_id=1), raft_id=2)
    about_both = replace(
        about_both, incarnations={**about_both.incarnations, 2: fingerprint(b"z" * 16)}
    )
    await refused(
        node.recoveries.handle_request(2, signed(about_both)), "node 1 is known here with"
    )
    assert (node.ended, node.renewed) == ([], [])


async def test_an_absent_node_enters_only_by_its_own_recovery(node: Node) -> None:
    request = signed(recovery_of(node))
    node.absent_peers = frozenset({3})
    node.restart()
    assert not await node.pins.accepts(3, INCARNATIONS[3])
    await refused(node.recoveries.handle_request(2, request), "add --lost 3")
    node.absent_peers = frozenset({2})
    node.restart()
    assert not await node.pins.accepts(2, NEW)
    await node.recoveries.handle_request(2, request)
    assert await node.pins.accepts(2, NEW)
    assert not lost_peers(node.store, node.absent_peers)


async def test_a_recovery_changes_no_other_node(node: Node) -> None:
    assert await node.pins.accepts(3, INCARNATIONS[3])
    recovery = recovery_of(node)
    other = replace(recovery, incarnations={**recovery.incarnations, 3: fingerprint(b"z" * 16)})
    await refused(
        node.recoveries.handle_request(2, signed(other)), "node 3 is known here with a different"
    )
    same = replace(
        recovery, incarnations={**recovery.incarnations, 2: fingerprint(INCARNATIONS[2])}
    )
    assert await node.pins.accepts(2, INCARNATIONS[2])
    await refused(
        node.recoveries.handle_request(2, signed(same)), "does not give node 2 a new incarnation"
    )


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (lambda each: replace(each, ledger_id=LedgerId(b"x" * 32)), "a different ledger"),
        (lambda each: replace(each, until_ns=TimestampNs(NOW_NS)), "has expired"),
        (lambda each: replace(each, until_ns=TimestampNs(NOW_NS + 2 * VALID_NS)), "has expired"),
        (lambda each: replace(each, number=0), "a newer recovery"),
        (
            lambda each: replace(each, incarnations={**each.incarnations, 4: bytes(16)}),
            "disagree on the membership",
        ),
        (
            lambda each: replace(each, incarnations={**each.incarnations, 3: LOST}),
            "not form a majority",
        ),
    ],
)
async def test_mismatched_recovery_is_rejected(
    node: Node, change: Callable[[Recovery], Recovery], why: str
) -> None:
    await refused(node.recoveries.handle_request(2, signed(change(recovery_of(node)))), why)
    assert await node.pins.accepts(2, INCARNATIONS[2])


async def test_recovery_requires_quorum_of_active_operators(node: Node) -> None:
    """One operator of two is not enough, and outsiders and revoked keys do not count."""
    recovery, why = recovery_of(node), "2 active operators must sign"
    for operators in ((FIRST,), (FIRST, STRANGER), (STRANGER,)):
        await refused(node.recoveries.handle_request(2, signed(recovery, *operators)), why)
    revoked = node.offices.pop(PublicKey(SECOND.public_key))
    await refused(node.recoveries.handle_request(2, signed(recovery)), why)
    node.offices[SECOND.public_key] = revoked
    genuine = signed(recovery)
    forged = genuine[:-1] + bytes([genuine[-1] ^ 1])
    await refused(node.recoveries.handle_request(2, forged), why)
    await refused(node.recoveries.handle_request(2, b"anything"), "invalid (signed|node) recovery")
    node.quorum = 3
    await refused(
        node.recoveries.handle_request(2, signed(recovery)), "3 active operators must sign"
    )
    node.quorum = 1  # lowered by a proposal since the genesis
    await node.recoveries.handle_request(2, signed(recovery, FIRST))


async def at_first_contact(
    node: Node, incarnation: bytes, *words: tuple[int, bytes]
) -> list[bytes | BaseException]:
    """Delivers peers' recoveries while node 3's incarnation is still being written to disk."""
    pin, may_end = node.store.pin_incarnation, threading.Event()

    def pin_slowly(raft_id: int, shown: bytes) -> bytes:
        may_end.wait()
        return pin(raft_id, shown)

    node.store.pin_incarnation = pin_slowly  # type: ignore[method-assign]
    contact = asyncio.create_task(node.pins.accepts(3, incarnation))
    await asyncio.sleep(0)
    answers = [asyncio.create_task(node.recoveries.handle_request(*word)) for word in words]
    for _ in range(10):
        await asyncio.sleep(0)
    may_end.set()
    assert await contact
    return await asyncio.gather(*answers, return_exceptions=True)


async def test_only_one_of_two_concurrent_recoveries_is_accepted(node: Node) -> None:
    """Both recoveries were drafted before either was used."""
    first, second = (signed(recovery_of(node, new=new)) for new in (NEW, b"m" * 16))
    taken, refused = await at_first_contact(node, INCARNATIONS[3], (2, first), (2, second))
    assert isinstance(taken, bytes)
    assert "a newer recovery" in str(refused)
    assert await node.pins.accepts(2, NEW)


async def test_recovery_conflicting_with_newly_seen_incarnation_is_rejected(node: Node) -> None:
    (answer,) = await at_first_contact(node, NEW, (2, signed(recovery_of(node))))
    assert "node 3 is known here with a different incarnation" in str(answer)


async def test_node_that_lost_data_rejects_peer_recovery(node: Node) -> None:
    """Two emptied nodes out of three therefore never form a majority without data."""
    node.forgetful = True
    for request in (b"", signed(recovery_of(node))):
        await refused(node.recoveries.handle_request(2, request), "tallystick restore")


async def test_recovery_from_unknown_certificate_is_rejected(node: Node) -> None:
    """Recovery also needs the node's keys. Operator signatures alone are not enough."""
    lineage = SimpleNamespace(hello=Hello(node.ledger_id, 1, INCARNATIONS[1]))
    others = node.membership.others(1).values()
    lanes = InboundStreams(others, lineage, node.pins)  # type: ignore[arg-type]
    for certificate in (b"", b"no certificate"):
        with pytest.raises(PeerRefusalError, match="does not belong to a known node"):
            lanes.identify(certificate)


async def test_recovery_tolerates_two_lost_nodes_of_five(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Three nodes still have all data. The other lost node is not awaited or accepted again."""
    node = Node(tmp_path / "db", nodes=5)
    monkeypatch.setattr(module, "asyncio", SimpleNamespace(sleep=node.listen))
    assert await node.pins.accepts(3, INCARNATIONS[3])
    recovery = recovery_of(node)
    word = signed(replace(recovery, incarnations={**recovery.incarnations, 3: LOST}))
    node.speaking = {3}
    node.heard = {3: node.now_ns}
    await refused(node.recoveries.handle_request(2, word), "node 3 is still running")
    node.speaking = set()
    await node.recoveries.handle_request(2, word)
    assert not await node.pins.accepts(3, INCARNATIONS[3])
    assert lost_peers(node.store, frozenset()) == {3}
    assert sorted(node.ended) == [2, 3]
    node.store.close()


async def test_drafted_recovery_is_reused_while_valid(node: Node) -> None:
    """Operators need not sign again after an interrupted command."""
    standings = {1: RecoveryResponse(0, bytes(32), fingerprint(INCARNATIONS[1]), 5, 70)}
    standings[3] = replace(standings[1], incarnation=fingerprint(INCARNATIONS[3]), term=8)

    async def ask(peer: int, _: bytes) -> bytes:
        return standings[peer].encode()

    lost = replace(OWNER, ledger_id=node.ledger_id, raft_id=2, incarnation=NEW)
    first, _ = await draft_statement(lost, (1, 3), ask, NOW_NS)  # type: ignore[arg-type]
    assert first == recovery_of(node)
    standings[1] = replace(standings[1], number=1, digest=first.digest)  # node 1 has accepted it
    again = await draft_statement(lost, (1, 3), ask, NOW_NS + 1, first)
    assert again == (first, 1)
    late, _ = await draft_statement(lost, (1, 3), ask, NOW_NS + VALID_NS, first)
    assert late.number == 2
    assert await announce_recovery(SignedRecovery(first), (1, 3), ask) == standings[3]
    standings[1] = replace(standings[1], restorations="one")
    work = draft_statement(lost, (1, 3), ask, NOW_NS)  # type: ignore[arg-type]
    await refused(work, "restored from different backups")


async def test_superseded_recovery_draft_is_recreated(node: Node) -> None:
    """Both recoveries were drafted before either was used, so they have the same number."""
    overtaken, other = recovery_of(node), recovery_of(node, new=b"m" * 16)
    await node.recoveries.handle_request(2, signed(other))

    async def ask(peer: int, request: bytes) -> bytes:
        answer = RecoveryResponse.decode(await node.recoveries.handle_request(2, request))
        return replace(answer, incarnation=fingerprint(INCARNATIONS[peer])).encode()

    lost = replace(OWNER, ledger_id=node.ledger_id, raft_id=2, incarnation=NEW)
    drawn_up, _ = await draft_statement(lost, (1, 3), ask, NOW_NS, overtaken)
    await announce_recovery(
        SignedRecovery(drawn_up).signed_by(FIRST).signed_by(SECOND), (1, 3), ask
    )
    assert await node.pins.accepts(2, NEW)


def test_recovered_directory_records_term_restores_and_data_loss(tmp_path: Path) -> None:
    """It records the latest term, the ledger's restorations, and that its data was lost."""
    lost = replace(OWNER, raft_id=2, incarnation=NEW)
    recovery = Recovery(LedgerId(OWNER.ledger_id), TimestampNs(1), 1, 2, {2: fingerprint(NEW)})
    standing = RecoveryResponse(1, bytes(32), bytes(16), 8, 70, "restored once")
    (tmp_path / NEW_INCARNATION_FILE).write_text(NEW.hex())
    finish_recovery(tmp_path, lost, SignedRecovery(recovery), standing)  # type: ignore[arg-type]
    assert (tmp_path / RESTORED_FILE).read_text() == "restored once"
    assert (tmp_path / INCARNATION_FILE).read_text() == NEW.hex()
    assert not may_vote_again(tmp_path)
    assert is_copy(tmp_path)
    store = Store.open(tmp_path / DATABASE_DIRECTORY, lost)
    assert store.recovered.hard_state == HardState(8, 0, 0)
    assert store.recovery == SignedRecovery(recovery).encode()
    store.close()


def with_fourth(node: Node) -> Membership:
    """Returns the membership after node 4 has joined."""
    keys = NodeKeys(bytes([4]) * 32, *(SigningKey(bytes([9, 4]) * 16).public_key,) * 2)
    return node.membership.after(Members(NodeRole.VOTER, 4, node.membership.number + 1, keys))


async def test_recovery_must_list_all_current_members(node: Node) -> None:
    """A recovery that omits a node, or predates its joining, could bypass that node."""
    before = recovery_of(node)
    node.recoveries.change_members(with_fourth(node))
    await refused(node.recoveries.handle_request(2, signed(before)), "disagree on the membership")
    now = replace(before, incarnations={**before.incarnations, 4: fingerprint(INCARNATIONS[4])})
    answer = RecoveryResponse.decode(await node.recoveries.handle_request(2, signed(now)))
    assert Membership.from_rows(node.genesis, answer.nodes).members.keys() == {1, 2, 3, 4}
    assert not await node.pins.accepts(4, NEW)


async def test_node_joining_after_recovery_is_pinned_to_first_incarnation(node: Node) -> None:
    await node.recoveries.handle_request(2, signed(recovery_of(node)))
    assert await node.pins.accepts(4, INCARNATIONS[4])
    assert not await node.pins.accepts(4, NEW)


async def test_recovering_node_discovers_members_added_after_genesis(node: Node) -> None:
    """The node has only the genesis. One original node has left, and another is silent."""
    fourth = with_fourth(node)
    member = fourth.members[3]
    keys = NodeKeys(member.transport_identity, member.ledger_key, member.cosigner_key)
    newest = fourth.after(Members(NodeRole.GONE, 3, fourth.number + 1, keys))
    standing = RecoveryResponse(0, bytes(32), fingerprint(INCARNATIONS[1]), 5, 70)
    known = {1: fourth.table, 4: replace(newest, rows=b"").table}

    async def ask(members: Mapping[int, Member], peer: int, _: bytes) -> bytes:
        assert peer in members
        if peer not in known:
            raise PeerUnreachableError("off")
        return replace(standing, nodes=known[peer]).encode()

    read = {fourth.table: fourth, known[4]: newest}.__getitem__
    assert await find_nodes(node.membership, 2, ask, read) is newest
