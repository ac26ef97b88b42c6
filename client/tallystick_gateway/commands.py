"""`tallystick gateway`: creates and runs a gateway, and manages its API keys."""

import logging
from collections.abc import Callable, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick import (
    AccountId,
    Client,
    ConfigurationError,
    LimitOf,
    LimitWindow,
    MandateId,
    ZoneRow,
)
from tallystick.cli.support.amounts import AmountCommand
from tallystick.cli.support.formatting import counted, moment
from tallystick.cli.support.options import AmountArgument, AmountOptions, JsonOption, Options
from tallystick.cli.support.output import Report, Table
from tallystick.errors import InvalidArgument
from tallystick.profile import FILE_NAME as PROFILE_FILE
from tallystick.profile import find_profile, load_profile, members_path, write_profile
from tallystick.texts.address_book import UnitEntry, load_book
from tallystick.texts.amounts import format_amount, parse_amount
from tallystick.texts.hexadecimal import digits_of
from tallystick.texts.settings_files import Address, Section, checked
from tallystick_gateway import setup
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.billing.pricing import FULL_PRICE
from tallystick_gateway.price_lists import read_prices
from tallystick_gateway.server import run as run_gateway
from tallystick_gateway.settings import FILE_NAME, Route, Settings

app = typer.Typer(
    no_args_is_help=True, help="Sell a model server through OpenAI's and Anthropic's APIs."
)

_NS_PER_S: Final = 1_000_000_000
_Directory = Annotated[Path, typer.Option("--dir", help="The gateway's directory.")]
_Name = Annotated[str, typer.Argument(help="The API key's name.")]
_UTC: Final = "UTC"
_KEEP_IT: Final = "Keep it: it is not stored, and not shown again."


class _Listen(Section):
    listen: Address
    metrics: Address | None


@app.command()
def init(
    options: Options,
    upstream: Annotated[
        str, typer.Option(help="The model server's base URL, such as http://HOST:PORT/v1.")
    ],
    model: Annotated[str, typer.Option(help="The model's name for clients.")] = "",
    directory: _Directory = Path("gateway"),
    unit: Annotated[str, typer.Option(help="The unit to sell in, by its symbol.")] = "USD",
    price_list: Annotated[
        Path | None,
        typer.Option("--prices", help="Sell all models of this price list, such as prices.csv."),
    ] = None,
    price: Annotated[
        str,
        typer.Option(help="Per million tokens: input=0.15,output=0.60. Default: your rate card."),
    ] = "",
    max_output: Annotated[
        int, typer.Option(help="Most output tokens of a response; 0 for embeddings.")
    ] = 4096,
    listen: Annotated[str, typer.Option(help="The address for clients.")] = "127.0.0.1:8080",
    metrics: Annotated[str | None, typer.Option(help="The address for Prometheus.")] = None,
    standalone: Annotated[
        bool,
        typer.Option(
            "--standalone",
            help="Copy the profile, without its keys, into the gateway's directory, so that a "
            "service or container needs no other files.",
        ),
    ] = False,
) -> None:
    """Create a gateway with its own account. Requires the provider's OWNER key (-k)."""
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
        routes[each] = checked(Route, said, "The options")
    checked(_Listen, {"listen": listen, "metrics": metrics}, "The options")
    with options.session(sends=True) as opened:
        if standalone:
            _copy_profile(options, directory, opened.book.units)
        settings = setup.open_gateway(
            opened.client,
            directory,
            unit=unit,
            owner=opened.client.signer,
            routes=routes,
            profile=directory if standalone else opened.directory,
            listen=listen,
            metrics=metrics,
        )
        setup.note_account(opened.book, settings)
    options.report(
        {"dir": str(directory), "account": settings.account},
        f"Created {directory / FILE_NAME}. Next: an API key, then `tallystick gateway run`.",
    )


def _copy_profile(options: Options, directory: Path, units: Mapping[str, UnitEntry]) -> None:
    """Writes the profile's public parts and its units into a new gateway's directory."""
    profile, file = load_profile(options.profile), find_profile(options.profile)
    genesis, authorities = profile.read_genesis(), profile.trusted()
    if genesis is None:
        raise ConfigurationError(
            "--standalone requires the genesis file.", advice="Add `genesis` to the profile."
        )
    if (directory / FILE_NAME).exists():
        return  # `open_gateway` reports it
    if file is not None and file.parent.resolve() == directory.resolve():
        raise InvalidArgument(
            f"--standalone would overwrite the profile in {directory}.",
            advice="Choose another --dir.",
        )
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    (directory / "genesis.bin").write_bytes(genesis.encode())
    if authorities is not None:
        (directory / "ca.pem").write_bytes(authorities)
    members = members_path(file, genesis)
    if members is not None and members.exists():
        (directory / members.name).write_bytes(members.read_bytes())
    book = load_book(directory)
    book.units |= units
    book.save()
    ca = None if authorities is None else "ca.pem"
    write_profile(directory / PROFILE_FILE, endpoints=profile.endpoints, ca=ca)


