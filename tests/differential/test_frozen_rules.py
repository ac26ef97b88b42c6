"""The vectors freeze rules version 3: reverting any use of any rule change breaks one.

`test_vectors.py` pins the vectors' results. These tests give the specification the version 2
behaviour at one call site at a time, and require a different result.
"""

import sys
from collections.abc import Callable
from dataclasses import fields
from typing import Final

import pytest
from tests.differential.vector_files import load

from tallystick_ledger.cited_payments import Postings
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.records import ReferenceWindow
from tallystick_ledger.rules import THIRD, Rules
from tallystick_ledger.spec import State, apply_block, digest

pytestmark = pytest.mark.extended

SECOND, NEWER = Rules.of(THIRD - 1), Rules.of(THIRD)
DIFFERENCES: Final = {
    field.name
    for field in fields(Rules)
    if getattr(NEWER, field.name) is True and not getattr(SECOND, field.name)
}
# The name of a rule change, and the function and line that read it.
Place = tuple[str, str, int]


class Asked:
    """Rules version 3, except that the test decides where each rule change applies."""

    def __init__(self, applies: Callable[[Place], bool]) -> None:
        self._applies = applies

    def __getattr__(self, name: str) -> object:
        if name not in DIFFERENCES:
            return getattr(NEWER, name)
        caller = sys._getframe(1)
        return self._applies((name, caller.f_code.co_qualname, caller.f_lineno))


def agrees(applies: Callable[[Place], bool]) -> bool:
    """Whether the specification reproduces both execution vector files."""
    of, asked = Rules.of, Asked(applies)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Rules, "of", lambda version: asked if version == THIRD else of(version))
        return all(map(_replays, ("execution_third.json", "execution.json")))


def _replays(name: str) -> bool:
    content, postings = load(name), Postings()
    state = State.from_genesis(Genesis.decode(bytes.fromhex(content["genesis"])))
    for block in content["blocks"]:
        data = bytes.fromhex(block["data"])
        applied = apply_block(state, data, postings.of(data))
        postings.add(data, applied.results, applied.effects, applied.effect_counts)
        if [each.hex() for each in applied.leaf_hashes] != block["leaf_hashes"]:
            return False
    return digest(state).hex() == content["blocks"][-1]["state_digest"]


def test_vectors_detect_reverting_any_v3_rule_change() -> None:
    places: set[Place] = set()
    assert agrees(lambda place: not places.add(place))
    assert {name for name, _, _ in places} == DIFFERENCES - {"references_change"}
    assert [left_out for left_out in sorted(places) if agrees(left_out.__ne__)] == []


def test_vectors_detect_reverting_idempotency_window_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The specification detects this change by the record kind's `SINCE` version."""
    monkeypatch.setattr(ReferenceWindow, "SINCE", THIRD + 1)
    assert not agrees(lambda _: True)
