"""`tallystick gateway`: makes and runs a gateway, and manages its API keys."""

import logging
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick import AccountId, LimitOf, MandateId
from tallystick.cli.amounts import AmountCommand
from tallystick.cli.output import Report, Table
from tallystick.cli.phrases import counted, moment
from tallystick.cli.session import AmountArgument, AmountOptions, JsonOption, Options
from tallystick.errors import InvalidArgument
from tallystick.texts.amounts import format_amount, parse_amount
from tallystick.texts.hexadecimal import digits_of
from tallystick.texts.settings_files import checked
from tallystick_gateway import opening
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.price_lists import read_prices
from tallystick_gateway.server import run as run_gateway
from tallystick_gateway.settings import FILE_NAME, Route, Settings
from tallystick_gateway.tariffs import WHOLE

app = typer.Typer(
    no_args_is_help=True, help="Sell a model server's answers by an OpenAI-compatible API."
)

_NS_PER_S: Final = 1_000_000_000
_Directory = Annotated[Path, typer.Option("--dir", help="The gateway's directory.")]
_Name = Annotated[str, typer.Argument(help="The API key's name.")]


@app.command()
def init(
    options: Options,
    upstream: Annotated[str, typer.Option(help="Its server's API, such as http://HOST:PORT/v1.")],
    model: Annotated[str, typer.Option(help="The model's name for clients.")] = "",
    directory: _Directory = Path("gateway"),
    unit: Annotated[str, typer.Option(help="The unit to sell in, by its symbol.")] = "USD",
    price_list: Annotated[
        Path | None,
        typer.Option("--prices", help="Sell all models of this price list, such as prices.csv."),
    ] = None,
    price: Annotated[
        str,
        typer.Option(help="For a million tokens: input=0.15,output=0.60. Default: your card's."),
    ] = "",
    max_output: Annotated[
        int, typer.Option(help="Most tokens of an answer; 0 for embeddings.")
    ] = 4096,
) -> None:
    """Make a gateway with an account of its own. Signed by the provider's OWNER key (-k)."""
    if bool(model) == bool(price_list) or (price and price_list):
        raise InvalidArgument(
            "What is sold?", advice="Give --model, maybe with --price; or --prices."
        )
    prices: dict[str, dict[str, str] | None] = {model: None}
    if price_list:
        prices = {**read_prices(price_list, unit)}
    elif price:
        pairs = [each.partition("=") for each in price.split(",")]
        prices = {model: {meter.strip(): text.strip() for meter, _, text in pairs}}
    routes = {}
    for each, priced in prices.items():
        most = max_output if priced is None or "output" in priced else 0  # it makes embeddings
        said = {"upstream": upstream, "max_output": most, "prices": priced}
        routes[each] = checked(Route, said, "The options")
    with options.session(sends=True) as opened:
        settings = opening.open_gateway(
            opened.client,
            directory,
            unit=unit,
            owner=opened.client.signer,
            routes=routes,
            profile=opened.directory,
        )
        opening.note_account(opened.book, settings)
    options.report(
        {"dir": str(directory), "account": settings.account},
        f"Made {directory / FILE_NAME}. Next: an API key, then `tallystick gateway run`.",
    )


@app.command()
def names(options: Options, directory: _Directory = Path("gateway")) -> None:
    """Register the names of models with prices. Signed by the provider's OWNER key (-k)."""
    settings = Settings.load(directory)
    with options.session(sends=True) as opened:
        opening.register_names(opened.client, settings, opened.client.signer)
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
    """Serve until Ctrl-C or SIGTERM."""
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s", level=logging.INFO)
    settings = Settings.load(directory)
    run_gateway(settings, releases_strangers=release, ready=_say_ready)


