"""`tallystick shop`: goes from a model server's URL to a lasting shop, and runs it."""

import asyncio
import logging
import re
from contextlib import closing, suppress
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.cli.support.output import CommandFailed
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.profile import KEYS_DIRECTORY
from tallystick.texts.amounts import parse_amount
from tallystick.texts.escaping import for_terminal
from tallystick.texts.name_validation import require_distinct, require_name_size
from tallystick.texts.settings_files import validate_settings
from tallystick_admin.commands.error_conversion import error_text
from tallystick_admin.errors import ClusterError
from tallystick_admin.file_names import AUTHORITY_DIRECTORY
from tallystick_cluster.dev import shop as setup
from tallystick_cluster.dev.directory import DECIMALS, DevMarket, running_nodes
from tallystick_cluster.interrupts import interrupt_on_signals
from tallystick_gateway import Route, Settings
from tallystick_gateway.cli import shared
from tallystick_gateway.cli.audit import command_actor
from tallystick_gateway.customers.logins import origin_of
from tallystick_gateway.runtime.server import run
from tallystick_gateway.runtime.supervisor import LOG_FORMAT
from tallystick_gateway.settings import FILE_NAME, FREE, Console
from tallystick_gateway.store.audit_log import acting_as
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.upstreams.server_check import read_status, warnings_of
from tallystick_node.admin.key_backup import KEEP_DIRECTORY

app = typer.Typer()
_PRICE: Final = "input=0.15,output=0.60"
_MAX_MODELS: Final = 8  # more need a price list
_OFFLINE_FOLDERS: Final = {
    KEYS_DIRECTORY: "the OWNER keys, the operator's key and the custody seed",
    AUTHORITY_DIRECTORY: "the key of the nodes' certificate authority",
    KEEP_DIRECTORY: "the nodes' key backup, without which no backup can restore the ledger",
}
_OFFLINE: Final = """
Move these folders to a safe place off this machine, and keep them. The shop runs without them:

{folders}
"""
_READY: Final = """
The shop sells at {url}, in {unit} per million tokens:

{prices}

Log in as the seller. The link works once, for 15 minutes:

  {link}

For another link, run: tallystick console link seller --dir {gateway}
{offline}
Ctrl-C stops it, and `tallystick shop --dir {directory}` starts it again."""


@app.command()
def shop(
    upstream: Annotated[
        str, typer.Argument(help="Your model server's base URL, such as http://127.0.0.1:8000/v1.")
    ] = "",
    model: Annotated[str, typer.Option(help="The model to sell. Default: the server's.")] = "",
    price: Annotated[str, typer.Option(help=f"Per million tokens. Default: {_PRICE}")] = "",
    price_list: shared.PriceList = None,
    unit: Annotated[str, typer.Option(help="The symbol of the currency.")] = "USD",
    max_output: shared.MaxOutput = 4096,
    secret_variable: Annotated[
        str, typer.Option(help="The environment variable with your server's API key.")
    ] = "",
    daily: Annotated[str, typer.Option(help="The most top-ups, and refunds, in a day.")] = "1000",
    listen: Annotated[str, typer.Option(help="The address for clients.")] = "127.0.0.1:8080",
    url: Annotated[str | None, typer.Option(help="The public address, behind a TLS proxy.")] = None,
    title: Annotated[str, typer.Option(help="The name on the console's pages.")] = "Tallystick",
    time_zone: Annotated[str, typer.Option(help="The zone of days and months.")] = "UTC",
    directory: Annotated[Path, typer.Option("--dir", "-d", help="The shop's directory.")] = Path(
        "shop"
    ),
) -> None:
    """Sell a model server's models, with a ledger, a gateway and a console, until Ctrl-C.

    The first run sets up everything. Later runs start it, and take no other option than --dir.
    """
    place, plan = DevMarket(directory, "shop"), None
    if not setup.is_ready(place):
        routes = _routes(upstream, secret_variable, model, price, price_list, unit, max_output)
        pages = {"url": url, "title": title, "time_zone": time_zone}
        given = {"unit": unit, "routes": routes, "listen": listen, "console": pages}
        more = {"directory": directory, "account": "", "price_key": "price.key"}
        checked = validate_settings(Settings, given | more, "The options")
        _check_names(unit, routes)
        limit = _amount(daily, unit, "--daily")
        plan = setup.ShopPlan(unit, routes, listen, checked.console or Console(), limit)
    elif upstream:
        note = f"{directory} is already set up, so {place.gateway / FILE_NAME} applies."
        typer.echo(note, err=True)
    logging.basicConfig(format=LOG_FORMAT, level=logging.WARNING)
    try:
        with suppress(KeyboardInterrupt), interrupt_on_signals(), running_nodes(place):
            setup.back_up_node_keys(place)
            if plan is not None:
                with acting_as(command_actor()):
                    setup.set_up(place, plan)
            settings = Settings.load(place.gateway)
            with setup.restarting_nodes(directory):
                run(settings, ready=lambda _: typer.echo(_ready_message(place, settings)))
    except (ClusterError, OSError) as error:
        advice = "" if isinstance(error, OSError) else f"See node.log in {directory / 'node-1'}."
        raise CommandFailed(f"{error_text(error)}.", advice=advice) from error


