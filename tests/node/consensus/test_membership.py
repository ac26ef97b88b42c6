"""Membership changes in the consensus layer. tests/simulator covers whole ledgers."""

import pytest
from tests.node.consensus_tools import block

from tallystick_node.consensus.block_continuity import ChainTip, ChainTracker, changes_members
from tallystick_node.consensus.membership import RemovalTracker

HEADER_BYTES = 64
FIRST_KIND = 320


def members_block(tip: ChainTip, *, kind: int = 0x0A02, records: int = 1) -> bytes:
    payload = bytearray(block(tip, records=records).ljust(448, b"\0"))
    payload[FIRST_KIND : FIRST_KIND + 2] = kind.to_bytes(2, "little")
    return bytes(payload)


def test_membership_change_is_recognised_only_alone_in_block() -> None:
    tip = ChainTip(1, 1)
    assert changes_members(members_block(tip))
    assert not changes_members(members_block(tip, records=2))
    assert not changes_members(members_block(tip, kind=0x0A01))
    assert not changes_members(b"")
    assert not changes_members(block(tip))


def test_chain_tracks_next_unapplied_membership_change() -> None:
    chain = ChainTracker(0, 0, ChainTip(1, 1))
    assert chain.next_change == 0
    for index in (1, 2, 3):
        payload = block(chain.tip) if index == 1 else members_block(chain.tip)
        chain.extend([(index, 1, payload)])
    assert chain.next_change == 2
    chain.discard_below(2)
    assert chain.next_change == 3
    chain.extend([(3, 2, b"")])  # replaced by the next leader, which lacks it
    assert chain.next_change == 0


@pytest.mark.parametrize(("removed_by", "is_over"), [(10, True), (11, False)])
def test_removed_node_may_exit_once_majority_knows_of_removal(
    removed_by: int, is_over: bool
) -> None:
    farewell = RemovalTracker(removed_by, {1, 2, 3}, majority=2)
    farewell.record_response(1, 20)
    farewell.record_response(4, 20)  # does not vote
    assert not farewell.is_complete
    farewell.record_response(2, 10)
    assert farewell.is_complete is is_over


def test_a_new_leaders_entry_replaces_every_later_block_and_change() -> None:
    chain = ChainTracker(0, 0, ChainTip(1, 1))
    chain.extend((index, 1, members_block(ChainTip(index, index))) for index in range(1, 5))
    assert chain.extend([(2, 2, b""), (3, 2, b"")]) == 3 * 448
    assert (chain.last, chain.tip.next_sequence, chain.next_change) == (3, 2, 1)
    chain.discard_below(1)
    assert chain.next_change == 0
    for index in 1, 5:
        with pytest.raises(ValueError, match="does not continue"):
            chain.extend([(index, 2, b"")])