@app.command()
def names(options: Options, directory: _Directory = Path("gateway")) -> None:
    """Register the names of the gateway's priced models on the ledger. Requires the provider's
    OWNER key (-k).
    """
    settings = Settings.load(directory)
    with options.session(sends=True) as opened:
        setup.register_names(opened.client, settings, opened.client.signer)
    texts = [text for _, text in settings.quoted_names]
    options.report({"names": texts}, f"Registered: {', '.join(texts) or 'nothing'}.")


@app.command()
def run(
    directory: _Directory = Path("gateway"),
    release: Annotated[
        bool,
        typer.Option(
            "--release",
            help="Start with a lost journal or a copied directory: release unknown holds.",
        ),
    ] = False,
) -> None:
    """Run the gateway until Ctrl-C or SIGTERM."""
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s", level=logging.INFO)
    settings = Settings.load(directory)
    run_gateway(settings, releases_strangers=release, ready=_print_ready)


@app.command()
def new_key(
    options: Options,
    name: _Name,
    account: Annotated[str, typer.Option(help="The customer's account, by name or id.")] = "",
    daily: Annotated[str, typer.Option(help="Its daily limit, such as '5 USD'.")] = "",
    zone: Annotated[str, typer.Option(help="The time zone of the daily limit.")] = _UTC,
    mandate: Annotated[str, typer.Option(help="Spend under this mandate instead.")] = "",
    customer: Annotated[str, typer.Option(help="With --mandate: who gave it.")] = "",
    directory: _Directory = Path("gateway"),
) -> None:
    """Create an API key. With --account, requires the customer's OWNER key. With --mandate,
    requires the provider's.
    """
    if bool(account) == bool(mandate) or bool(customer) != bool(mandate):
        raise InvalidArgument("An API key needs --account, or --mandate and --customer.")
    if mandate and daily:
        raise InvalidArgument("--daily requires --account. A mandate has its own caps.")
    _keys_in(directory)
    with options.session(sends=True, owner=account or None) as opened:
        client = opened.client
        if mandate:
            named = MandateId(bytes.fromhex(digits_of(mandate)))
            whose = opened.book.principal(customer)
            secret = setup.issue_mandated_key(
                client, directory, name, named, customer=whose, provider=client.signer
            )
        else:
            payer = opened.book.account(account)
            limit = opened.amount([daily], payer).steps if daily else None
            row = client.accounts.get(payer)
            if row is None or row.owner != client.principal:
                raise InvalidArgument(
                    f"The signing key does not own the account {account}.",
                    advice="Sign with the customer's OWNER key (-k), or use --mandate.",
                )
            secret = setup.issue_api_key(
                client, directory, name, payer, owner=client.signer, daily_limit=limit, zone=zone
            )
    options.report({"name": name, "api_key": secret}, _KEEP_IT, [("API key", secret)])


@app.command()
def rotate(
    name: _Name, directory: _Directory = Path("gateway"), as_json: JsonOption = False
) -> None:
    """Replace an API key's secret, so that the old secret stops working. The key keeps its limit
    and discount.
    """
    secret = _keys_in(directory).rotate(name)
    Report({"name": name, "api_key": secret}, _KEEP_IT, [("API key", secret)]).print(
        as_json=as_json
    )


@app.command()
def keys(directory: _Directory = Path("gateway"), as_json: JsonOption = False) -> None:
    """List the API keys."""
    found, name_of = _keys_in(directory).all(), _account_names(directory)
    rows = [
        (
            each.name,
            name_of(AccountId(bytes.fromhex(each.account))),
            "mandate" if each.mandate else "SPEND key",
            f"{format_amount(each.discount, '', 2)} %" if each.discount else "-",
            moment(each.made_at * _NS_PER_S),
            moment(each.revoked_at * _NS_PER_S) if each.revoked_at else "-",
        )
        for each in found
    ]
    Report(
        {"api_keys": [{**asdict(each), "hash": None} for each in found]},
        f"{counted(len(found), 'API key')}.",
        table=Table(("name", "account", "pays by", "discount>", "created", "revoked"), rows),
    ).print(as_json=as_json)


