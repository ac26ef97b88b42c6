"""Votes, heartbeats and blocks from an impostor change no term and win no vote."""

import asyncio
import os
import time
from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.cluster.nodes import until
from tests.hostile.arena import Arena, report
from tests.hostile.peers import credentials_of, hello_of
from tests.node.links import Caller
from tests.tiers import first_in_ci

from tallystick_admin import pki
from tallystick_ledger.signing.peer_handshake import PREFACE, PROOF_BYTES
from tallystick_node.peers.wire import Hello

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

# Raft's message types in a frame (core/src/raft/frame.rs).
PROPOSE, APPEND, VOTE, HEARTBEAT, TRANSFER, TIMEOUT_NOW = 2, 3, 5, 8, 13, 14
# The real peer never wins the race this many times in a row.
_PUSHED_ASIDE_TIMES = 20


def frame(kind: int, sender: int, to: int, term: int) -> bytes:
    """A well-formed frame without entries."""
    words = (sender, to, term, 0, 0, 0, 0, 0)
    return b"TSR1" + bytes((kind,)) + bytes(11) + b"".join(w.to_bytes(8, "little") for w in words)


async def send(
    arena: Arena,
    target: int,
    frames: list[bytes],
    *,
    credentials: pki.NodeCredentials | None,
    hello: Hello | None,
    lane: bytes = b"C",
) -> str:
    """Opens a stream to a peer port and returns its refusal, or else the name of its error.

    The real peer reconnects as soon as it is displaced, and may displace this stream before its
    frames are read. The frames are then resent. The stream starts with a proof that the node cannot
    verify, which leaves the decision to the certificate.
    """
    address = next(each.peer for each in arena.nodes.layout.nodes if each.raft_id == target)
    proofs = SimpleNamespace(create_proof=lambda _: PREFACE.ljust(PROOF_BYTES, b"x"))
    caller = Caller(arena.ca_pem, credentials, arena.nodes.layout.directory, proofs)
    for _ in range(_PUSHED_ASIDE_TIMES):
        await asyncio.sleep(0.2)  # the peer port limits each host's rate of such connections
        told = await caller.refusal(target, address, lane, hello, frames)
        if told not in ("ConnectionResetError", "BrokenPipeError"):
            break
    return told


@pytest.fixture
def places(arena: Arena) -> Iterator[tuple[int, int, int]]:
    """The leader, the attacked follower, and the impersonated follower.

    Afterwards the real nodes must still replicate new blocks to each other.
    """
    leader = arena.leader
    first, second = (each for each in arena.nodes.raft_ids if each != leader)
    yield leader, first, second
    arena.must_be_well()
    index = arena.nodes.must_say(leader).last_index
    until(
        lambda: all(arena.nodes.must_say(each).applied_index >= index for each in (first, second)),
        "all follow",
    )


@pytest.mark.parametrize(
    "kind", first_in_ci([PROPOSE, APPEND, VOTE, HEARTBEAT, TRANSFER, TIMEOUT_NOW])
)
async def test_peer_certificate_from_untrusted_ca_is_rejected(
    arena: Arena, places: tuple[int, int, int], kind: int
) -> None:
    leader, target, other = places
    term = arena.nodes.must_say(target).term
    foreign = pki.issue_node_certificate(
        pki.make_ca(now_ns=time.time_ns()), leader, now_ns=time.time_ns()
    )
    told = await send(
        arena,
        target,
        [frame(kind, leader, target, term + 5)],
        credentials=foreign,
        hello=hello_of(arena, leader),
    )
    assert told == "SSLError"
    assert arena.nodes.must_say(target).term == term
    assert arena.nodes.must_say(other).term == term


async def test_peer_without_certificate_is_rejected(
    arena: Arena, places: tuple[int, int, int]
) -> None:
    leader, target, _ = places
    told = await send(
        arena, target, [os.urandom(500)], credentials=None, hello=hello_of(arena, leader)
    )
    assert told == "SSLError"


async def test_peer_id_not_matching_certificate_is_rejected(
    arena: Arena, places: tuple[int, int, int]
) -> None:
    leader, target, other = places
    said = replace(hello_of(arena, other), raft_id=leader)
    for hello in (hello_of(arena, leader), said, None):
        told = await send(arena, target, [], credentials=credentials_of(arena, other), hello=hello)
        assert told == "wrong_node"


async def test_peer_with_wrong_incarnation_or_ledger_is_rejected(
    arena: Arena, places: tuple[int, int, int]
) -> None:
    _, target, other = places
    true = hello_of(arena, other)
    for hello, refusal in (
        (replace(true, incarnation=os.urandom(len(true.incarnation))), "incarnation"),
        (replace(true, ledger_id=os.urandom(32)), "wrong_ledger"),
    ):
        told = await send(arena, target, [], credentials=credentials_of(arena, other), hello=hello)
        assert told == refusal


@pytest.mark.parametrize(
    "kind", first_in_ci([PROPOSE, APPEND, VOTE, HEARTBEAT, TRANSFER, TIMEOUT_NOW])
)
async def test_peer_impersonating_leader_is_rejected(
    arena: Arena, places: tuple[int, int, int], kind: int
) -> None:
    """Worst case: node 3 is compromised and claims to be the leader of a later term."""
    leader, target, other = places
    term = arena.nodes.must_say(target).term
    for lane in (b"B", b"C"):
        told = await send(
            arena,
            target,
            [frame(kind, leader, target, term + 5)],
            credentials=credentials_of(arena, other),
            hello=hello_of(arena, other),
            lane=lane,
        )
        assert told == "bad_frame"
    assert arena.nodes.must_say(target).term == term


async def test_forbidden_message_type_from_peer_is_rejected(
    arena: Arena, places: tuple[int, int, int]
) -> None:
    """A proposal from a peer would be appended without verifying its signatures."""
    leader, _, other = places
    term = arena.nodes.must_say(leader).term
    for kind in (0, 1, PROPOSE, TRANSFER, 99):
        told = await send(
            arena,
            leader,
            [frame(kind, other, leader, term)],
            credentials=credentials_of(arena, other),
            hello=hello_of(arena, other),
        )
        assert told == "bad_frame", kind


@pytest.mark.extended
async def test_random_bytes_from_authenticated_peer_are_rejected(
    arena: Arena, places: tuple[int, int, int]
) -> None:
    leader, target, other = places
    for size in (1, 79, 80, 81, 5_000, 1_000_000):
        for to in (leader, target):
            told = await send(
                arena,
                to,
                [os.urandom(size)],
                credentials=credentials_of(arena, other),
                hello=hello_of(arena, other),
                lane=b"B",
            )
            assert told == "bad_frame", size
    report("noise from a real peer", ["six sizes to two nodes, each refused: bad_frame"])
