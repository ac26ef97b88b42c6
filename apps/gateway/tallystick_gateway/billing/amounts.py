"""Reads and writes amounts of the unit in which a gateway sells."""

from functools import cached_property

from tallystick import AsyncClient
from tallystick.texts.amounts import format_amount


class AmountFormat:
    def __init__(self, client: AsyncClient, symbol: str, exponent: int | None = None) -> None:
        """Without an `exponent`, the unit must be in the client's address book."""
        self.symbol = symbol
        self._client = client
        self._exponent = exponent

    @cached_property
    def decimals(self) -> tuple[str, int]:
        """The unit's symbol and decimals. The client would check its address book for each call."""
        if self._exponent is not None:
            return self.symbol, self._exponent
        symbol = self._client.write_amount(0, self.symbol).partition(" ")[2]
        return symbol, len(str(self.read("1"))) - 1

    def read(self, number: str) -> int:
        """Returns a decimal number in minor units."""
        return self._client.read_amount(f"{number} {self.symbol}")

    def format(self, amount: int) -> str:
        """Returns an amount with its unit, such as `0.000123 USD`."""
        return format_amount(amount, *self.decimals)

    def decimal(self, amount: int) -> str:
        """Returns an amount without its unit, such as `0.000123`."""
        return self.format(amount).partition(" ")[0]
