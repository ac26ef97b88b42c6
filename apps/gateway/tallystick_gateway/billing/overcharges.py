"""Notices a provider that has captured a hold with its own key, which the ledger allows."""

import logging
from contextlib import suppress
from typing import Final

from tallystick import (
    AsyncClient,
    CorrectionReason,
    HistoryFilter,
    HistoryRecord,
    HoldId,
    HoldRow,
    Kind,
    Outcome,
    TallystickError,
)
from tallystick.reading.whole_calls import Payment, spread_refund, whole_calls
from tallystick_gateway import limits
from tallystick_gateway.billing.past_captures import read_late_amount
from tallystick_gateway.billing.payer import Payee, Payer, ProviderState
from tallystick_ledger.state_rows import CorrectionRow

_LOG: Final = logging.getLogger("tallystick.gateway")


async def refund_overcharge(
    client: AsyncClient, hold: HoldId, payer: Payer, payee: Payee, cost: int
) -> int:
    """Refunds what was captured beyond a call's cost, as far as the provider's key and balance
    allow, and marks the provider for removal. Returns what the call has cost in the end.
    """
    row, captured = await _read_captured(client, hold, payer, payee)
    # No overcharge is known. Only the row of an ended hold shows a final amount.
    if row is None or captured <= cost:
        return cost if row is None or row.is_open else captured
    payee.state |= ProviderState.OVERCHARGED
    kept, refunded = captured, 0
    with suppress(TallystickError):
        payments = await _payments(client, row, payee)
        kept -= sum(each.refunded for each in payments)
        for sequence, part in spread_refund(kept - cost, payments):
            reason = CorrectionReason.ERROR
            await client.payments.refund(
                sequence, part, reason, payer=row.payer_account, signer=payee.signer
            )
            refunded += part
    _LOG.error(
        "The provider %s captured %d of the hold %s, which cost %d. The hub has refunded %d.",
        payee.signer.name,
        captured,
        hold.hex(),
        cost,
        refunded,
    )
    return kept - refunded


async def _read_captured(
    client: AsyncClient, hold: HoldId, payer: Payer, payee: Payee
) -> tuple[HoldRow | None, int]:
    """Returns a hold's row, and all that was captured, also after its expiry.

    Returns `(None, 0)` if neither party's key can read the hold.
    """
    # The provider may have revoked its key, so after any failure the payer's key is tried.
    for signer in filter(None, (payee.signer, payer.signer)):
        with suppress(TallystickError):
            (row,) = await client.holds.get([hold], signer=signer)
            if row is not None:
                return row, row.captured + await read_late_amount(client, row, signer)
    return None, 0


async def _payments(client: AsyncClient, row: HoldRow, payee: Payee) -> list[Payment]:
    """Returns the captures of a hold that a limited search finds, most refundable first."""
    # A late capture comes after `ended_at_ns`, so an expired hold's search has no end (0).
    until_ns = 0 if row.is_open or row.has_expired else row.ended_at_ns + 1
    wanted = HistoryFilter(
        (Kind.CAPTURE,), Outcome.EXECUTED, None, row.payer_account, row.created_at_ns, until_ns
    )
    entries, token = list[HistoryRecord](), b""
    for _ in range(limits.MAX_CAPTURE_PAGES):
        page = await client.history.page(
            payee.account, wanted=wanted, page_token=token, signer=payee.signer
        )
        entries += page.records
        if not (token := page.page_token):
            break
    # The pages are newest first, and `whole_calls` needs the oldest first.
    call = whole_calls(reversed(entries), payee.account).get(row.hold)
    payments = call.payments if call else []
    # If the earlier refunds cannot be read, the payments count as not refunded.
    with suppress(TallystickError):
        await read_refunds(client, payments, payee)
    return sorted(payments, key=lambda each: -each.refundable)


async def read_refunds(client: AsyncClient, payments: list[Payment], payee: Payee) -> None:
    """Sets each payment's `refunded` from the ledger's state, without searching the history."""
    numbers = [each.sequence for each in payments]
    corrections = await client.rows.get(CorrectionRow, numbers, signer=payee.signer)
    for payment, correction in zip(payments, corrections, strict=True):
        payment.refunded = correction.corrected if correction else 0
