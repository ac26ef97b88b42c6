"""C7 and C8: streams whose usage never arrives, and clients that disconnect before it does."""

import asyncio
from collections.abc import AsyncIterator

from tests.client.conftest import Market

from tallystick import PastCaptures, RollingP95

CHUNKS = (40, 40, 40)


async def _answer() -> AsyncIterator[int]:
    """Yields response chunks with their costs. The final chunk with the usage never arrives."""
    for cost in CHUNKS:
        await asyncio.sleep(0)
        yield cost


async def test_c07_stream_without_final_usage_is_still_billed(market: Market) -> None:
    # Naive: bill the usage in the last chunk, which never arrived.
    told = [chunk for chunk in [{"cost": cost} async for cost in _answer()] if "usage" in chunk]
    assert sum(chunk["usage"] for chunk in told) == 0
    # Here: each chunk is observed, and its cost reserved, before it is delivered.
    past = PastCaptures()
    for _ in range(20):
        past.add(market.payee_account, "", 50)
    sizing = RollingP95(past, slice_size=50)
    async with market.client.holds.reserve(
        market.payer_account, market.payee_account, 1_000, sizing=sizing, payee=market.payee
    ) as hold:
        used = 0
        async for cost in _answer():
            used += cost
            await hold.observe(used)
            (row,) = await market.client.holds.get([hold.id])
            assert row is not None
            assert row.maximum >= used
    assert await market.client.accounts.balance(market.payee_account, signer=market.payee) == sum(
        CHUNKS
    )


async def test_c08_disconnected_client_is_still_billed(market: Market) -> None:
    billed = []

    # Naive: bill when the response is complete. A cancelled task never gets there.
    async def naive(served: "asyncio.Future[None]") -> None:
        used = 0
        async for cost in _answer():
            used += cost
            if used == 80:
                served.set_result(None)
                await asyncio.Event().wait()
        billed.append(used)

    # Here: leaving the `with` block charges the observed usage, however it is left.
    async def gateway(served: "asyncio.Future[None]") -> None:
        async with market.client.holds.reserve(
            market.payer_account, market.payee_account, 1_000, payee=market.payee
        ) as hold:
            used = 0
            async for cost in _answer():
                used += cost
                await hold.observe(used)
                if used == 80:
                    served.set_result(None)
                    await asyncio.Event().wait()

    for serve in (naive, gateway):
        served: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(serve(served))
        await served
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()
    assert billed == []
    assert await market.client.accounts.balance(market.payee_account, signer=market.payee) == 80
    row = await market.client.accounts.get(market.payer_account)
    assert row is not None
    assert row.debits_pending == 0
