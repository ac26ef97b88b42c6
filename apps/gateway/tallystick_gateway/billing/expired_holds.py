"""What an expired hold still counts against budgets. Source: semantics.md, "What limits count".

Expiry returns a hold's funds. But the hold can still be captured for a grace period, so until its
end, spending limits and mandates go on counting all that was not charged. No record ends that
period earlier, and no read shows which holds a limit counts. So the gateway notes its own.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from tallystick import AccountId, AsyncClient, HoldId, HoldStatus, MandateId, Reserve
from tallystick_gateway.billing.late_captures import find_reserve
from tallystick_gateway.billing.payer import Payee
from tallystick_ledger.ids import NS_PER_S

_DEFAULT_GRACE_NS: Final = 3_600 * NS_PER_S  # for a client without the genesis
_NO_MANDATE: Final = MandateId(bytes(16))
_FIRST_RULES_WITH_GRACE: Final = 3  # for the gateway's overrun policy, CAP


@dataclass(frozen=True, slots=True)
class ExpiredHold:
    """An expired hold of the gateway.

    Attributes:
        hold: Its ID.
        payer: The customer's account.
        payee: The provider's account.
        key: The public key that has signed it.
        tag: Its `end_user`, which identifies the API key.
        created_at_ns: It counts only in the periods of limits that include this time.
        until_ns: When it stops counting.
        amount: What was not charged, in minor units.
        mandate: The mandate that counts it, or zeros.
    """

    hold: HoldId
    payer: AccountId
    payee: AccountId
    key: bytes
    tag: bytes
    created_at_ns: int
    until_ns: int
    amount: int
    mandate: MandateId = _NO_MANDATE


class StillCounted(NamedTuple):
    """What expired holds count against one limit or mandate, and when the last of that ends."""

    amount: int = 0
    until_ns: int = 0

    @classmethod
    def of(cls, holds: Iterable[ExpiredHold], used: int, since_ns: int, ends_at_ns: int) -> Self:
        """Sums the holds of a period that has counted `used`. `ends_at_ns` is 0 for no end."""
        counted = [each for each in holds if each.created_at_ns >= since_ns]
        if not (amount := min(used, sum(each.amount for each in counted))):
            return cls()
        until_ns = max(each.until_ns for each in counted)
        return cls(amount, min(until_ns, ends_at_ns or until_ns))


async def find_expired_hold(client: AsyncClient, hold: HoldId, payee: Payee) -> ExpiredHold | None:
    """Returns a hold if it has expired, and still counts against its payer's limits."""
    (row,) = await client.holds.get([hold], signer=payee.signer)
    if row is None or row.status is not HoldStatus.EXPIRED:
        return None
    (terms,) = await client.holds.get_terms([hold], signer=payee.signer)
    if terms is None or (amount := row.maximum - row.captured - terms.beyond) <= 0:
        return None
    if (await client.status()).rules_version < _FIRST_RULES_WITH_GRACE:
        return None
    creation = await find_reserve(client, payee, hold, row.created_at_ns, row.created_at_ns)
    if creation is None or creation.signer is None:
        return None
    agreed = creation.record.terms if isinstance(creation.record, Reserve) else None
    mandate = agreed.mandate if agreed else _NO_MANDATE
    grace_ns = client.genesis.hold_retention_ns if client.genesis else _DEFAULT_GRACE_NS
    # A limit is freed after the expiry. A mandate waits for the row's pruning, which counts from
    # the block that has ended the hold: after an outage of the ledger, that is much later.
    until_ns = (row.expires_at_ns if mandate == _NO_MANDATE else row.ended_at_ns) + grace_ns
    parties = row.payer_account, row.payee_account, creation.signer, terms.end_user
    return ExpiredHold(hold, *parties, row.created_at_ns, until_ns, amount, mandate)
