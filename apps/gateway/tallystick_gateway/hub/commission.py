"""Collects a hub's commission from its providers, exactly once.

What is due follows from the ledger alone: see `tallystick.statements.commission`. The idempotency
key of a collection names the total that was collected before it. So a worker that was restarted, or
two replicas at the same moment, send the same key, and the ledger accepts one of them.
"""

from dataclasses import dataclass
from typing import Final

from tallystick import (
    AccountId,
    AsyncClient,
    CardId,
    ListedCard,
    MandateRow,
    NameId,
    RecordRefused,
    ReferenceUsed,
    ServedUsage,
)
from tallystick.statements.commission import MILLION, Totals, fee_rate
from tallystick_gateway import limits
from tallystick_gateway.billing.payer import Payee

_ANY: Final = NameId(bytes(16))
_MAX_QUANTITY: Final = 1 << 62


@dataclass(frozen=True, slots=True)
class CommissionResult:
    """The result of one collection. `arrears` is what was due and could not be collected."""

    amount: int = 0
    arrears: int = 0
    reason: str = ""


def fee_mandates(rows: list[MandateRow], account: AccountId, fee_card: CardId) -> list[MandateRow]:
    return [row for row in rows if (row.payer_account, row.card) == (account, fee_card)]


async def collect(
    client: AsyncClient, hub_account: AccountId, payee: Payee, card: ListedCard, totals: Totals
) -> CommissionResult | None:
    """Charges a provider what is due, or as much of it as its balance and mandate allow.

    `client` signs with the hub's METER key. `totals` must be current. Returns None if another
    replica has just collected.

    Raises:
        TallystickError: The ledger does not answer, or the provider has revoked its key.
    """
    rate, fee_card, now_ns = fee_rate(card) or 0, card.row.card, client.now_ns()
    due = totals.due(rate)
    if due <= 0 or not card.row.effective_from_ns + limits.CLOCK_MARGIN_S * 1e9 < now_ns:
        return CommissionResult()
    rows = fee_mandates(await client.mandates(signer=payee.signer), payee.account, fee_card)
    room, mandate = max(
        ((min(x.cap - x.used, x.cap_each), x.mandate) for x in rows if not x.is_over(now_ns)),
        default=(0, None),
    )
    account = await client.accounts.get(payee.account, signer=payee.signer)
    available = 0 if account is None else account.available
    amount = max(0, min(due, room, available, _MAX_QUANTITY * rate // MILLION))
    reason = (
        "its mandate is exhausted, expired or cancelled" if room < due else "its balance is too low"
    )
    if amount and mandate is not None:
        (line,) = card.lines
        # The routed amount that costs exactly `amount`, which the nodes check against the card.
        usage = ServedUsage(_ANY, _ANY, ((line.meter, (amount * MILLION + rate // 2) // rate),))
        try:
            await client.payments.meter(
                payee.account,
                hub_account,
                amount,
                card=fee_card,
                model=line.model,
                usage=usage,
                mandate=mandate,
                idempotency_key=f"commission {payee.account.hex()} after {totals.collected}",
            )
        except ReferenceUsed:
            return None
        except RecordRefused as error:
            amount, reason = 0, f"the ledger refused it with {error.code}"
    return CommissionResult(amount, due - amount, reason if due > amount else "")
