"""`tallystick introduce`: imports introductions of remote payees and relayers."""

from pathlib import Path
from typing import Annotated, Any

import typer

from tallystick import limits
from tallystick.cross_ledger.address_book import RemoteAddressBook
from tallystick.cross_ledger.introductions import Introduction
from tallystick.errors import InvalidArgument
from tallystick.texts.text_files import read_text
from tallystick_cli.support.address_book import ReplaceOption
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Report, Table, json_fields

app = typer.Typer(help="Add a payee on another ledger, or a relayer, to the address book.")


@app.command()
def introduce(
    options: Options,
    file: Annotated[
        Path | None,
        typer.Argument(
            help="Introduction file from `tallystick account introduce`. Omit it to list known "
            "payees and relayers."
        ),
    ] = None,
    name: Annotated[
        str,
        typer.Option(
            "--as",
            help="Name in the address book: such as swift for a relayer, or provider@north for a "
            "payee. Default for payees: the name in the file.",
        ),
    ] = "",
    replace: ReplaceOption = False,
) -> None:
    """Add a payee on another ledger, or a relayer, from an introduction file.

    Works offline. Anyone can sign an introduction, so confirm its fingerprint with the owner before
    you pay.
    """
    with options.session() as opened:
        if file is None:
            if name or replace:
                raise InvalidArgument("Missing introduction file: --as and --replace require one.")
            options.print(_list_report(RemoteAddressBook(opened.directory)))
            return
        text = read_text(file, max_bytes=limits.MAX_INTRODUCTION_BYTES, error_type=InvalidArgument)
        read = Introduction.parse(text)
        name = opened.client.bridges.introduce(read, name, replace=replace)
    role = "" if "@" in name else (" as a relayer, which you trust with the funds that it forwards")
    summary = f"Added {name}{role}. Compare the fingerprint with its owner's before you pay."
    options.print(introduction_report(read, summary, name=name))


def introduction_report(introduction: Introduction, summary: str, **more: str) -> Report:
    """Builds a report that shows an introduction's fields and fingerprint."""
    facts = [
        ("ledger", f"{introduction.genesis.origin}  {introduction.ledger_id.hex()}"),
        ("account", introduction.account.hex()),
        ("unit", f"{introduction.symbol}, {counted(introduction.exponent, 'decimal')}"),
        *([("relayer at", introduction.url)] if introduction.url else []),
        ("key", introduction.key.hex()),
        ("fingerprint", introduction.fingerprint),
    ]
    return Report(_introduction_json(introduction) | more, summary, facts)


def _introduction_json(introduction: Introduction) -> dict[str, Any]:
    names = "ledger=ledger_id account unit symbol exponent url key fingerprint"
    return json_fields(introduction, names) | {"origin": introduction.genesis.origin}


def _list_report(known: RemoteAddressBook) -> Report:
    payees, agents = known.payees(), known.relayers()
    both = (payees | agents).items()
    rows = [
        (name, each.symbol, each.genesis.origin if name in payees else each.url, each.fingerprint)
        for name, each in both
    ]
    return Report(
        {"introductions": [_introduction_json(each) | {"name": name} for name, each in both]},
        f"{counted(len(payees), 'payee')} on other ledgers, {counted(len(agents), 'relayer')}.",
        table=Table(("name", "unit", "where", "fingerprint"), rows),
    )
