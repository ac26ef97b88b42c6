"""Makes calls through a hub with several providers."""

from contextlib import AsyncExitStack

import pytest_asyncio
from tests.apps.gateway.conftest import HELLO, Reply
from tests.apps.gateway.fake_hub import Hub

from tallystick import AsyncClient

LATER = [*HELLO, {"role": "assistant", "content": "Hi."}, {"role": "user", "content": "More."}]


@pytest_asyncio.fixture
async def hub(place):
    """lab-a is cheapest for short prompts, and lab-b for long ones."""
    home, market = place.directory.parent, place.market
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(AsyncClient.from_profile(home))
        made = Hub(
            home, place.directory, "TOKEN", client, market.payee.principal, market.payer, stack
        )
        await made.join("lab-a", (3, 4), region="eu", upstream_secret="of-a")
        await made.join("lab-b", (1, 6), region="us")
        yield made


def settings(place, own=False, **route):
    """The hub's settings. With `own`, it also sells the model itself, at 2 and 8."""
    if own:
        return place.settings(route, x402=True)
    return place.settings(
        routes={"m-small": {"max_output": 100, "order": "price"} | route}, x402=True
    )


def served_by(reply: Reply) -> str:
    assert reply.status == 200, reply.text
    details = (reply.events[-1] if reply.events else reply.json)["tallystick"]
    assert reply.headers["x-tallystick-provider"] == details["provider"]
    assert reply.headers["x-tallystick-hold"] == details["hold"]
    return details["provider"]


def using(api_key):
    return {"Authorization": f"Bearer {api_key}"}


async def chat(place, gateway, api_key, **fields):
    return await place.post(
        gateway, "chat/completions", {"messages": HELLO} | fields, **using(api_key)
    )
