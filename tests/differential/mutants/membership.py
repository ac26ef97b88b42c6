"""Mutants of membership changes, on the newest rules; see `keys`."""

from collections.abc import Callable

import pytest

from tallystick_ledger.records import Members, NodeRole
from tallystick_ledger.spec import membership, proposals
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import NodeRow


def a_newcomer_votes_at_once(patch: pytest.MonkeyPatch) -> None:
    def steps(row: NodeRow, number: int) -> tuple[Members, ...]:
        return (Members(row.wish, row.raft_id, number, row.next_keys),)

    patch.setattr(NodeRow, "steps", steps)


def a_removed_node_goes_on_signing(patch: pytest.MonkeyPatch) -> None:
    def ledger_keys(row: NodeRow) -> set[bytes]:
        return {row.keys.ledger_key, row.next_keys.ledger_key}

    patch.setattr(membership, "_ledger_keys", ledger_keys)


def an_old_key_ends_with_the_order(patch: pytest.MonkeyPatch) -> None:
    def ledger_keys(row: NodeRow) -> set[bytes]:
        return set() if row.role is NodeRole.GONE else {row.next_keys.ledger_key}

    patch.setattr(membership, "_ledger_keys", ledger_keys)


def operators_keep_their_quorum(patch: pytest.MonkeyPatch) -> None:
    def quorum_of(state: State) -> int:
        return state.genesis.operator_quorum

    patch.setattr(proposals, "operator_quorum", quorum_of)


def nobody_proves_keys(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(membership, "_check_proofs", lambda *_: None)


NODE_MUTANTS: tuple[Callable[[pytest.MonkeyPatch], None], ...] = (
    a_newcomer_votes_at_once,
    a_removed_node_goes_on_signing,
    an_old_key_ends_with_the_order,
    operators_keep_their_quorum,
    nobody_proves_keys,
)
