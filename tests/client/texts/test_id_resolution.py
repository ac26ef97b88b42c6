"""Accounts, units and principals by address book name, and all ids in hexadecimal."""

import inspect
import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from tests.client.conftest import Market

from tallystick import AsyncClient, LimitOf, errors
from tallystick.base.method_groups import groups_of
from tallystick.texts.address_book import AccountEntry, UnitEntry, load_book
from tallystick_ledger.records import LimitTarget

IDS = re.compile(
    r"\b(Account|Unit|Principal|Card|Hold|Channel|Mandate|Grant|Claim|List|Envelope)Id\b"
)


@pytest_asyncio.fixture
async def client(market: Market, tmp_path: Path) -> AsyncIterator[AsyncClient]:
    """A client that signs as the payer and has an address book."""
    book = load_book(tmp_path)
    book.units["TOKEN"] = UnitEntry(market.unit, 3)
    book.accounts["payer.token"] = AccountEntry(market.payer_account, "TOKEN")
    book.principals["payee"] = market.payee.principal
    book.save()
    async with AsyncClient(
        market.cluster.endpoints,
        market.cluster.genesis,
        tls=None,
        signer=market.payer,
        surroundings=market.surroundings,
        address_book=tmp_path,
    ) as made:
        yield made


def test_every_id_parameter_accepts_a_string() -> None:
    seen, missing = 0, []
    kinds = AsyncClient, *groups_of(AsyncClient).values()
    for name, method in (x for kind in kinds for x in inspect.getmembers(kind, inspect.isfunction)):
        if name.startswith("_"):
            continue
        for parameter in inspect.signature(method).parameters.values():
            # callbacks that get ids from the client
            is_called = parameter.name in {"ask_payer", "claim", "note_id"}
            if not is_called and IDS.search(str(parameter.annotation)):
                seen += 1
                if not re.search(r"\bstr\b", str(parameter.annotation)):
                    missing.append(f"{name}({parameter.name})")
    assert seen > 50
    assert missing == ["load(units)"]  # which is for units that have no name yet


async def test_ids_can_be_names_hex_or_bytes(market: Market, client: AsyncClient) -> None:
    payee = market.payee_account.hex().upper()
    await client.payments.transfer("payer.token", payee, 5)
    await client.payments.transfer_many(["payer.token"] * 2, [payee, market.payee_account], [1, 1])
    assert await client.accounts.balance(payee, signer=market.payee) == 7
    row = await client.accounts.get("payer.token")
    assert row is not None
    assert row.unit == market.unit
    await client.limits.set(LimitOf.account("payer.token"), "TOKEN", 100)
    (limit,) = await client.limits(market.payer.principal.hex())
    assert (limit.target, limit.amount) == (LimitTarget.ACCOUNT, 100)
    async with client.holds.reserve("payer.token", payee, 10, payee=market.payee) as hold:
        await client.holds.extend(hold.id.hex(), 1)
    assert [row is None for row in await client.holds.get([hold.id.hex().upper()])] == [False]


async def test_client_sees_address_book_changes(
    market: Market, client: AsyncClient, tmp_path: Path
) -> None:
    with pytest.raises(
        errors.InvalidArgument, match=r"'shop' is not an account in the address book"
    ):
        await client.accounts.get("shop")
    book = load_book(tmp_path)
    book.accounts["shop"] = AccountEntry(market.payee_account)
    book.save()
    await client.payments.transfer("payer.token", "shop", 5)
    assert await client.accounts.balance("shop", signer=market.payee) == 5
    book.accounts["shop"] = AccountEntry(market.payer_account)
    book.save(replace=True)
    assert await client.accounts.balance("shop") == 1_000_000 - 5


async def test_names_are_rejected_without_an_address_book(market: Market) -> None:
    with pytest.raises(errors.InvalidArgument, match="not an account in the address book"):
        await market.client.accounts.get("payer.token")
    with pytest.raises(errors.InvalidArgument, match="Invalid id"):
        await market.client.holds.release("hold")
    assert await market.client.accounts.get(market.payer_account.hex()) is not None


async def test_amount_strings_require_explicit_conversion(
    market: Market, client: AsyncClient
) -> None:
    assert client.read_amount("12.5 TOKEN") == 12_500
    assert client.write_amount(12_500, "TOKEN") == "12.50 TOKEN"
    assert client.write_amount(5, market.unit) == "0.005 TOKEN"
    with pytest.raises(errors.InvalidArgument, match="USD"):
        client.read_amount("1 USD")
    with pytest.raises(errors.InvalidArgument, match="decimals"):
        market.client.write_amount(5, market.unit)
    amount = "5 TOKEN"
    with pytest.raises(TypeError, match="an amount must be an int"):
        await client.payments.transfer("payer.token", market.payee_account, amount)
