"""Valid receipts verify, and invalid ones do not."""

import base64
import json
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.ledger.receipt_samples import (
    GENESIS,
    MINE,
    TIME_NS,
    path,
    receipt,
    receipt_with_conts,
    record,
)

from tallystick_ledger.codes import Code
from tallystick_ledger.errors import ProofError
from tallystick_ledger.limits import RECORD_BYTES
from tallystick_ledger.proofs import merkle
from tallystick_ledger.proofs.receipts import FIRST_LINE, SignedReceipt
from tallystick_ledger.records import decode

RECEIPT: Final = receipt()
VECTORS: Final[dict[str, Any]] = json.loads(
    (Path(__file__).resolve().parents[2] / "vectors" / "receipt.json").read_text("utf-8")
)


@pytest.mark.parametrize("index", range(3))
def test_receipt_for_each_record_round_trips_and_verifies(index: int) -> None:
    made = receipt(index)
    read = SignedReceipt.parse(made.encode())
    assert read == made
    read.verify(GENESIS).require()
    assert (read.sequence, read.timestamp_ns) == (2 + index, TIME_NS + 2 + index)
    assert read.outcome.code is Code.OK
    assert decode(read.record) == decode(record(5 + index))
    assert [each.amount for each in read.decoded_effects()] == [[5], [4, 2], []][index]
    assert all(each.debit_account == MINE for each in read.decoded_effects())


@pytest.mark.parametrize("case", VECTORS["cases"], ids=lambda case: case["name"])
def test_receipt_verification_matches_vector(case: dict[str, Any]) -> None:
    if case["valid"]:
        endorsement = SignedReceipt.parse(case["receipt"]).verify(GENESIS)
        assert sorted(endorsement.cosigners) == case["cosigners"]
        return
    with pytest.raises(ProofError):
        SignedReceipt.parse(case["receipt"]).verify(GENESIS)


def test_receipt_for_continuation_record_is_rejected() -> None:
    made = receipt_with_conts()
    made.verify(GENESIS)
    head, conts = made.record[:RECORD_BYTES], made.record[RECORD_BYTES:]
    alone = replace(made, record_index=1, record=conts, record_path=path([head, conts], 1))
    with pytest.raises(ProofError, match="instead of the head record"):
        alone.verify(GENESIS)


def test_receipt_for_another_ledger_is_rejected() -> None:
    other = replace(GENESIS, random_bytes=b"\x07" * 32)
    with pytest.raises(ProofError, match="for a different ledger"):
        RECEIPT.verify(other)


@given(st.data())
def test_changing_any_receipt_byte_is_detected(data: st.DataObject) -> None:
    """Any changed byte makes the receipt unparsable or invalid, or removes a cosigner."""
    text = RECEIPT.encode()
    at = data.draw(st.integers(0, len(text) - 1))
    instead = data.draw(st.sampled_from("\nAz09+/= —"))
    changed = text[:at] + instead + text[at + 1 :]
    if changed == text:
        return
    try:
        endorsement = SignedReceipt.parse(changed).verify(GENESIS)
    except ProofError:
        return
    assert len(endorsement.cosigners) + len(endorsement.publishers) < 6


TEXT: Final = RECEIPT.encode()
EXTRA: Final = base64.b64decode(TEXT.split("\n")[1].removeprefix("extra "))


def with_extra(extra: bytes) -> str:
    lines = TEXT.split("\n")
    return "\n".join([lines[0], f"extra {base64.b64encode(extra).decode()}", *lines[2:]])


@pytest.mark.parametrize(
    "text",
    [
        "",
        FIRST_LINE,
        TEXT.replace("@v1", "@v2"),
        TEXT.replace("extra ", "extra  "),
        TEXT.replace("index 1", "index 01"),
        TEXT.replace("index 1", "index x"),
        TEXT.replace("index 1\n", ""),
        TEXT.replace("\n", "\r\n"),
        with_extra(EXTRA[:-1]),
        with_extra(EXTRA + b"\0"),
        with_extra(b"TSP2" + EXTRA[4:]),
        with_extra(EXTRA[:4] + b"\x02\x00" + EXTRA[6:]),
        with_extra(EXTRA[:6] + b"\x41\x00" + EXTRA[8:]),
        with_extra(EXTRA[:8] + b"\xff" * 4 + EXTRA[12:]),
        with_extra(EXTRA[:12] + b"\xff" * 4 + EXTRA[16:]),
        with_extra(EXTRA[:16] + bytes(4) + EXTRA[20:]),
    ],
)
def test_malformed_receipt_is_rejected(text: str) -> None:
    with pytest.raises(ProofError):
        SignedReceipt.parse(text)


def test_sample_receipt_is_well_formed() -> None:
    assert with_extra(EXTRA) == TEXT
    assert merkle.path_length(1, 3) == len(RECEIPT.record_path)
