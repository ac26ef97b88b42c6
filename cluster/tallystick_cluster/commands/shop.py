"""`tallystick shop`: goes from a model server's URL to a lasting shop, and runs it."""

import logging
import re
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import tomlkit
import typer

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.profile import KEYS_DIRECTORY
from tallystick.texts.escaping import for_terminal
from tallystick.texts.name_validation import require_distinct, require_name_size
from tallystick.texts.settings_files import validate_settings
from tallystick.texts.text_files import read_text, write_text
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.join_steps import require_place
from tallystick_admin.file_names import AUTHORITY_DIRECTORY
from tallystick_cli.support.output import can_ask
from tallystick_cluster.dev.directory import lock_directory
from tallystick_cluster.interrupts import interrupt_on_signals
from tallystick_cluster.layout import CLUSTER_FILE
from tallystick_cluster.shop import backup as backups
from tallystick_cluster.shop import setup
from tallystick_cluster.shop.directory import Shop
from tallystick_cluster.shop.models import MAX_MODELS, choose_routes, read_amount, server_of
from tallystick_cluster.shop.restore import restore as restore_shop
from tallystick_cluster.shop.run import StartOptions, advising_restore, run
from tallystick_gateway import Route, Settings
from tallystick_gateway.cli import shared
from tallystick_gateway.cli.audit import command_actor
from tallystick_gateway.customers.logins import origin_of
from tallystick_gateway.runtime.supervisor import LOG_FORMAT
from tallystick_gateway.settings import FILE_NAME, Console
from tallystick_gateway.store.audit_log import acting_as
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_node.admin.key_backup import KEEP_DIRECTORY

app = typer.Typer()
_OFFLINE_FOLDERS: Final = {
    KEYS_DIRECTORY: "the offline folder, without which no backup can be restored",
    AUTHORITY_DIRECTORY: "the key of the nodes' certificate authority",
    KEEP_DIRECTORY: "the nodes' key backup",
}
_OFFLINE: Final = """
The shop runs without these private keys. Move them to a safe place off this machine:

{folders}
"""
_READY: Final = """
The shop sells at {url}, in {unit} per million tokens:

{prices}

Log in as the seller. The link works once, for 15 minutes:

  {link}

For another link, run: tallystick console link seller --dir {gateway}
{backup}{offline}
Ctrl-C stops it, and `tallystick shop --dir {directory}` starts it again."""

# The options of the first run, and what replaces each of them afterwards.
_SETTINGS: Final = {
    "upstream": "the servers in the console, or `upstream` of the routes in {file}",
    "model": "the models in the console, or `routes` in {file}",
    "price": "the prices in the console, or `prices` of the routes in {file}",
    "price_list": "`routes` in {file}",
    "unit": "to another --dir: all accounts have the `unit` in {file}",
    "max_output": "`max_output` of the routes in {file}",
    "secret_variable": "`secret_variable` of the routes in {file}",
    "daily": "the limits of float.key and meter.key with `tallystick limit set --of-key`",
    "listen": "`listen` in {file}",
    "url": "`console.url` in {file}",
    "title": "`console.title` in {file}",
    "time_zone": "`console.time_zone` in {file}",
}
_Upstream = Annotated[
    str, typer.Argument(help="Your model server's base URL, such as http://127.0.0.1:8000/v1.")
]
_SecretVariable = Annotated[
    str, typer.Option(help="The environment variable with your server's API key.")
]
_Price = Annotated[
    str,
    typer.Option(help="Per million tokens: input=0.15,output=0.60. Default: ask in the terminal."),
]
_MaxOutput = Annotated[
    int | None,
    typer.Option(help="Most output tokens of a response; 0 for embeddings. Default: the model's."),
]
_Directory = Annotated[Path, typer.Option("--dir", "-d", help="The shop's directory.")]
_Host = Annotated[
    str,
    typer.Option(
        help="The address at which providers and nodes on other machines reach the ledger, as HOST "
        "or HOST:CLIENT_PORT:PEER_PORT."
    ),
]
_Backup = Annotated[
    str,
    typer.Option(help="A directory or s3://BUCKET/PREFIX that keeps the whole shop from now on."),
]
_NewBackup = Annotated[
    bool,
    typer.Option("--new-backup", help="Replace a lost backup with a new one in the same location."),
]
_Restore = Annotated[
    str,
    typer.Option(help="The backup to get the shop back from. It needs the offline folder, keys/."),
]
_Release = Annotated[
    bool,
    typer.Option("--release", help="Start a copy of a shop whose original will never run again."),
]