@app.command(cls=AmountCommand)
def limit(
    options: AmountOptions,
    name: _Name,
    amount: AmountArgument,
    zone: Annotated[
        str, typer.Option(help="The time zone of its days. Default: the current one.")
    ] = "",
    directory: _Directory = Path("gateway"),
) -> None:
    """Set an API key's daily spending limit. Requires the customer's OWNER key."""
    api_keys = _keys_in(directory)
    key = api_keys.get(name)
    spender = api_keys.signer(key)
    if spender is None:
        raise InvalidArgument(
            f"Cannot set a limit on API key {name}: it pays through a mandate, which has its own "
            "caps.",
            advice="Ask the customer for a new mandate.",
        )
    with options.session(sends=True, owner=key.account) as opened:
        account = AccountId(bytes.fromhex(key.account))
        steps = opened.amount(amount, account).steps
        unit = opened.unit_of(account)
        if unit is None:
            raise InvalidArgument(
                "Cannot determine the account's unit.", advice="Pass the customer's key with -k."
            )
        of_key = LimitOf.key(spender.public_key)
        zone = zone or _zone_of(opened.client, of_key)
        receipt = opened.client.limits.set(of_key, unit, steps, zone=zone)
        written = opened.written(steps, unit)
    options.signed(receipt, f"{name} may spend {written} a day.", amount=str(steps))


@app.command()
def discount(
    name: _Name,
    percent: Annotated[str, typer.Argument(help="Such as 20; 0 ends the discount.")],
    directory: _Directory = Path("gateway"),
    as_json: JsonOption = False,
) -> None:
    """Give an API key a discount in percent, from its next call on."""
    settings = Settings.load(directory)
    by_card = [model for model, route in settings.routes.items() if route.prices is None]
    if by_card:
        raise InvalidArgument(
            f"Cannot give a discount: {by_card[0]} is priced by your rate card, which is the same "
            "for all customers.",
            advice="Set `prices` on the model's route: see docs/guides/gateway.md.",
        )
    steps = parse_amount(percent.replace("%", ""), {"%": 2}, unit="%").steps
    if steps >= FULL_PRICE:
        raise InvalidArgument(
            f"Invalid discount: {percent}.", advice="Expected a percentage below 100."
        )
    ApiKeys(directory).set_discount(name, steps)
    Report(
        {"name": name, "discount": str(steps)},
        f"{name} has {format_amount(steps, '', 2)} % off."
        if steps
        else f"{name} pays full prices.",
    ).print(as_json=as_json)


@app.command()
def revoke(options: Options, name: _Name, directory: _Directory = Path("gateway")) -> None:
    """Revoke an API key and the SPEND key that pays for its calls. The API key stops working within
    a second.
    """
    api_keys = _keys_in(directory)
    key = api_keys.revoke(name)
    spender = api_keys.signer(key)
    if spender is not None:
        with options.session(sends=True) as opened:
            opened.client.keys.revoke(spender.public_key, signer=spender)
    options.report({"name": name}, f"{name} is revoked.")


def _keys_in(directory: Path) -> ApiKeys:
    if not (directory / FILE_NAME).is_file():
        raise ConfigurationError(
            f"No gateway found in {directory}.",
            advice="Name its directory with --dir, or create one with `tallystick gateway init`.",
        )
    return ApiKeys(directory)


def _account_names(directory: Path) -> Callable[[AccountId], str]:
    """Returns the names of accounts in the gateway's address book, or else their ids."""
    try:
        profile = Settings.load(directory).profile
        if profile is not None:
            return load_book(profile if profile.is_dir() else profile.parent).account_name
    except ConfigurationError:
        pass
    return lambda account: account.hex()


def _zone_of(client: Client, of_key: LimitOf) -> str:
    """Returns the time zone of a key's daily limit."""
    for row in client.limits():
        if (row.subject, row.window) == (of_key.subject, LimitWindow.DAY) and any(row.zone):
            (zone,) = client.rows.get(ZoneRow, [row.zone])
            return _UTC if zone is None else zone.name
    return _UTC


def _print_ready(url: str) -> None:
    typer.echo(f"Serving at {url}. Ctrl-C stops it.")
