"""Signed notes against the published C2SP examples."""

from typing import Any, Final

import pytest
from tests.external import data

from tallystick_ledger.errors import ProofError
from tallystick_ledger.proofs.signed_notes import Note, NoteKey

CASES: Final = data.read_json("vectors/c2sp-notes/signed_notes.json")


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["id"])
def test_signed_notes_match_published_examples(case: dict[str, Any]) -> None:
    note = Note.parse(case["note"])
    assert note.encode() == case["note"]
    if case["vkey"] is None:
        return
    known = NoteKey.parse(case["vkey"])
    assert known.encode() == case["vkey"]
    assert note.signers([known]) == {known}
    with pytest.raises(ProofError, match="invalid signature from"):
        Note("x" + note.text, note.signatures).signers([known])
