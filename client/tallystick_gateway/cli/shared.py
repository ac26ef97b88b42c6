"""Options and helpers that several gateway commands use."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Annotated, Final, TypeVar

import typer

from tallystick import AsyncClient, ConfigurationError, InvalidArgument
from tallystick.texts.settings_files import validate_settings
from tallystick.texts.timestamps import parse_instant
from tallystick_gateway.api_keys import ApiKeys, Restrictions
from tallystick_gateway.customers.administration import Administration
from tallystick_gateway.price_lists import read_prices
from tallystick_gateway.settings import FILE_NAME, Route, Settings

_T = TypeVar("_T")
NS_PER_S: Final = 1_000_000_000
DIRECTORY: Final = Path("gateway")
KEEP_IT: Final = "Keep it: it is not stored, and not shown again."

Directory = Annotated[Path, typer.Option("--dir", help="The gateway's directory.")]
Unit = Annotated[str, typer.Option(help="The unit to sell in, by its symbol.")]
Model = Annotated[str, typer.Option(help="The model's name for clients.")]
PriceList = Annotated[
    Path | None,
    typer.Option("--prices", help="Sell all models of this price list, such as prices.csv."),
]
Price = Annotated[
    str, typer.Option(help="Per million tokens: input=0.15,output=0.60. Default: your rate card.")
]
MaxOutput = Annotated[int, typer.Option(help="Most output tokens of a response; 0 for embeddings.")]
Models = Annotated[str | None, typer.Option(help="The models that it may call, with commas.")]
Providers = Annotated[
    str | None, typer.Option(help="The providers that may serve it, with commas.")
]
Regions = Annotated[str | None, typer.Option(help="The regions that may serve it, with commas.")]
Expires = Annotated[str | None, typer.Option(help="When it stops working: 2030-01-31, or never.")]
RateLimit = Annotated[int | None, typer.Option(help="Its calls per minute; 0 for no limit.")]


def restrictions_of(
    models: str | None,
    providers: str | None,
    regions: str | None,
    expires: str | None,
    rate_limit: int | None,
) -> Restrictions:
    """Returns the restrictions that were passed as options."""
    lists = {"models": models, "providers": providers, "regions": regions}
    given: dict[str, object] = {
        name: [each.strip() for each in text.split(",")] if text else []
        for name, text in lists.items()
        if text is not None
    }
    if expires is not None:
        given["expires_at"] = (
            0 if expires == "never" else max(1, parse_instant(expires) // NS_PER_S)
        )
    if rate_limit is not None:
        given["rate_limit"] = rate_limit
    return validate_settings(Restrictions, given, "The options")


def routes_of(
    upstream: str, model: str, price: str, price_list: Path | None, unit: str, max_output: int
) -> dict[str, Route]:
    """Returns the routes that were passed as options."""
    if bool(model) == bool(price_list) or (price and price_list):
        raise InvalidArgument("Pass either --model, optionally with --price, or --prices.")
    prices: dict[str, dict[str, str] | None] = {model: None}
    if price_list:
        prices = {**read_prices(price_list, unit)}
    elif price:
        pairs = [each.partition("=") for each in price.split(",")]
        prices = {model: {meter.strip(): text.strip() for meter, _, text in pairs}}
    routes = {}
    for each, priced in prices.items():
        most = max_output if priced is None or "output" in priced else 0  # an embedding model
        said = {"upstream": upstream, "max_output": most, "prices": priced}
        routes[each] = validate_settings(Route, said, "The options")
    return routes


def keys_in(directory: Path) -> ApiKeys:
    if not (directory / FILE_NAME).is_file():
        raise ConfigurationError(
            f"No gateway found in {directory}.",
            advice="Pass its directory with --dir, or create a gateway with `tallystick gateway "
            "init`.",
        )
    return ApiKeys(directory)


def administer(directory: Path, work: Callable[[Administration], Awaitable[_T]]) -> _T:
    """Does something with the profile and the key of the gateway in a directory."""
    keys, settings = keys_in(directory), Settings.load(directory)

    async def run() -> _T:
        key = settings.file(settings.key)
        async with AsyncClient.from_profile(settings.profile, key=key) as client:
            return await work(Administration(client, keys, settings))

    return asyncio.run(run())
