"""The campaign's checks detect every kind of planted fault."""

import asyncio
from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace

import pytest
from tests.campaign.acknowledgements import AcknowledgementLog, compare

from tallystick_demo.log_replay import Acknowledgement, NodeReplay, header_digest
from tallystick_ledger.codes import Code

A, B, C = (bytes([letter]) * 320 for letter in b"ABC")
TOLD = {
    A: Acknowledgement(1, 100, b""),
    B: Acknowledgement(2, 101, b"\x01" * 16),
    C: Acknowledgement(3, 102, b""),
}


def _witness() -> AcknowledgementLog:
    witness = AcknowledgementLog()
    for envelope, told in TOLD.items():
        witness.record(envelope, told, witness.newest)
    return witness


def _holdings() -> list[NodeReplay]:
    executed = {header_digest(envelope): [told] for envelope, told in TOLD.items()}
    return [
        NodeReplay(raft_id, [b"x" * 32, b"y" * 32], deepcopy(executed), state_digest=b"d" * 32)
        for raft_id in (1, 2, 3)
    ]


def test_consistent_nodes_produce_no_faults() -> None:
    witness = _witness()
    assert compare(_holdings(), witness) == []
    assert compare(_holdings(), witness, b"d" * 32) == []
    assert witness.contradictions == []
    assert witness.count == 3


def _lose(holding: NodeReplay) -> None:
    del holding.executed[header_digest(B)]


def _double(holding: NodeReplay) -> None:
    holding.executed[header_digest(B)] *= 2


def _double_untold(holding: NodeReplay) -> None:
    holding.executed[b"u" * 32] = [Acknowledgement(4, 103, b""), Acknowledgement(5, 104, b"")]


def _move(holding: NodeReplay) -> None:
    holding.executed[header_digest(A)] = [replace(TOLD[A], first_sequence=9)]


def _redate(holding: NodeReplay) -> None:
    holding.executed[header_digest(A)] = [replace(TOLD[A], timestamp_ns=9)]


def _answer_otherwise(holding: NodeReplay) -> None:
    holding.executed[header_digest(B)] = [replace(TOLD[B], results=b"")]


def _forget_an_entry(holding: NodeReplay) -> None:
    holding.entries.pop()


def _change_state(holding: NodeReplay) -> None:
    holding.state_digest = b"e" * 32


def _violate(holding: NodeReplay) -> None:
    holding.violations = ["debits are not credits"]


@pytest.mark.parametrize("raft_id", [1, 2, 3])
@pytest.mark.parametrize(
    "damage",
    [
        _lose,
        _double,
        _double_untold,
        _move,
        _redate,
        _answer_otherwise,
        _forget_an_entry,
        _change_state,
        _violate,
    ],
)
def test_damage_on_one_node_is_found(damage: Callable[[NodeReplay], None], raft_id: int) -> None:
    holdings = _holdings()
    damage(holdings[raft_id - 1])
    faults = compare(holdings, _witness())
    assert faults
    if raft_id != 1:  # the others are compared with the first node
        assert all(fault.startswith(f"node {raft_id}: ") for fault in faults)


def test_mismatch_with_the_reported_state_digest_is_a_fault() -> None:
    assert len(compare(_holdings(), _witness(), b"e" * 32)) == 3


@pytest.mark.parametrize(
    "again",
    [
        replace(TOLD[A], first_sequence=4),
        replace(TOLD[A], timestamp_ns=4),
        replace(TOLD[A], results=b"\x01" * 16),
    ],
)
def test_two_outcomes_for_one_envelope_are_noticed(again: Acknowledgement) -> None:
    witness = _witness()
    witness.record(A, TOLD[A], 0)
    assert (witness.contradictions, witness.repeats) == ([], 1)
    witness.record(A, again, 0)
    assert len(witness.contradictions) == 1
    assert witness.count == 3


def test_a_refusal_after_an_acknowledgement_is_noticed() -> None:
    witness = _witness()
    witness.record_rejection(b"never ordered" * 20, Code.TOO_LATE)
    assert witness.contradictions == []
    witness.record_rejection(A, Code.TOO_LATE)
    assert len(witness.contradictions) == 1
    assert witness.refused == {"TOO_LATE": 2}


def test_sequence_that_contradicts_real_time_order_is_detected() -> None:
    witness = _witness()
    witness.record(b"D" * 320, Acknowledgement(4, 103, b""), sent_after=3)
    assert witness.contradictions == []
    witness.record(b"E" * 320, Acknowledgement(5, 104, b""), sent_after=5)
    assert len(witness.contradictions) == 1


async def test_waiter_wakes_when_its_acknowledgement_count_is_reached() -> None:
    witness = AcknowledgementLog()
    waiting = [asyncio.create_task(witness.wait_for_total(count)) for count in (3, 1, 2)]
    await witness.wait_for_total(0)
    woken = []
    for envelope, told in TOLD.items():
        witness.record(envelope, told, 0)
        for _ in range(3):
            await asyncio.sleep(0)
        woken.append([task.done() for task in waiting])
    assert woken == [[False, True, False], [False, True, True], [True, True, True]]
