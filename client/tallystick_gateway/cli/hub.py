"""The commands that add and list a gateway's customers."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick import InvalidArgument, write_key_file
from tallystick.cli.support.formatting import counted
from tallystick.cli.support.invitations import registering
from tallystick.cli.support.options import JsonOption, Options
from tallystick.cli.support.output import Report, Table
from tallystick.texts.address_book import AccountEntry, require_name
from tallystick_gateway.api_keys import Restrictions
from tallystick_gateway.cli import shared
from tallystick_gateway.cli.shared import DIRECTORY, Directory, SpendKeyFile, administer
from tallystick_gateway.customers.administration import NewCustomer
from tallystick_gateway.errors import NameTaken
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.customers import accounts_named

app = typer.Typer()


@app.command()
def add_customer(
    options: Options,
    name: Annotated[str, typer.Argument(help="The name of the customer and its first API key.")],
    spend_key: shared.SpendKey = None,
    daily: Annotated[str, typer.Option(help="Its daily limit, such as '5 USD'.")] = "",
    zone: Annotated[str, typer.Option(help="The time zone of the daily limit.")] = "UTC",
    out: Annotated[
        Path | None, typer.Option(help="File for the customer's OWNER key. Default: NAME.key")
    ] = None,
    models: shared.Models = None,
    providers: shared.Providers = None,
    regions: shared.Regions = None,
    expires: shared.Expires = None,
    rate_limit: shared.RateLimit = None,
    max_price: shared.MaxPrice = None,
    directory: Directory = DIRECTORY,
) -> None:
    """Add a customer with an API key. With --daily, this also registers it and creates its OWNER
    key, which needs a REGISTER or OPERATE key.
    """
    if bool(daily) == bool(spend_key):
        raise InvalidArgument("Pass either --spend-key or --daily.")
    restrictions = shared.restrictions_of(
        models, providers, regions, expires, rate_limit, max_price
    )
    shared.keys_in(directory).require_free(name)
    if spend_key:
        _add_invited(options, name, SpendKeyFile.load(spend_key), restrictions, directory)
        return
    settings = Settings.load(directory)
    path, unit = shared.new_file(out or Path(f"{name}.key")), settings.unit
    account_name = require_name(f"{name}.{unit}")
    with shared.as_registrar(options, settings).session(sends=True) as opened:
        book, registrar = opened.book, opened.client.signer
        if name in book.principals or account_name in book.accounts:
            raise InvalidArgument(
                f"The address book already has {name}.",
                advice="Choose another name, or give it an API key: `tallystick gateway new-key`.",
            )
        limit = opened.parse_in_unit([daily], book.unit(unit), "the gateway").steps

    def hand_over(customer: NewCustomer) -> None:
        write_key_file(path, customer.owner)

    with registering():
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


def _add_invited(
    options: Options, name: str, file: SpendKeyFile, restrictions: Restrictions, directory: Path
) -> None:
    api_keys, settings = shared.keys_in(directory), Settings.load(directory)
    with shared.as_gateway(options, settings).session(sends=True) as opened:
        payer = file.check(opened, settings)
        if {*accounts_named(api_keys.database, name)} - {payer.account}:
            raise NameTaken(f"Customer {name} already exists, with another account.")
        account = f"{name}.{settings.unit}"
        shared.note_party(opened.book, name, payer.principal, account, payer.account, settings.unit)
    secret = api_keys.make(name, payer, restrictions)
    options.report(
        {"name": name, "principal": file.principal, "account": file.account, "api_key": secret},
        f"Added {name}. Give it the API key, which is not stored, and delete its file.",
        [("account", account), ("API key", secret)],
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
