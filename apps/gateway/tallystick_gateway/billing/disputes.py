"""Reads the disputes that customers have opened against a provider."""

from tallystick import AccessDenied, AsyncClient, DisputeRow
from tallystick_gateway.billing.payer import Payee


async def read_disputes(client: AsyncClient, payee: Payee) -> list[DisputeRow] | None:
    """Returns a provider's disputes, or None if it has left the hub by revoking its key."""
    try:
        rows = await client.disputes(signer=payee.signer)
    except AccessDenied:
        if payee.is_own:
            raise
        return None
    return [each for each in rows if each.payee_account == payee.account]