@app.command()
def shop(
    context: typer.Context,
    upstream: _Upstream = "",
    model: Annotated[str, typer.Option(help="The model to sell. Default: the server's.")] = "",
    price: _Price = "",
    price_list: shared.PriceList = None,
    unit: Annotated[str, typer.Option(help="The symbol of the currency.")] = "USD",
    max_output: _MaxOutput = None,
    secret_variable: _SecretVariable = "",
    daily: Annotated[str, typer.Option(help="The most top-ups, and refunds, in a day.")] = "1000",
    listen: Annotated[str, typer.Option(help="The address for clients.")] = "127.0.0.1:8080",
    url: Annotated[str | None, typer.Option(help="The public address. It needs a backup.")] = None,
    title: Annotated[str, typer.Option(help="The name on the console's pages.")] = "Tallystick",
    time_zone: Annotated[str, typer.Option(help="The zone of days and months.")] = "UTC",
    directory: _Directory = Path("shop"),
    host: _Host = "",
    backup: _Backup = "",
    new_backup: _NewBackup = False,
    restore: _Restore = "",
    release: _Release = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Restore without asking.")] = False,
) -> None:
    """Sell a model server's models, with a ledger, a gateway and a console, until Ctrl-C.

    The first run sets up everything. Later runs start it, and need no other option than --dir.
    """
    place, plan = Shop(directory), None
    if host:
        require_place(host)
    if restore:
        restore = backups.resolve_location(place, restore)
        place.operator_key("--restore")
        _check_settings(directory, unit="USD", listen=listen, console={"url": url})
    elif not _is_set_up(place):
        if not upstream:
            raise InvalidArgument(
                "Missing the URL of your model server, such as http://HOST:PORT/v1.",
                advice=f"It is needed because {directory} has no shop yet.",
            )
        server = server_of(upstream, secret_variable, max_output)
        routes = choose_routes(server, model, price, price_list, _checked_unit(unit))
        pages = {"url": url, "title": title, "time_zone": time_zone}
        checked = _check_settings(directory, unit=unit, routes=routes, listen=listen, console=pages)
        _check_names(routes)
        backups.require_if_public(place, checked, backup)
        limit = read_amount(daily, unit, "--daily")
        plan = setup.ShopPlan(unit, routes, listen, checked.console or Console(), limit)
    logging.basicConfig(format=LOG_FORMAT, level=logging.WARNING)
    with command_errors(), suppress(KeyboardInterrupt), interrupt_on_signals():
        backup, link = backups.resolve_option(place, backup) if backup else ("", "")
        if new_backup and not (backup := backup or restore or place.state.backup):
            raise InvalidArgument(
                f"{directory} has no backup that --new-backup could replace.",
                advice="Pass --backup with a location instead.",
            )
        if backup and (new_backup or backup != (restore or place.state.backup)):
            backups.require_usable(place, backup)
        with lock_directory(place):
            if restore:
                restore_shop(place, restore, partial(_confirm_restore, is_sure=yes))
            if plan is None:
                _apply_later_options(place, context, backup)
            options = StartOptions(plan, backup, host, release, new_backup, link)
            run(place, options, lambda settings: typer.echo(_ready_message(place, settings)))


def _check_settings(directory: Path, **given: object) -> Settings:
    more = {"directory": directory, "account": "", "price_key": "price.key", "routes": {}}
    return validate_settings(Settings, more | given, "The options")


