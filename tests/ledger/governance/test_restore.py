"""Restore decisions: who may authorise restoring a ledger from backup, and what that implies."""

from dataclasses import replace
from typing import Final

import pytest
from tests.ledger.receipt_samples import GENESIS, NODE_KEYS, TIME_NS, note

from tallystick_ledger.errors import FieldError, ProofError
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.signing.keys import SigningKey

ROOT: Final = b"\x07" * 32
OPERATORS: Final = [SigningKey(bytes([number]) * 32) for number in (0x20, 0x30, 0x31)]
TWO_OF_THREE: Final = replace(
    GENESIS, operators=sorted(key.public_key for key in OPERATORS), operator_quorum=2
)
ORIGIN: Final = checkpoints.origin_of(TWO_OF_THREE)
FIRST: Final = Restoration(ORIGIN, 5, ROOT, 8, TIME_NS)


def signed(text: str, *operators: SigningKey) -> Note:
    notes = [restore.sign(text, TWO_OF_THREE, key) for key in operators]
    return notes[0].with_signatures([line for each in notes for line in each.signatures])


def ended(text: str, *raft_ids: int) -> Note:
    notes = [restore.sign_end(text, TWO_OF_THREE, each, NODE_KEYS[each][0]) for each in raft_ids]
    return notes[0].with_signatures([line for each in notes for line in each.signatures])


def test_restore_requires_operator_quorum() -> None:
    one = signed(FIRST.encode(), OPERATORS[0])
    assert restore.check(one, TWO_OF_THREE).missing == 1
    with pytest.raises(ProofError, match="needs more operator signatures: 1 missing"):
        restore.check_all([one], TWO_OF_THREE)
    two = Note.parse(signed(FIRST.encode(), *OPERATORS[:2]).encode())
    assert restore.check(two, TWO_OF_THREE).missing == 0
    assert restore.check_all([two], TWO_OF_THREE) == (FIRST,)


def test_one_operator_key_cannot_count_twice() -> None:
    text = FIRST.encode()
    again = signed(text, OPERATORS[0], OPERATORS[0])
    assert restore.check(again, TWO_OF_THREE).missing == 1
    renamed = replace(
        signed(text, OPERATORS[0]).signatures[0],
        key_id=signed(text, OPERATORS[1]).signatures[0].key_id,
    )
    with pytest.raises(ProofError, match="invalid signature from"):
        restore.check(again.with_signatures([renamed]), TWO_OF_THREE)
    with pytest.raises(ProofError, match="only operators listed in the genesis"):
        restore.sign(text, TWO_OF_THREE, SigningKey(b"\x77" * 32))


def test_node_signatures_authorize_restore_only_if_unanimous() -> None:
    text = FIRST.encode()
    assert restore.check(ended(text, 1, 2, 3), TWO_OF_THREE).missing == 0
    for raft_ids in ((1,), (1, 2), (2, 2, 3)):
        assert restore.check(ended(text, *raft_ids), TWO_OF_THREE).missing == 2


def test_signature_is_bound_to_statement_and_ledger() -> None:
    whole = signed(FIRST.encode(), *OPERATORS)
    other = Note(replace(FIRST, size=4).encode(), whole.signatures)
    with pytest.raises(ProofError, match="invalid signature from"):
        restore.check(other, TWO_OF_THREE)
    with pytest.raises(ProofError, match="the restore statement is for ledger"):
        restore.check(whole, replace(TWO_OF_THREE, random_bytes=b"\x09" * 32))


def test_restore_statement_must_reference_previous_one() -> None:
    first = signed(FIRST.encode(), *OPERATORS)
    second = replace(FIRST, size=9, time_ns=TIME_NS + 1, before=restore.hash_of(first))
    notes = (first, signed(second.encode(), *OPERATORS))
    assert restore.parse_all(restore.encode_all(notes)) == notes
    assert restore.check_all(notes, TWO_OF_THREE) == (FIRST, second)
    for wrong in (notes[1:], notes[::-1], (first, first)):
        with pytest.raises(ProofError, match="does not reference the previous one"):
            restore.check_all(wrong, TWO_OF_THREE)
    assert restore.parse_all("") == ()


def test_each_restore_starts_new_epoch() -> None:
    notes = [signed(replace(FIRST, time_ns=at).encode(), *OPERATORS) for at in (1, 2)]
    found = {restore.lineage(GENESIS.ledger_id, each) for each in ([], notes[:1], notes[1:])}
    assert len(found) == 3
    assert restore.lineage(GENESIS.ledger_id, []) == GENESIS.ledger_id
    # The signers are not part of its identity: nodes may hold different signatures for one
    # decision.
    fewer = signed(notes[0].text, *OPERATORS[1:])
    assert restore.lineage(b"", [fewer]) == restore.lineage(b"", notes[:1])


def test_restore_does_not_explain_checkpoint_signed_later() -> None:
    at_s = TIME_NS // 10**9
    assert checkpoints.signed_at_s(note((9, ROOT)), GENESIS) == at_s
    assert restore.explains([FIRST], 9, at_s) == FIRST
    assert restore.explains([FIRST], 9, at_s + 1) is None
    assert restore.explains([FIRST], 5, at_s) is None


@pytest.mark.parametrize(
    "wrong",
    [
        "",
        FIRST.encode()[:-1],
        FIRST.encode().replace("v1", "v2"),
        FIRST.encode().replace("\n5\n", "\n05\n"),
        FIRST.encode().replace("\n5\n", "\n-5\n"),
        FIRST.encode().replace("\n-\n", "\nAAAA\n"),
        FIRST.encode() + "more\n",
    ],
)
def test_malformed_restore_statement_is_rejected(wrong: str) -> None:
    with pytest.raises(ProofError):
        Restoration.parse(wrong)


def test_values_out_of_range_are_refused() -> None:
    for wrong in ({"size": -1}, {"root": b"short"}, {"before": b"short"}, {"time_ns": 1 << 64}):
        with pytest.raises(FieldError):
            replace(FIRST, **wrong)
