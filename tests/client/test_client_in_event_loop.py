"""`Client` makes the same checks in a notebook's event loop as in a script."""

import asyncio

import pytest
from tests.cli.commands.command_line import cluster, market, run

from tallystick import Client, errors
from tallystick.profile import find_profile
from tallystick.texts.address_book import FILE_NAME

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]


@pytest.mark.usefixtures("market")
@pytest.mark.filterwarnings("ignore:Client blocks")
def test_wrong_decimals_in_the_address_book_are_refused() -> None:
    directory = find_profile(None).parent
    book = directory / FILE_NAME
    book.write_text(book.read_text().replace('"exponent": 9', '"exponent": 12'))

    async def cell() -> None:
        with (
            Client.from_profile(directory, key="alice") as client,
            pytest.raises(errors.ConfigurationError, match="USD"),
        ):
            client.read_amount("1 USD")

    asyncio.run(cell())
