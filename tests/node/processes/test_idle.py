"""An idle ledger decides all open envelopes, and then stops writing.

An envelope can be reported as never accepted only after log time passes its last possible expiry.
Without traffic, only the leader's TICKs advance log time.
"""

import asyncio
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.cluster.nodes import Nodes, nodes_in, until

from tallystick.reading.envelope_lookup import Presence
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope, seal
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import (
    EnvelopeId,
    PrincipalId,
    TimestampNs,
    new_envelope_id,
    object_id,
    operator_principal,
)
from tallystick_ledger.limits import MAX_ID_AHEAD_NS
from tallystick_ledger.records import Principal, PrincipalType
from tallystick_ledger.signing.keys import SigningKey, prove_possession

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

LIFETIME_NS = 3_000_000_000


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    """Three running nodes of a ledger whose envelopes live for three seconds at most."""
    with nodes_in(tmp_path, max_lifetime_ns=LIFETIME_NS) as made:
        made.start()
        made.ready()
        yield made


def _new_id() -> EnvelopeId:
    """Returns an id that is dated ahead, so that its short lifetime outlasts a stall."""
    made_ns = time.time_ns() + MAX_ID_AHEAD_NS * 3 // 4
    return new_envelope_id(made_ns // 1_000_000, os.urandom(10))


def _registration(nodes: Nodes) -> bytes:
    """Builds an operator's envelope that registers a principal, with the maximum lifetime."""
    genesis = Genesis.decode(nodes.layout.genesis)
    operator, envelope_id = operator_principal(genesis.ledger_id, 0), _new_id()
    key = SigningKey(os.urandom(32))
    principal = PrincipalId(object_id(genesis.ledger_id, operator, envelope_id, 0))
    possession = prove_possession(key, genesis.ledger_id, principal)
    record = Principal(PrincipalType.INDIVIDUAL, key.public_key, possession, principal).encode(b"")
    made_ns = (int.from_bytes(envelope_id, "little") >> 80) * 1_000_000
    valid_until_ns = TimestampNs(made_ns + LIFETIME_NS)
    return seal(nodes.layout.operator_key, genesis.ledger_id, envelope_id, valid_until_ns, record)


def _presence(nodes: Nodes, raft_id: int, envelope_id: EnvelopeId) -> Presence:
    """Returns the presence that a node reports for an operator's envelope."""

    async def ask() -> Presence:
        async with nodes.client(raft_id, nodes.layout.operator_key) as client:
            return (await client.get_envelope(envelope_id)).presence

    return asyncio.run(ask())


def _submit(nodes: Nodes, leader: int) -> EnvelopeId:
    envelope = _registration(nodes)
    answer = nodes.order(leader, envelope)
    assert int.from_bytes(answer.outcomes[:2], "little") == Code.OK
    return Envelope.parse(envelope).header.envelope_id


def _decided(nodes: Nodes, raft_id: int, envelope_id: EnvelopeId) -> None:
    """Waits for the node to report NEVER for an id, and checks that it does not do so too early."""
    made_ns = (int.from_bytes(envelope_id, "little") >> 80) * 1_000_000

    def is_decided() -> bool:
        if _presence(nodes, raft_id, envelope_id) is not Presence.NEVER:
            return False
        assert time.time_ns() > made_ns + LIFETIME_NS
        return True

    until(is_decided, "NEVER")


def test_idle_ledger_resolves_an_unsent_id_to_never(nodes: Nodes) -> None:
    leader = nodes.leader()
    never_sent = _new_id()
    sent = _submit(nodes, leader)
    assert _presence(nodes, leader, never_sent) == Presence.NOT_YET
    _decided(nodes, leader, never_sent)
    for raft_id in nodes.raft_ids:
        assert _presence(nodes, raft_id, never_sent) == Presence.NEVER
        assert _presence(nodes, raft_id, sent) == Presence.FOUND


def test_new_leader_resolves_envelopes_admitted_by_its_predecessor(nodes: Nodes) -> None:
    first = nodes.leader()
    never_sent = _new_id()
    sent = _submit(nodes, first)
    nodes.kill(first)
    others = [raft_id for raft_id in nodes.raft_ids if raft_id != first]
    second = nodes.leader(*others)
    _decided(nodes, second, never_sent)
    assert _presence(nodes, second, sent) == Presence.FOUND


def test_new_leader_resolves_an_envelope_lost_with_its_predecessor(nodes: Nodes) -> None:
    """The envelope lost with a leader may have been the first in a long time."""
    first = nodes.leader()
    lost = _new_id()
    nodes.kill(first)
    second = nodes.leader(*[raft_id for raft_id in nodes.raft_ids if raft_id != first])
    assert _presence(nodes, second, lost) == Presence.NOT_YET
    _decided(nodes, second, lost)


def test_idle_ledger_stops_appending_entries(nodes: Nodes) -> None:
    leader = nodes.leader()
    never_sent = _new_id()
    _submit(nodes, leader)
    _decided(nodes, leader, never_sent)
    # A leader ticks once more for what its predecessors may have admitted.
    longest_open_s = (LIFETIME_NS + MAX_ID_AHEAD_NS) / 1e9 + 2
    ends = until(lambda: _unchanged_for(nodes, leader, longest_open_s), "rest", 90.0)
    assert ends == nodes.must_say(leader).last_index


def _unchanged_for(nodes: Nodes, leader: int, seconds: float) -> int:
    """Returns the log's end if it does not grow for the given time, otherwise 0."""
    before = nodes.must_say(leader).last_index
    deadline_s = time.monotonic() + seconds
    while time.monotonic() < deadline_s:
        if nodes.must_say(leader).last_index != before:
            return 0
        time.sleep(0.2)
    return before


def test_paused_follower_does_not_block_envelope_resolution(nodes: Nodes) -> None:
    leader = nodes.leader()
    follower = next(raft_id for raft_id in nodes.raft_ids if raft_id != leader)
    nodes.signal(follower, signal.SIGSTOP)
    never_sent = _new_id()
    _submit(nodes, leader)
    _decided(nodes, leader, never_sent)
    nodes.signal(follower, signal.SIGCONT)
    _decided(nodes, follower, never_sent)
