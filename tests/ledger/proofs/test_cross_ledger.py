"""Two receipts prove a cross-ledger payment only if they match. See also tests/cli/admin."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.ledger.receipt_samples import GENESIS, MINE, THEIRS, receipt

from tallystick_ledger.codes import Code
from tallystick_ledger.errors import ProofError
from tallystick_ledger.proofs.cross_ledger import (
    check_crossing,
    misfit,
    reference_of,
    verify_crossing,
)
from tallystick_ledger.records import Capture, CaptureSource, Destination, Release, Transfer
from tallystick_ledger.results import Result

HOLD = b"\x0d" * 16  # the hold in the samples' effects
AGENT, PAYEE = b"\x01" * 16, b"\x02" * 16
WANTED = Destination.of(GENESIS.ledger_id, PAYEE, 4)
CAPTURE = Capture(HOLD, 5, CaptureSource.PROVIDER_REPORTED, True, destination=WANTED, delivered=4)
TRANSFER = Transfer(AGENT, PAYEE, 4, reference_of(HOLD), unique=True)
NONCE = b"\x0c" * 16
REFUSED = Result(Code.REFERENCE_USED).encode()


def capture(**changes):
    return replace(receipt(0), record=replace(CAPTURE, **changes).encode(NONCE))


def transfer(**changes):
    return replace(receipt(2), record=replace(TRANSFER, **changes).encode(NONCE))


def test_matching_receipts_return_both_payment_legs():
    found = check_crossing(capture(), transfer())
    assert (found.hold, found.payer, found.payee) == (HOLD, MINE, PAYEE)
    assert (found.charged.credit_account, found.delivered.debit_account) == (THEIRS, AGENT)
    assert (found.price, found.amount) == (5, 4)
    assert (found.charged.sequence, found.delivered.sequence) == (2, 4)
    assert found.delivered.timestamp_ns == transfer().timestamp_ns


@pytest.mark.parametrize(
    ("one", "other", "said"),
    [
        (transfer(), transfer(), "not a cross-ledger capture"),
        (capture(destination=None, delivered=0), transfer(), "not a cross-ledger capture"),
        (replace(capture(), result=REFUSED), transfer(), "the capture was rejected"),
        (replace(capture(), effects=()), transfer(), "shows no charge"),
        (capture(hold=b"\x0e" * 16), transfer(), "shows no charge"),
        (
            capture(destination=replace(WANTED, ledger=b"else")),
            transfer(),
            "is for ledger 656c7365",
        ),
        (capture(delivered=3), transfer(), "cites record 3 of the other ledger, not record 4"),
        (capture(), replace(transfer(), record=Release(HOLD).encode(NONCE)), "is not a transfer"),
        (capture(), replace(transfer(), record=b"\x01" * 5), "failed to decode record"),
        (capture(), replace(transfer(), result=REFUSED), "transfer was rejected: REFERENCE_USED"),
        (capture(), transfer(reference=7), "reference is not the id of hold 0d0d"),
        (capture(), transfer(credit_account=MINE), "pays account 0a0a"),
        (capture(), transfer(amount=3), "pays 3 minor units, expected 4"),
        (capture(), transfer(amount=5), "pays 5 minor units, expected 4"),
        (capture(), transfer(unique=False), "no idempotency key"),
    ],
)
def test_receipt_mismatch_error_names_the_difference(one, other, said):
    with pytest.raises(ProofError, match=said):
        check_crossing(one, other)


def test_exchange_is_not_accepted_as_delivery():
    """The payee has paid for it in another unit."""
    exchange = SimpleNamespace(quote=SimpleNamespace(take_account=PAYEE))
    assert "is an exchange" in misfit(replace(TRANSFER, exchange=exchange), HOLD, WANTED)


def test_matching_but_unsigned_receipts_are_rejected():
    with pytest.raises(ProofError, match="unknown ledger"):
        verify_crossing(capture(), transfer(), [])
    with pytest.raises(ProofError, match="root"):
        verify_crossing(capture(), transfer(), [GENESIS])
