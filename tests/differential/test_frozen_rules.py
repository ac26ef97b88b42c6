"""The vectors hold version 3 in place: one of them notices each use of each difference.

`test_vectors.py` pins what the vectors decide. Here the specification gets the answer of version 2
at one place at a time, and must then decide something else.
"""

import sys
from collections.abc import Callable
from dataclasses import fields
from typing import Final

import pytest
from tests.differential.test_vectors import load

from tallystick_ledger.citations import Postings
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.records import ReferenceWindow
from tallystick_ledger.rules import THIRD, Rules
from tallystick_ledger.spec import State, apply_block, digest

pytestmark = pytest.mark.thorough

SECOND, NEWER = Rules.of(THIRD - 1), Rules.of(THIRD)
DIFFERENCES: Final = {
    field.name
    for field in fields(Rules)
    if getattr(NEWER, field.name) is True and not getattr(SECOND, field.name)
}
# The name of a difference, and the function and line that ask for it.
Place = tuple[str, str, int]


class Asked:
    """Version 3, but the test decides where a difference applies."""

    def __init__(self, applies: Callable[[Place], bool]) -> None:
        self._applies = applies

    def __getattr__(self, name: str) -> object:
        if name not in DIFFERENCES:
            return getattr(NEWER, name)
        caller = sys._getframe(1)
        return self._applies((name, caller.f_code.co_qualname, caller.f_lineno))


def agrees(applies: Callable[[Place], bool]) -> bool:
    """Whether the specification decides as both stories say."""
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


def test_a_vector_notices_each_place_of_each_difference() -> None:
    places: set[Place] = set()
    assert agrees(lambda place: not places.add(place))
    assert {name for name, _, _ in places} == DIFFERENCES - {"references_change"}
    assert [left_out for left_out in sorted(places) if agrees(left_out.__ne__)] == []


def test_a_vector_notices_references_change(monkeypatch: pytest.MonkeyPatch) -> None:
    """The specification knows this difference by the version that its record kind came with."""
    monkeypatch.setattr(ReferenceWindow, "SINCE", THIRD + 1)
    assert not agrees(lambda _: True)
