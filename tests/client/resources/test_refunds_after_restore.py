"""A restore gives the numbers of lost payments to other payments."""

import asyncio

import pytest
from tests.client.memory_ledger import memory_ledgers

from tallystick import AsyncClient, InvalidArgument, Signer, SigningKey

DAY_S = 86_400


async def party(client, number):
    key = SigningKey(bytes([number]) * 32)
    return Signer(key, (await client.principals.register(key)).id)


async def test_a_number_that_a_restore_has_freed_needs_its_payer(tmp_path):
    with memory_ledgers(tmp_path / "ledger") as (ledger,):
        async with AsyncClient.from_profile(tmp_path / "ledger") as client:
            seller, buyer = await party(client, 71), await party(client, 72)
            unit = (await client.units.create("USD", exponent=2, issuer=seller.principal)).id
            till, ann, eve = [
                (await client.accounts.open(unit, signer=x)).id for x in (seller, buyer, buyer)
            ]
            for account in ann, eve:
                await client.units.issue(unit, account, 100, signer=seller)

            async def pay(account):
                return (await client.payments.transfer(account, till, 10, signer=buyer)).sequence

            async def refund(cited, **payer):
                await client.payments.refund(cited, 1, signer=seller, **payer)
                return [x.balance for x in await client.accounts.get_many([ann, eve], signer=buyer)]

            kept = await pay(ann)
            with ledger.losing_records():
                lost = await pay(ann)
            assert await pay(eve) == lost
            for payer in {}, {"payer": ann}:
                with pytest.raises(InvalidArgument):
                    await refund(lost, **payer)
            assert await refund(kept) == [91, 90]
            assert await refund(lost, payer=eve) == [91, 91]
            await asyncio.sleep(89 * DAY_S)
            later = await pay(eve)
            with pytest.raises(InvalidArgument):
                await refund(later)
            await asyncio.sleep(2 * DAY_S)
            assert await refund(later) == [91, 82]
