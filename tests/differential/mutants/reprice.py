"""Mutants with plausible bugs in the REPRICE rule; see test_mutants."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from tallystick_ledger.cited_payments import Citation
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import Amount, CardId, SequenceNumber
from tallystick_ledger.spec import corrections
from tallystick_ledger.spec.refusal import require
from tallystick_ledger.spec.signer_checks import RecordContext
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import CorrectionRow


def a_new_price_forgets_what_was_given_back(patch: pytest.MonkeyPatch) -> None:
    def reprice_refund_amount(row: CorrectionRow, repriced: int) -> Amount:
        require(row.amount - row.corrected > repriced, Code.PRICE_NOT_LOWER)
        return Amount(row.amount - repriced)

    patch.setattr(corrections, "_reprice_refund", reprice_refund_amount)


def the_same_price_again_is_done(patch: pytest.MonkeyPatch) -> None:
    def reprice_refund_amount(row: CorrectionRow, repriced: int) -> Amount:
        require(row.amount - row.corrected >= repriced, Code.PRICE_NOT_LOWER)
        return Amount(row.amount - row.corrected - repriced)

    patch.setattr(corrections, "_reprice_refund", reprice_refund_amount)


def what_no_card_priced_is_priced_now(patch: pytest.MonkeyPatch) -> None:
    def cited_of_party(
        state: State, place: RecordContext, sequence_number: SequenceNumber
    ) -> Citation:
        cited = original(state, place, sequence_number)
        return replace(cited, card=CardId(b"c" * 16))

    original = corrections._cited_payment
    patch.setattr(corrections, "_cited_payment", cited_of_party)


REPRICE_MUTANTS: tuple[Callable[[pytest.MonkeyPatch], None], ...] = (
    a_new_price_forgets_what_was_given_back,
    the_same_price_again_is_done,
    what_no_card_priced_is_priced_now,
)