def _routes(
    upstream: str, variable: str, model: str, price: str, file: Path | None, unit: str, most: int
) -> dict[str, Route]:
    """Checks the server, and all else that could fail once the ledger exists."""
    if not upstream:
        raise InvalidArgument("Missing the URL of your model server, such as http://HOST:PORT/v1.")
    server = {"upstream": upstream, "max_output": 0, "secret_variable": variable}
    route = validate_settings(Route, server, "The options")
    status = asyncio.run(read_status(route))
    models = [model] if model or file else sorted(status.models)
    warnings = warnings_of(route, status, filter(None, models))
    if not (status.is_up and models) or status.status in {401, 403}:
        advice = "Check the URL, or pass --secret-variable or --model."
        raise ConfigurationError(" ".join(warnings), advice=advice)
    if len(models) > _MAX_MODELS:
        raise InvalidArgument(f"The server has {len(models)} models. Pass --model or --prices.")
    for warning in warnings:
        typer.echo(f"Warning: {warning}", err=True)
    routes = {
        name: each.model_copy(update={"secret_variable": variable})
        for sold in models
        for name, each in shared.routes_of(
            upstream, sold, price or ("" if file else _PRICE), file, unit, most
        ).items()
    }
    for name, each in routes.items():
        for meter, text in (each.prices or {}).items():
            if text != FREE:
                _amount(text, unit, f"price of {name} for {meter}")
    return routes


def _check_names(unit: str, routes: dict[str, Route]) -> None:
    if not re.fullmatch("[A-Z][A-Z0-9]{0,7}", unit):
        raise InvalidArgument(f"Invalid unit: {unit!r}. Expected a symbol such as USD.")
    for name in routes:
        require_distinct(require_name_size(name))


def _amount(text: str, unit: str, what: str) -> int:
    try:
        if amount := parse_amount(text, {unit: DECIMALS}, unit=unit).steps:
            return amount
    except InvalidArgument:
        pass
    raise InvalidArgument(f"Invalid {what}: {text}. Expected a number above 0.")


def _offline_advice(directory: Path) -> str:
    """Lists the folders of private keys that are still on this machine."""
    folders = [
        f"  {directory / name}    {contents}"
        for name, contents in _OFFLINE_FOLDERS.items()
        if any((directory / name).glob("*"))
    ]
    return _OFFLINE.format(folders="\n".join(folders)) if folders else ""


def _ready_message(place: DevMarket, settings: Settings) -> str:
    origin = origin_of(settings)
    with (
        closing(Database(place.gateway, settings.database)) as database,
        acting_as(command_actor()),
    ):
        link = Logins(database).create_link(origin, Login(Role.SELLER))
    prices = [
        f"  {for_terminal(name)}: {', '.join(map(' '.join, (route.prices or {}).items()))}"
        for name, route in [*settings.routes.items()][:_MAX_MODELS]
    ]
    return _READY.format(
        url=f"{origin}/v1",
        unit=settings.unit,
        prices="\n".join(prices) + shared.public_prices_notice(settings),
        link=link,
        gateway=place.gateway,
        offline=_offline_advice(place.directory),
        directory=place.directory,
    )
