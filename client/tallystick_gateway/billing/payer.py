"""Who pays for a call, and how much that payer can still spend."""

import time
from dataclasses import dataclass

from tallystick import (
    AccountId,
    AsyncClient,
    LimitOf,
    MandateId,
    PrincipalId,
    Signer,
    TallystickError,
)
from tallystick_gateway import limits


@dataclass(frozen=True, slots=True)
class Payer:
    """The customer behind a call.

    Attributes:
        account: The account that pays.
        principal: Its owner.
        signer: A SPEND key of that principal; None if a mandate authorizes the holds.
        mandate: That mandate. With neither, the customer signed the hold itself (x402), and the
            gateway cannot extend it.
        discount: The discount on the prices of routes, in basis points.
    """

    account: AccountId
    principal: PrincipalId
    signer: Signer | None = None
    mandate: MandateId | None = None
    discount: int = 0


@dataclass(frozen=True, slots=True)
class Allowance:
    """The most that a payer's next hold can be, in minor units.

    `after_holds` is the same once the payer's running calls have released their holds. `source`
    names the bound for a message, such as "The available balance".
    """

    amount: int
    after_holds: int
    source: str


async def read_allowance(
    client: AsyncClient, payer: Payer, payee: AccountId, held: int
) -> Allowance | None:
    """Returns the tightest bound that the gateway's keys may read; None if they can read none.

    A SPEND key reads the balance and the limits. Under a mandate, only the mandate is readable.
    `client` signs with the provider's key, `payee` is the gateway's account, and `held` is what the
    payer's running calls hold.
    """
    deadline_s = limits.PROBE_DEADLINE_S
    bounds: list[tuple[int, int, str]] = []
    try:
        if payer.signer is None:
            for row in await client.mandates(deadline_s=deadline_s):
                if row.mandate == payer.mandate:
                    rest = row.cap - row.used
                    bounds.append((rest, rest + held, "The rest of the mandate"))
                    bounds.append((row.cap_each, row.cap_each, "The mandate's cap per call"))
        elif account := await client.accounts.get(
            payer.account, signer=payer.signer, deadline_s=deadline_s
        ):
            total = account.available + account.debits_pending
            bounds.append((account.available, total, "The available balance"))
            subjects = {
                LimitOf.key(payer.signer.public_key).subject,
                LimitOf.account(payer.account).subject,
                LimitOf.principal(payer.principal).subject,
                LimitOf.payee(payer.account, payee).subject,
            }
            for limit in await client.limits(signer=payer.signer, deadline_s=deadline_s):
                if limit.unit == account.unit and limit.subject in subjects:
                    rest = limit.amount - limit.used_at(time.time_ns())
                    bounds.append((rest, min(limit.amount, rest + held), "The rest of the limit"))
    except TallystickError:
        return None
    if not bounds:
        return None
    amount, _, source = min(bounds)
    return Allowance(max(0, amount), max(0, min(later for _, later, _ in bounds)), source)
