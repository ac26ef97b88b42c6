"""Signed notes: signing, parsing, and malformed input."""

from contextlib import suppress
from typing import Final

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick_ledger.errors import FieldError, ProofError
from tallystick_ledger.limits import MAX_NOTE_CHARACTERS
from tallystick_ledger.proofs.signed_notes import KeyType, Note, NoteKey, NoteSignature
from tallystick_ledger.signing.keys import SigningKey

TEXT: Final = "example.org/log\n1\nnothing\n"
SIGNING_KEY: Final = SigningKey(b"\x01" * 32)
OTHER_KEY: Final = SigningKey(b"\x02" * 32)


def key(key_type: KeyType = KeyType.ED25519, signing_key: SigningKey = SIGNING_KEY) -> NoteKey:
    return NoteKey("example.org/log", key_type, signing_key.public_key)


def signed(*key_types: KeyType) -> Note:
    return Note(TEXT, tuple(key(kind).sign(TEXT, SIGNING_KEY, 1_700_000_000) for kind in key_types))


@pytest.mark.parametrize("kind", KeyType)
def test_signature_is_bound_to_key_text_and_type(kind: KeyType) -> None:
    note = Note.parse(signed(kind).encode())
    assert note.signers([key(kind), key(kind, OTHER_KEY)]) == {key(kind)}
    other_kind = next(other for other in KeyType if other is not kind)
    assert not note.signers([key(other_kind)])  # a different key id: an unknown signer
    line = note.signatures[0]
    for blob in (line.blob[1:], line.blob + b"\0", bytes([line.blob[0] ^ 1]) + line.blob[1:]):
        with pytest.raises(ProofError):
            Note(TEXT, (NoteSignature(line.name, line.key_id, blob),)).signers([key(kind)])
    with pytest.raises(FieldError):
        key(kind).sign(TEXT, OTHER_KEY)


def test_invalid_signature_from_known_key_rejects_note() -> None:
    good = signed(*KeyType)
    assert good.signers([key(kind) for kind in KeyType]) == {key(kind) for kind in KeyType}
    bad = NoteSignature("example.org/log", key().key_id, bytes(64))
    with pytest.raises(ProofError):
        good.with_signatures([bad]).signers([key()])
    stranger = NoteSignature("example.org/other", key().key_id, bytes(64))
    assert good.with_signatures([stranger]).signers([key()]) == {key()}
    assert len(good.with_signatures(good.signatures).signatures) == 2


GOOD: Final = signed(KeyType.ED25519).encode()


@pytest.mark.parametrize(
    "text",
    [
        "",
        "\n\n",
        TEXT,
        GOOD[:-1],
        GOOD + "\n",
        GOOD + "no line\n",
        GOOD.replace("\n\n", "\n"),
        GOOD.replace("— ", "- "),
        GOOD.replace("— example.org/log ", "— "),
        GOOD.replace("— example.org/log", "— example.org/log+"),
        GOOD.replace("— example.org/log", "— example.org/ log"),
        GOOD.replace("\n1\n", "\n1\t\n"),
        GOOD.replace("\n1\n", "\n\ud800\n"),
        GOOD.replace("=\n", "\n") if "=\n" in GOOD else GOOD[:-2] + "\n",
        GOOD[:-1] + " \n",
        f"{TEXT}\n— example.org/log AAAAAA==\n",
        "x" * MAX_NOTE_CHARACTERS + GOOD,
    ],
)
def test_malformed_note_is_rejected(text: str) -> None:
    with pytest.raises(ProofError):
        Note.parse(text)


def test_note_text_with_blank_lines_round_trips() -> None:
    text = "one\n\ntwo\n"
    note = Note(text, (key().sign(text, SIGNING_KEY),))
    assert Note.parse(note.encode()) == note
    assert note.signers([key()]) == {key()}


@pytest.mark.parametrize(
    "text",
    [
        "",
        "example.org/log",
        key().encode()[:-4],
        key().encode().replace("+", "+0", 1),
        "other" + key().encode(),
        "\udcf9" + key().encode(),
        "example.org/log+00000000+Bg==",
    ],
)
def test_malformed_verifier_key_is_rejected(text: str) -> None:
    with pytest.raises(ProofError):
        NoteKey.parse(text)


@given(st.text(max_size=200))
def test_parsing_gives_a_note_or_an_error(text: str) -> None:
    for each in (text, GOOD + text, text + GOOD):
        with suppress(ProofError):
            assert Note.parse(each).encode() == each