def _is_set_up(place: Shop) -> bool:
    """Returns False if a shop can be created or completed here. Raises for the remains of one."""
    directory = place.directory
    with advising_restore(place):
        if place.restore_marker.exists():
            raise ConfigurationError(
                f"The restore of {directory} was interrupted.", advice="Repeat it."
            )
        if place.state.is_ready:
            return True
        has_ledger = (directory / CLUSTER_FILE).exists()
        remains = place.operator_key_file, directory / AUTHORITY_DIRECTORY, directory / "node-1"
        if has_ledger and not place.notes.exists():
            raise ConfigurationError(
                f"{place.notes} is lost, or the ledger was not created by `tallystick shop`.",
                advice="Keep the directory. For a new shop, choose another --dir.",
            )
        if not has_ledger and any(each.exists() for each in remains):
            raise ConfigurationError(
                f"{directory} has keys, but its shop was lost, or its set-up was interrupted.",
                advice="Keep the directory. For a new shop, choose another --dir.",
            )
    return False


def _confirm_restore(description: str, *, is_sure: bool) -> None:
    for line in description.splitlines():
        typer.echo(for_terminal(line))
    if not is_sure:
        if not can_ask():
            raise InvalidArgument("Nothing was restored.", advice="To confirm, add --yes.")
        typer.confirm("Restore the shop, and start it?", abort=True, err=True)


def _apply_later_options(place: Shop, context: typer.Context, backup: str) -> None:
    """Applies a first --url, and the addresses of a restored shop. Warns about other options.

    Otherwise the settings win, because a service may repeat the first command for years.
    """
    with advising_restore(place):
        settings = Settings.load(place.gateway)
    path, console = place.gateway / FILE_NAME, settings.console
    current = {"unit": settings.unit, "listen": settings.listen, **dict(console or {})}
    for option in context.command.params:
        name = option.name or ""
        value, source = context.params.get(name), context.get_parameter_source(name)
        is_given = source is not None and source.name == "COMMANDLINE"
        if name not in _SETTINGS or not is_given or value == current.get(name):
            continue
        is_restored, file = context.params["restore"], tomlkit.parse(read_text(path))
        if name == "url" and console and (is_restored or console.url is None):
            file.setdefault("console", {})["url"] = value
        elif name == "listen" and is_restored:
            file["listen"] = value
        else:
            shown = "the server's URL" if name == "upstream" else option.opts[0]
            typer.echo(
                f"Warning: {shown} is ignored, because {place.directory} is already set up. "
                f"Change {_SETTINGS[name].format(file=path)}.",
                err=True,
            )
            continue
        backups.require_if_public(place, Settings.from_file_content(path, file.unwrap()), backup)
        write_text(path, file.as_string())


def _checked_unit(unit: str) -> str:
    if not re.fullmatch("[A-Z][A-Z0-9]{0,7}", unit):
        raise InvalidArgument(f"Invalid unit: {unit!r}. Expected a symbol such as USD.")
    return unit


def _check_names(routes: dict[str, Route]) -> None:
    for name in routes:
        require_distinct(require_name_size(name))


def _offline_advice(directory: Path) -> str:
    """Lists the folders of private keys that are still on this machine."""
    folders = [
        f"  {directory / name}    {contents}"
        for name, contents in _OFFLINE_FOLDERS.items()
        if any((directory / name).glob("*"))
    ]
    return _OFFLINE.format(folders="\n".join(folders)) if folders else ""


def _backup_message(place: Shop) -> str:
    location, progress = place.state.backup, place.progress
    if progress.is_missing or progress.error:
        return f"\nWarning: it is not backed up, because the backup in {location} is unavailable.\n"
    return f"\nIt is backed up to {location}\n" if location else ""


def _ready_message(place: Shop, settings: Settings) -> str:
    origin = origin_of(settings)
    with (
        closing(Database(place.gateway, settings.database)) as database,
        acting_as(command_actor()),
    ):
        link = Logins(database).create_link(origin, Login(Role.SELLER))
    prices = [
        f"  {for_terminal(name)}: {', '.join(map(' '.join, (route.prices or {}).items()))}"
        for name, route in settings.routes.items()
        if not route.paused
    ]
    if len(prices) > MAX_MODELS:
        prices[MAX_MODELS:] = [f"  and {len(prices) - MAX_MODELS:,} more, which the console lists"]
    return _READY.format(
        url=f"{origin}/v1",
        unit=settings.unit,
        prices="\n".join(prices) + shared.public_prices_notice(settings),
        link=link,
        gateway=place.gateway,
        backup=_backup_message(place),
        offline=_offline_advice(place.directory),
        directory=place.directory,
    )
