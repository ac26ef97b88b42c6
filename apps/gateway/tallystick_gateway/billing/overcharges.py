"""Notices a provider that has captured a hold with its own key, which the ledger allows."""

import logging
from contextlib import suppress
from typing import Final

from tallystick import (
    AsyncClient,
    CorrectionReason,
    HistoryFilter,
    HoldId,
    HoldRow,
    Kind,
    Outcome,
    TallystickError,
)
from tallystick.statements._charges import moved_amounts
from tallystick_gateway import limits
from tallystick_gateway.billing.payer import Payee, Payer, ProviderState

_LOG: Final = logging.getLogger("tallystick.gateway")


async def refund_overcharge(
    client: AsyncClient, hold: HoldId, payer: Payer, payee: Payee, cost: int
) -> int:
    """Refunds what was captured beyond a call's cost, as far as the provider's key and balance
    allow, and marks the provider for removal. Returns what the call has cost in the end.
    """
    row = None
    for signer in filter(None, (payee.signer, payer.signer)):  # the first may be revoked
        with suppress(TallystickError):
            row = row or (await client.holds.get([hold], signer=signer))[0]
    if row is None or row.captured <= cost:
        return cost if row is None or row.is_open else row.captured
    payee.state |= ProviderState.OVERCHARGED
    excess = row.captured - cost
    with suppress(TallystickError):
        for sequence, amount in await _captures(client, row, payee):
            if part := min(amount, excess):
                reason = CorrectionReason.ERROR
                await client.payments.refund(sequence, part, reason, signer=payee.signer)
                excess -= part
    _LOG.error(
        "The provider %s captured %d of the hold %s, which cost %d. The hub has refunded %d.",
        payee.signer.name,
        row.captured,
        hold.hex(),
        cost,
        row.captured - cost - excess,
    )
    return cost + excess


async def _captures(client: AsyncClient, row: HoldRow, payee: Payee) -> list[tuple[int, int]]:
    """Returns the sequence numbers and amounts of a hold's captures, largest first."""
    until_ns = row.ended_at_ns and row.ended_at_ns + 1
    wanted = HistoryFilter(
        (Kind.CAPTURE,), Outcome.EXECUTED, None, None, row.created_at_ns, until_ns
    )
    found, token = list[tuple[int, int]](), b""
    for _ in range(limits.MAX_CAPTURE_PAGES):
        page = await client.history.page(
            payee.account, wanted=wanted, page_token=token, signer=payee.signer
        )
        found += [
            (each.sequence, moved_amounts(each, payee.account).earned)
            for each in page.records
            if getattr(each.record, "hold", None) == row.hold
        ]
        if not (token := page.page_token) or sum(x for _, x in found) >= row.captured:
            break
    return sorted(found, key=lambda each: -each[1])
