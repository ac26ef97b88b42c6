"""Sets a customer's balance."""

from tests.apps.gateway.conftest import Place


async def leave_only(place: Place, amount: int) -> None:
    """Removes all of the customer's money except the given amount."""
    market = place.market
    rest = await market.client.accounts.balance(market.payer_account) - amount
    await market.client.units.burn(market.unit, market.payer_account, rest)