@app.command()
def new_key(
    options: Options,
    name: _Name,
    account: Annotated[str, typer.Option(help="The customer's account, by name or id.")] = "",
    daily: Annotated[str, typer.Option(help="Most that it spends in a day: '5 USD'.")] = "",
    mandate: Annotated[str, typer.Option(help="Spend under this mandate instead.")] = "",
    customer: Annotated[str, typer.Option(help="With --mandate: who gave it.")] = "",
    directory: _Directory = Path("gateway"),
) -> None:
    """Make an API key. Signed by the customer's OWNER key, or read by the provider's."""
    if bool(account) == bool(mandate) or bool(customer) != bool(mandate):
        raise InvalidArgument("An API key needs --account, or --mandate and --customer.")
    with options.session(sends=True, owner=account or None) as opened:
        client = opened.client
        if mandate:
            named = MandateId(bytes.fromhex(digits_of(mandate)))
            whose = opened.book.principal(customer)
            secret = opening.issue_mandated_key(
                client, directory, name, named, customer=whose, provider=client.signer
            )
        else:
            payer = opened.book.account(account)
            limit = opened.amount([daily], payer).steps if daily else None
            secret = opening.issue_api_key(
                client, directory, name, payer, owner=client.signer, daily_limit=limit
            )
    options.report(
        {"name": name, "api_key": secret},
        "Keep it: it is not stored, and not shown again.",
        [("API key", secret)],
    )


@app.command()
def keys(directory: _Directory = Path("gateway"), as_json: JsonOption = False) -> None:
    """List the API keys."""
    found = ApiKeys(directory).all()
    rows = [
        (
            each.name,
            each.account,
            moment(each.made_at * _NS_PER_S),
            moment(each.revoked_at * _NS_PER_S) if each.revoked_at else "-",
        )
        for each in found
    ]
    Report(
        {"api_keys": [{**asdict(each), "hash": None} for each in found]},
        f"{counted(len(found), 'API key')}.",
        table=Table(("name", "account", "made", "revoked"), rows),
    ).print(as_json=as_json)


@app.command(cls=AmountCommand)
def limit(
    options: AmountOptions,
    name: _Name,
    amount: AmountArgument,
    directory: _Directory = Path("gateway"),
) -> None:
    """Limit what an API key spends in a day. Signed by the customer's OWNER key."""
    api_keys = ApiKeys(directory)
    key = api_keys.get(name)
    spender = api_keys.signer(key)
    if spender is None:
        raise InvalidArgument(f"A mandate bounds {name}.", advice="Ask the customer for another.")
    with options.session(sends=True, owner=key.account) as opened:
        account = AccountId(bytes.fromhex(key.account))
        steps = opened.amount(amount, account).steps
        unit = opened.unit_of(account)
        if unit is None:
            raise InvalidArgument("The unit is not known.", advice="Use the customer's key: -k.")
        receipt = opened.client.limits.set(LimitOf.key(spender.public_key), unit, steps)
        written = opened.written(steps, unit)
    options.signed(receipt, f"{name} may spend {written} a day.", amount=str(steps))


@app.command()
def discount(
    name: _Name,
    percent: Annotated[str, typer.Argument(help="Such as 20; 0 ends the discount.")],
    directory: _Directory = Path("gateway"),
    as_json: JsonOption = False,
) -> None:
    """Take something off the prices for an API key, from its next call on."""
    settings = Settings.load(directory)
    by_card = [model for model, route in settings.routes.items() if route.prices is None]
    if by_card:
        raise InvalidArgument(
            f"{by_card[0]} is sold at the prices of your card, which are the same for everybody.",
            advice="Give its route `prices`: see docs/gateway.md.",
        )
    steps = parse_amount(percent.replace("%", ""), {"%": 2}, unit="%").steps
    if steps >= WHOLE:
        raise InvalidArgument(f"{percent} is no discount.", advice="Write less than 100.")
    ApiKeys(directory).set_discount(name, steps)
    Report(
        {"name": name, "discount": str(steps)},
        f"{name} has {format_amount(steps, '', 2)} % off."
        if steps
        else f"{name} pays full prices.",
    ).print(as_json=as_json)


@app.command()
def revoke(options: Options, name: _Name, directory: _Directory = Path("gateway")) -> None:
    """End an API key, within a second, and the SPEND key behind it."""
    api_keys = ApiKeys(directory)
    key = api_keys.revoke(name)
    spender = api_keys.signer(key)
    if spender is not None:
        with options.session(sends=True) as opened:
            opened.client.keys.revoke(spender.public_key, signer=spender)
    options.report({"name": name}, f"{name} is revoked.")


def _say_ready(url: str) -> None:
    typer.echo(f"Serving at {url}. Ctrl-C stops it.")
