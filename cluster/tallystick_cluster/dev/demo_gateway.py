"""The gateway, providers and demo model of `tallystick dev`.

All prices are set on routes, so the gateway signs quotes until the seller's rate card takes effect.
"""

import asyncio
import os
import signal
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Final

from tallystick import AsyncClient, Client
from tallystick.texts.address_book import AccountEntry, load_book
from tallystick.texts.settings_files import validate_settings
from tallystick_cluster.dev import console
from tallystick_cluster.dev.directory import CUSTOMER, SHOP, UNIT, DevMarket
from tallystick_cluster.interrupts import ending_signals, run_interruptible
from tallystick_cluster.layout import free_addresses
from tallystick_gateway import ApiKeys, Gateway, Route, Settings, demo_model
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.hub.card_sync import CardSync
from tallystick_gateway.hub.joining import join_hub, register_prices
from tallystick_gateway.hub.registry import ProviderRegistry
from tallystick_gateway.routing.catalog import Catalog
from tallystick_gateway.settings import FILE_NAME
from tallystick_gateway.setup import issue_api_key, note_account, open_gateway, register_names
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.database import URL_VARIABLE, Database
from tallystick_gateway.store.encryption import OLD_SECRET_VARIABLE, SECRET_VARIABLE
from tallystick_gateway.store.providers import ProviderStore

MODEL: Final = "demo"
PRICES: Final = {"input": "0.15", "output": "0.60"}
SECOND_PROVIDER: Final = "other-shop"
SAMPLE_PRICES: Final = {
    MODEL: PRICES,
    "demo-medium": {"input": "1.00", "output": "4.00"},
    "demo-large": {"input": "5.00", "output": "25.00"},
}
_MAX_OUTPUT: Final = 4_096

Prices = Mapping[str, Mapping[str, str]]  # by model and meter


@dataclass(frozen=True, slots=True)
class ModelServerOptions:
    """The model servers that were passed as options. Without any, the demo model is used.

    Attributes:
        upstream: The base URL of the server of `shop`, or "".
        secret_variable: The environment variable with that server's API key, or "".
        providers: The base URLs of other providers' servers, by provider.
    """

    upstream: str = ""
    secret_variable: str = ""
    providers: Mapping[str, str] = field(default_factory=dict)


def ignore_database_variables() -> None:
    """Keeps this process away from a production gateway's database and secret."""
    for variable in (URL_VARIABLE, SECRET_VARIABLE, OLD_SECRET_VARIABLE):
        os.environ.pop(variable, None)


def set_up_gateway(
    place: DevMarket,
    servers: ModelServerOptions,
    prices: Prices,
    listen: str,
    *,
    has_second: bool = False,
    behind_ns: memoryview | None = None,
) -> tuple[Settings, str]:
    """Sets up the gateway and its providers. Returns its settings, and the demo model's address if
    that is needed.

    `listen` is HOST:PORT. `has_second` adds a more expensive provider of the demo model.
    `behind_ns` is the offset of a clock that was set back for a ledger without funds. The seller's
    rate cards are then published first, and the clock returns to real time before any money moves.
    """
    demo = "" if servers.upstream or servers.providers else free_addresses(1)[0]
    url = f"http://{demo}/v1" if demo else servers.upstream
    routes = _routes(url, prices, secret_variable=servers.secret_variable, running_usage=bool(demo))
    joining = {name: _routes(each, prices) for name, each in servers.providers.items()}
    if has_second:
        higher = {  # so that `shop` serves every call that does not ask for a provider
            model: {meter: str(2 * Decimal(price)) for meter, price in priced.items()}
            for model, priced in prices.items()
        }
        joining[SECOND_PROVIDER] = _routes(url, higher, running_usage=True)
    place.register_providers(tuple(joining))
    with place.client() as client:
        settings = _load_or_open(place, client, routes, listen)
        if behind_ns is not None:
            run_interruptible(_publish_cards(settings))
            behind_ns[0] = 0
            place.set_up_parties()
        note_account(load_book(place.directory), settings)
        if settings.register_key is None:
            settings = settings.model_copy(update={"register_key": place.add_register_key(client)})
        settings = console.set_up(place, client, settings)
        if not place.api_key:
            account, owner = f"{CUSTOMER}.{UNIT}", place.owner(CUSTOMER)
            before = len(ApiKeys(place.gateway).all())  # keys left by an interrupted start
            name = f"{CUSTOMER}-{before + 1}" if before else CUSTOMER
            place.save_state(
                api_key=issue_api_key(client, place.gateway, name, account, owner=owner)
            )
        with closing(Database(place.gateway)) as database:
            _set_providers(place, client, ProviderStore(database), joining)
    return settings.model_copy(update={"x402": True}), demo


