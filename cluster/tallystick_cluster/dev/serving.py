"""The gateway and demo model of `tallystick dev`.

Prices are set on the gateway's routes, so the gateway signs a quote for the customer. A rate card
would take a minute to take effect.
"""

import asyncio
import signal
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Final

from tallystick.texts.address_book import load_book
from tallystick_cluster.dev.directory import CUSTOMER, SHOP, UNIT, DevMarket
from tallystick_cluster.interrupts import ENDING
from tallystick_cluster.layout import free_addresses
from tallystick_gateway import ApiKeys, Gateway, Route, Settings, demo_model
from tallystick_gateway.settings import FILE_NAME
from tallystick_gateway.setup import issue_api_key, note_account, open_gateway, register_names

MODEL: Final = "demo"
PRICES: Final = {"input": "0.15", "output": "0.60"}
_MAX_OUTPUT: Final = 4_096


@dataclass(frozen=True, slots=True)
class Upstream:
    """A model server's base URL, ending in `/v1`, or "" for the demo model.

    `secret_variable` is the environment variable with its API key, or "".
    """

    url: str = ""
    secret_variable: str = ""


def settings_of(
    place: DevMarket, upstream: Upstream, prices: Mapping[str, Mapping[str, str]], listen: str
) -> tuple[Settings, str]:
    """Sets up the gateway and returns its settings and the demo model's address.

    `prices` are by model and meter. `listen` is HOST:PORT.
    """
    demo = "" if upstream.url else free_addresses(1)[0]
    routes = {
        model: Route(
            upstream=upstream.url or f"http://{demo}/v1",
            # no output price means an embedding model
            max_output=_MAX_OUTPUT if "output" in priced else 0,
            prices=dict(priced),
            secret_variable=upstream.secret_variable,
            running_usage=bool(demo),
        )
        for model, priced in prices.items()
    }
    shop = place.owner(SHOP)
    with place.client() as client:
        if (place.gateway / FILE_NAME).exists():
            changed = {"routes": routes, "listen": listen}
            settings = Settings.load(place.gateway).model_copy(update=changed)
            register_names(client, settings, shop)
        else:
            settings = open_gateway(
                client,
                place.gateway,
                unit=UNIT,
                owner=shop,
                routes=routes,
                profile=place.directory,
                listen=listen,
            )
        note_account(load_book(place.directory), settings)
        if not place.api_key:
            account, owner = f"{CUSTOMER}.{UNIT}", place.owner(CUSTOMER)
            before = len(ApiKeys(place.gateway).all())  # keys left by an interrupted start
            name = f"{CUSTOMER}-{before + 1}" if before else CUSTOMER
            place.note(issue_api_key(client, place.gateway, name, account, owner=owner))
    return settings.model_copy(update={"x402": True}), demo


async def serve(settings: Settings, demo: str, ready: Callable[[str], None]) -> None:
    """Runs the gateway, and the demo model if needed, until a signal stops them.

    `demo` is the demo model's address, or "". `ready` is called with the gateway's URL once it
    accepts requests.
    """
    stop = asyncio.Event()
    for number in (signal.SIGINT, *ENDING):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with AsyncExitStack() as stack:
        if demo:
            await stack.enter_async_context(demo_model.running(demo))
        gateway = await stack.enter_async_context(Gateway(settings))
        ready(gateway.url)
        await stop.wait()
