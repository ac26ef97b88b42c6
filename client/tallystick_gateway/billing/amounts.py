"""Reads and writes amounts of the unit in which a gateway sells."""

from tallystick import AsyncClient


class AmountFormat:
    def __init__(self, client: AsyncClient, symbol: str) -> None:
        self.symbol = symbol
        self._client = client

    def read(self, number: str) -> int:
        """Returns a decimal number in minor units."""
        return self._client.read_amount(f"{number} {self.symbol}")

    def format(self, amount: int) -> str:
        """Returns an amount with its unit, such as `0.000123 USD`."""
        return self._client.write_amount(amount, self.symbol)

    def decimal(self, amount: int) -> str:
        """Returns an amount without its unit, such as `0.000123`."""
        return self.format(amount).partition(" ")[0]
