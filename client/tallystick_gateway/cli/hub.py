"""The commands that add a hub's customers, and those that a provider runs."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick import ConfigurationError, InvalidArgument, write_key_file
from tallystick.cli.support.formatting import counted
from tallystick.cli.support.options import JsonOption, Options
from tallystick.cli.support.output import Report, Table
from tallystick.texts.address_book import AccountEntry, require_name
from tallystick.texts.text_files import write_text
from tallystick_gateway.cli import shared
from tallystick_gateway.cli.shared import DIRECTORY, Directory, administer
from tallystick_gateway.customers.administration import NewCustomer
from tallystick_gateway.hub import joining
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.providers import ProviderFile

app = typer.Typer()
_File = Annotated[Path, typer.Argument(help="The provider file that `gateway join` wrote.")]
_SharePriceKey = Annotated[
    bool,
    typer.Option("--share-price-key", help="Let the hub sign your prices, instead of a rate card."),
]
_WaitForUsage = Annotated[
    bool,
    typer.Option(
        "--wait-for-usage",
        help="Keep generating after a client disconnects, so that the call keeps its cache "
        "discount. Some output may be unpaid.",
    ),
]


@app.command()
def add_customer(
    options: Options,
    name: Annotated[str, typer.Argument(help="The name of the customer and its first API key.")],
    daily: Annotated[str, typer.Option(help="Its daily limit, such as '5 USD'.")],
    zone: Annotated[str, typer.Option(help="The time zone of the daily limit.")] = "UTC",
    out: Annotated[
        Path | None, typer.Option(help="File for the customer's OWNER key. Default: NAME.key")
    ] = None,
    models: shared.Models = None,
    providers: shared.Providers = None,
    regions: shared.Regions = None,
    expires: shared.Expires = None,
    rate_limit: shared.RateLimit = None,
    directory: Directory = DIRECTORY,
) -> None:
    """Add a customer with an account, a limit and an API key. Needs a REGISTER or OPERATE key."""
    restrictions = shared.restrictions_of(models, providers, regions, expires, rate_limit)
    shared.keys_in(directory).require_free(name)
    path, unit = _new_file(out or Path(f"{name}.key")), Settings.load(directory).unit
    account_name = require_name(f"{name}.{unit}")
    with options.session(sends=True) as opened:
        book, registrar = opened.book, opened.client.signer
        if name in book.principals or account_name in book.accounts:
            raise InvalidArgument(
                f"The address book already has {name}.",
                advice="Choose another name, or give it an API key: `tallystick gateway new-key`.",
            )
        limit = opened.parse_in_unit([daily], book.unit(unit), "the gateway").steps

    def hand_over(customer: NewCustomer) -> None:
        write_key_file(path, customer.owner)

    customer = administer(
        directory,
        lambda each: each.add_customer(
            name, registrar, limit, zone=zone, restrictions=restrictions, hand_over=hand_over
        ),
    )
    book.principals[name] = principal = customer.owner.signer().principal
    book.accounts[account_name] = AccountEntry(customer.account, unit)
    book.save()
    ids = {"name": name, "principal": principal.hex(), "account": customer.account.hex()}
    options.report(
        ids | {"api_key": customer.api_key, "owner_key": str(path)},
        f"Added {name}. Give it the API key and the OWNER key file, and then delete the file. "
        "The gateway keeps neither.",
        [("account", account_name), ("API key", customer.api_key), ("OWNER key", str(path))],
    )


@app.command()
def customers(directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """List the customers, with the balances that the gateway may read."""
    found = sorted(administer(directory, lambda each: each.customers()), key=lambda x: x["name"])
    rows = [
        (
            x["name"],
            x["account"],
            *(f"{x[y]} {x['unit']}" if x[y] else "-" for y in ("available", "held")),
        )
        for x in found
    ]
    table = Table(("name", "account", "available>", "held>"), rows)
    Report({"customers": found}, f"{counted(len(found), 'customer')}.", table=table).print(
        as_json=as_json
    )


@app.command()
def join(
    options: Options,
    name: Annotated[str, typer.Argument(help="Your name at the hub.")],
    hub: Annotated[str, typer.Option(help="The hub's principal, by name or id.")],
    upstream: Annotated[
        str, typer.Option(help="Your model server's base URL, as the hub reaches it.")
    ],
    commission: Annotated[str, typer.Option(help="The hub's commission in percent.")] = "0",
    model: shared.Model = "",
    price: shared.Price = "",
    price_list: shared.PriceList = None,
    unit: shared.Unit = "USD",
    max_output: shared.MaxOutput = 4096,
    region: Annotated[str | None, typer.Option(help="Where your server is, such as eu.")] = None,
    secret_variable: Annotated[
        str, typer.Option(help="The environment variable with your server's API key.")
    ] = "",
    max_commission: Annotated[
        str, typer.Option(help="The most commission that the hub can take in all, in the unit.")
    ] = "1000",
    daily_refunds: Annotated[
        str, typer.Option(help="The most that the hub can refund in a day, in the unit.")
    ] = "10",
    share_price_key: _SharePriceKey = False,
    wait_for_usage: _WaitForUsage = False,
    out: Annotated[
        Path | None, typer.Option(help="File for the hub. Default: NAME.provider.json")
    ] = None,
) -> None:
    """Join a hub as a provider, and write the file for it. Requires your OWNER key (-k)."""
    routes = shared.routes_of(upstream, model, price, price_list, unit, max_output)
    if wait_for_usage:
        routes = {x: each.model_copy(update={"wait_for_usage": True}) for x, each in routes.items()}
    secret = (
        next(iter(routes.values())).model_copy(update={"secret_variable": secret_variable}).secret
    )
    path = _new_file(out or Path(f"{require_name(name)}.provider.json"))
    with options.session(sends=True) as opened:
        file = joining.join_hub(
            opened.client,
            name,
            opened.book.principal(hub),
            routes,
            unit=unit,
            commission=commission,
            owner=opened.client.signer,
            region=region,
            upstream_secret=secret,
            max_commission=max_commission.removesuffix(unit),
            daily_refunds=daily_refunds.removesuffix(unit),
            shares_price_key=share_price_key,
        )
        write_text(path, file.encode(), mode=0o600)
        account = f"{name}.hub"
        if account in opened.book.accounts:
            account = file.account
        else:
            opened.book.accounts[account] = AccountEntry(file.account_id, unit)
            opened.book.save()
    is_published = (price or price_list) and not share_price_key
    options.report(
        {"name": name, "file": str(path), "account": file.account},
        f"Send {path} to the hub in private, and keep a copy: it contains a METER key, "
        "which is valid for all of your accounts."
        + (" Your prices take effect in 70 seconds." if is_published else ""),
        [("account", account)],
    )


@app.command()
def renew(
    options: Options,
    file: _File,
    max_commission: Annotated[
        str, typer.Option(help="The new cap, in the unit. Default: the current one, or 1000.")
    ] = "",
) -> None:
    """Renew the mandate for a hub's commission. Requires the provider's OWNER key (-k)."""
    joined = ProviderFile.load(file)
    with options.session(sends=True) as opened:
        client = opened.client
        mandate, cap = joining.renew_commission(
            client, joined, owner=client.signer, cap=max_commission
        )
        written = opened.format_for(cap, joined.account_id)
    options.report(
        {"name": joined.name, "mandate": mandate.hex(), "cap": str(cap)},
        f"The hub may collect up to {written} from {joined.name} in the next 399 days.",
    )


@app.command()
def leave(options: Options, file: _File) -> None:
    """Leave a hub: revoke its keys and its mandate. Requires the provider's OWNER key (-k)."""
    joined = ProviderFile.load(file)
    with options.session(sends=True) as opened:
        released = joining.leave_hub(opened.client, joined, owner=opened.client.signer)
    options.report(
        {"name": joined.name, "released": released},
        f"{joined.name} has left the hub. Released {counted(released, 'open hold')}.",
    )


def _new_file(path: Path) -> Path:
    if path.exists() or not path.parent.is_dir():
        problem = "already exists" if path.exists() else "is in a folder that does not exist"
        raise ConfigurationError(f"{path} {problem}.", advice="Pass a different path with --out.")
    return path