def _load_or_open(
    place: DevMarket, client: Client, routes: dict[str, Route], listen: str
) -> Settings:
    """Returns the gateway's settings with these routes, after creating the gateway if needed."""
    shop = place.owner(SHOP)
    if (place.gateway / FILE_NAME).exists():
        changed = {"routes": routes, "listen": listen, "name": SHOP}
        settings = Settings.load(place.gateway).model_copy(update=changed)
        register_names(client, settings, shop)
        return settings
    return open_gateway(
        client,
        place.gateway,
        unit=UNIT,
        owner=shop,
        routes=routes,
        profile=place.directory,
        listen=listen,
        name=SHOP,
    )


async def _publish_cards(settings: Settings) -> None:
    """Publishes the seller's rate cards as the gateway does, so that it takes them for its own."""
    key = settings.file(settings.key)
    async with AsyncClient.from_profile(settings.profile, key=key) as client:
        providers = await ProviderRegistry.open(client, settings)
        catalog = Catalog(providers, settings, AmountFormat(client, UNIT))
        await catalog.load(settings, ())
        with closing(AsyncDatabase(Database(settings.directory), is_shared=False)) as database:
            for provider in providers:
                if provider.quotes is not None:
                    cards = CardSync(client, database, provider.quotes, provider.payee.account)
                    await cards.run(settings.publish_prices, is_long=False, publishes=True)


def _routes(url: str, prices: Prices, **settings: object) -> dict[str, Route]:
    """Returns a route for each model. Without a URL, only other providers serve it."""
    settings |= {"upstream": url, "order": "price"}
    routes = {}
    for model, priced in prices.items():
        max_output = _MAX_OUTPUT if "output" in priced else 0  # else an embedding model
        terms = {"max_output": max_output, "prices": dict(priced)}
        routes[model] = validate_settings(Route, settings | terms, "The options")
    return routes


def _set_providers(
    place: DevMarket, client: Client, members: ProviderStore, wanted: Mapping[str, dict[str, Route]]
) -> None:
    """Replaces the providers of the previous start. Each keeps its account and keys, and those that
    were added with `gateway add-provider` stay.
    """
    ours = [each for each in members.all() if each.file.account in place.provider_accounts]
    for member in ours:
        if not member.is_removed and member.file.name not in wanted:
            members.remove(member.file.name)
    files, hub = {each.file.name: each.file for each in ours}, place.owner(SHOP).principal
    for name, routes in wanted.items():
        owner = place.owner(name)
        if name in files:
            register_prices(client, routes, UNIT, owner)
            file = files[name].model_copy(update={"routes": routes})
        else:
            file = join_hub(
                client,
                name,
                hub,
                routes,
                unit=UNIT,
                commission="0",
                owner=owner,
                shares_price_key=True,
            )
            place.save_state(provider_accounts=[*place.provider_accounts, file.account])
            book = load_book(place.directory)
            book.accounts[f"{name}.hub"] = AccountEntry(file.account_id, UNIT)
            book.save()
        members.add(file)


async def serve(settings: Settings, demo: str, ready: Callable[[str], None]) -> None:
    """Runs the gateway, and the demo model if needed, until a signal stops them.

    `demo` is the demo model's address, or "". `ready` is called with the gateway's URL once it
    accepts requests.
    """
    stop = asyncio.Event()
    for number in (signal.SIGINT, *ending_signals()):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with AsyncExitStack() as stack:
        if demo:
            await stack.enter_async_context(demo_model.running(demo))
        gateway = await stack.enter_async_context(Gateway(settings))
        ready(gateway.url)
        await stop.wait()
