"""`tallystick account`: commands that open, inspect and manage accounts."""

from pathlib import Path
from typing import Annotated, Any

import typer

from tallystick.building.draft import build
from tallystick.errors import ConfigurationError, InvalidArgument, OutcomeUnknown, TallystickError
from tallystick.keys.keyfile import Signer
from tallystick.profile import find_key, find_profile
from tallystick.results import Receipt
from tallystick.texts.address_book import account_name_for
from tallystick.texts.escaping import for_shell, for_terminal
from tallystick.texts.text_files import write_text
from tallystick_cli.commands.account_reads import read_accounts
from tallystick_cli.support.account_journal import AccountJournal, account_journal
from tallystick_cli.support.address_book import AccountEntry, ReplaceOption, require_name
from tallystick_cli.support.collector import without_gc
from tallystick_cli.support.formatting import counted, join_names
from tallystick_cli.support.options import (
    ConfirmedOptions,
    Options,
    receipt_data,
    session,
    signer_of,
)
from tallystick_cli.support.output import CommandFailed, Table, json_amounts, json_fields
from tallystick_cli.support.progress import tracking
from tallystick_cli.support.session import Session
from tallystick_cli.support.several_names import is_list, split_names
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.records import Account, AccountOperation, Suspend, SuspendOperation
from tallystick_ledger.state_rows import AccountFlags, AccountRow

app = typer.Typer(no_args_is_help=True, help="Open, show, freeze and close accounts.")

_Account = Annotated[str, typer.Argument(help="Account name from the address book, or account ID.")]


@app.command("open")
def open_account(
    options: Options,
    unit: Annotated[
        str, typer.Option(help="Unit of the account, by symbol or ID, or several with commas.")
    ],
    owners: Annotated[
        list[str] | None,
        typer.Argument(
            help="Principals to open an account for, each with a key in keys/. Default: the "
            "signer.",
            metavar="[OWNER]...",
        ),
    ] = None,
    name: Annotated[
        str,
        typer.Option(
            help="Name for the account in the address book. Default: OWNER.UNIT, such as alice.usd."
        ),
    ] = "",
) -> None:
    """Open an account for the signer, or one for each OWNER, in each unit."""
    if owners and (options.key is not None or (name and len(owners) > 1)):
        raise InvalidArgument(
            "OWNER cannot be combined with --key, and multiple owners cannot share a --name.",
            advice="Omit --key and --name: each owner signs with its own key.",
        )
    units = split_names(unit, ())
    if name and len(units) > 1:
        raise InvalidArgument("Accounts in several units cannot share a --name.")
    keys = [_key_of(owner, options, unit) for owner in owners] if owners else [options.key]
    if name:
        require_name(name)
    made: list[dict[str, Any]] = []
    with session(options.profile, keys[0], sends=True) as opened:
        for each in units:  # so that a misspelt unit opens no account
            if len(units) > 1 or opened.book.symbol(opened.book.unit(each)):
                opened.book.save_unit(each)
        opened.book.save()  # a read-only profile must fail before an account exists
        with account_journal(opened) as journal, tracking("opening accounts") as track:
            try:
                for index, key in enumerate(track(keys, len(keys))):
                    signer = signer_of(options.profile, key) if index else opened.client.signer
                    made.extend(_open(opened, journal, signer, each, name) for each in units)
            except TallystickError:
                if made:
                    names = join_names([each["name"] for each in made])
                    typer.echo(for_terminal(f"Opened {names}, and then stopped:"), err=True)
                raise
            finally:
                opened.book.save()
    options.report(
        made[0] if len(made) == 1 else {"accounts": made},
        f"Opened {join_names([each['name'] for each in made])}.",
        [("account", each["account"]) for each in made],
    )


def _key_of(owner: str, options: Options, unit: str) -> Path:
    """Returns the path of an owner's key file, and raises if a profile exists but no key.

    Without any profile, the path is returned unchecked, and opening the session reports the error.
    """
    key = find_key(owner, options.profile)
    if not key.exists() and find_profile(options.profile):
        advice = (
            f"Register a new principal with `tallystick principal new {for_shell(owner)}`. For an "
            "existing one, omit OWNER and pass its key with -k. An invited party accepts its "
            "invitation, and opens its accounts itself."
        )
        if owner in options.book().units:
            advice = f"{owner} is a unit. Separate several units with commas: --unit {unit},{owner}"
        elif is_list(owner):
            advice = "Separate several owners with spaces."
        raise ConfigurationError(f"No key found for {owner}: {key} does not exist.", advice=advice)
    return key


def _open(
    opened: Session, journal: AccountJournal, signer: Signer, unit: str, name: str
) -> dict[str, Any]:
    """Opens one account for the signer's principal and returns the result as JSON data.

    If a killed command has opened the account, it is only named, and has no receipt.
    """
    unit_id = opened.book.unit(unit)
    symbol = opened.book.symbol(unit_id)
    if not (name or (signer.name and symbol)):
        raise InvalidArgument("Missing account name.", advice="Add --name NAME.")
    name = name or require_name(account_name_for(signer.name, symbol))
    if name in opened.book.accounts:
        raise InvalidArgument(f"Account {name} already exists in the address book.")
    account, receipt = journal.recover(opened.client, signer, unit_id, name).get(name), None
    if account is None:
        account, receipt = _send_opening(opened, journal, signer, unit_id, name)
    opened.book.accounts[name] = AccountEntry(account, symbol)
    return {
        "name": name,
        "account": account.hex(),
        "unit": unit_id.hex(),
        "receipt": None if receipt is None else receipt_data(receipt),
    }


def _send_opening(
    opened: Session, journal: AccountJournal, signer: Signer, unit: UnitId, name: str
) -> tuple[AccountId, Receipt]:
    draft = opened.client.draft(signer)
    account = AccountId(draft.add_creating(build(Account, AccountOperation.OPEN, unit)))
    journal.append({name: account})
    try:
        receipt = opened.client.submit(draft.seal(atomic=True))
        receipt.require_ok()
    except TallystickError as error:
        if not isinstance(error, OutcomeUnknown):
            journal.discard(account)
        raise
    return account, receipt


@app.command("import")
def import_accounts(
    options: ConfirmedOptions,
    file: Annotated[
        Path, typer.Argument(help="CSV file with the columns id and balance. A debt is negative.")
    ],
    unit: Annotated[str, typer.Option(help="Unit of the balances. You must be its issuer.")],
    overdraft: Annotated[
        str,
        typer.Option(
            help="Credit limit of each new account, such as '50 USD'. It must cover the debts.",
            metavar="AMOUNT",
        ),
    ] = "0",
) -> None:
    """Open an account of your own for each customer in a file, and issue its balance.

    The accounts get names such as ID.usd. A repeat imports only new customers, and funds nobody
    twice.
    """
    from tallystick_cli.commands.account_import.command import import_file  # noqa: PLC0415 - rare

    import_file(options, file, unit, overdraft)


@app.command()
def add(
    options: Options,
    name: Annotated[str, typer.Argument(help="Name for the account in the address book.")],
    account: Annotated[str, typer.Argument(help="ID of the account to add.")],
    unit: Annotated[
        str,
        typer.Option(
            help="Symbol of the account's unit. Needed only if your key cannot read the account."
        ),
    ] = "",
    replace: ReplaceOption = False,
) -> None:
    """Add an existing account to the address book."""
    require_name(name)
    with options.session() as opened:
        account_id = opened.book.account(account)
        unit_id = opened.book.unit(unit) if unit else None
        row = opened.fetch_account(account_id)
        if row is not None and unit_id not in (None, row.unit):
            raise InvalidArgument(f"Account {account} is not denominated in {unit}.")
        unit_id = unit_id if row is None else row.unit
        symbol = "" if unit_id is None else opened.book.symbol(unit_id)
        opened.book.accounts[name] = AccountEntry(account_id, symbol)
        opened.book.save(replace=replace)
    options.report(
        {"name": name, "account": account_id.hex()}, f"Added {name} to the address book."
    )


@app.command()
def introduce(
    options: Options,
    account: _Account,
    out: Annotated[
        Path | None,
        typer.Option(
            "--out", "-o", help="Introduction file to write. Default: ACCOUNT.introduction"
        ),
    ] = None,
    url: Annotated[
        str, typer.Option(help="URL where payers request offers. For relayers only.")
    ] = "",
    name: Annotated[
        str,
        typer.Option(
            "--as",
            help="Name that payers are advised to use for the account, such as provider@north.",
        ),
    ] = "",
) -> None:
    """Write a signed introduction file so that payers on other ledgers can pay you.

    A relayer writes one for payers on its own ledger, using the key that signs its offers.
    """
    from tallystick_cli.commands.introduce import introduction_report  # noqa: PLC0415 - rarely used

    with options.session(sends=True, owner=account) as opened:
        name, _, ledger_name = name.partition("@")
        made = opened.client.bridges.introduction(
            account, name=name, ledger_name=ledger_name, url=url
        )
    path = out or Path(f"{account}.introduction")
    try:
        write_text(path, made.text)
    except OSError as error:
        raise CommandFailed(f"Failed to write {path}: {error.strerror}.") from error
    summary = (
        f"Written to {path}. Send it to payers, and share the fingerprint over a separate channel."
    )
    options.print(introduction_report(made, summary, file=str(path)))


@app.command()
def show(options: Options, account: _Account) -> None:
    """Show an account's available, posted and pending amounts.

    Requires a key of the account's owner or of an auditor.
    """
    with options.session(owner=account) as opened:
        row = _fetch_account(opened, opened.book.account(account))
        unit = row.unit
        columns = [
            ("available", row.available),
            ("balance", row.balance),
            ("credit limit", row.credit_limit),
            ("credits posted", row.credits_posted),
            ("debits posted", row.debits_posted),
            ("credits pending", row.credits_pending),
            ("debits pending", row.debits_pending),
        ]
        options.report(
            _account_json(opened, row),
            f"{opened.book.account_name(row.account)} can spend "
            f"{opened.format_amount(row.available, unit)}.",
            [
                ("account", row.account.hex()),
                ("owner", opened.book.principal_name(row.owner)),
                ("unit", opened.book.symbol(unit) or unit.hex()),
                ("state", _format_flags(row.flags)),
                *((label, opened.format_amount(steps, unit)) for label, steps in columns),
            ],
        )


@app.command(name="list")
@without_gc()
def list_accounts(options: Options) -> None:
    """List your accounts and those in the address book, with their balances.

    Without -k, each account is read with its owner's key from keys/, if there is one.
    """
    with options.session() as opened:
        names = list(opened.book.accounts)
        ids = [opened.book.accounts[name].id for name in names]
        rows = opened.client.accounts.get_many(ids) if options.key else read_accounts(opened, names)
        found = [(name, row) for name, row in zip(names, rows, strict=True) if row is not None]
        missing, noted = len(names) - len(found), {*ids}
        found += [
            (x.account.hex(), x)
            for x in opened.own_accounts()
            if x.account not in noted and not x.flags & (AccountFlags.ISSUANCE | AccountFlags.GRANT)
        ]
        table = [
            (
                name if name in opened.book.accounts else "-",
                opened.format_amount(row.available, row.unit),
                opened.format_amount(row.debits_pending, row.unit),
                _format_flags(row.flags),
                row.account.hex(),
            )
            for name, row in found
        ]
        data = [{"name": name} | _account_json(opened, row) for name, row in found]
    note = (f"; no local key can read the other {missing}") if missing else ""
    if missing and options.key:
        note = f"; this key cannot read the other {missing}"
    options.report(
        {"accounts": data},
        f"{counted(len(found), 'account')}{note}.",
        table=Table(("name", "available>", "on hold>", "state", "account"), table),
    )


@app.command()
def freeze(options: Options, account: _Account) -> None:
    """Freeze one of your accounts, blocking payments to and from it."""
    with options.session(sends=True, owner=account) as opened:
        receipt = opened.client.accounts.freeze(opened.book.account(account))
    options.signed(receipt, f"Froze {account}.", account=account)


@app.command()
def unfreeze(options: Options, account: _Account) -> None:
    """Unfreeze one of your accounts."""
    with options.session(sends=True, owner=account) as opened:
        receipt = opened.client.accounts.unfreeze(opened.book.account(account))
    options.signed(receipt, f"Unfroze {account}.", account=account)


_Reference = Annotated[str, typer.Option(help="Reference number of the court or regulatory order.")]


@app.command()
def suspend(options: Options, account: _Account, reference: _Reference) -> None:
    """Suspend any account. Requires the operators' approval."""
    from tallystick_cli.support.operators.proposals import propose  # noqa: PLC0415 - rarely used

    with options.session(sends=True) as opened:
        found = opened.book.account(account)
        signed = propose(opened, [build(Suspend, SuspendOperation.SUSPEND, found, reference)])
    options.signed(signed.receipt, f"Suspended {account}.", signed.facts, account=account)


@app.command()
def resume(options: Options, account: _Account, reference: _Reference) -> None:
    """Lift an account's suspension. Requires the operators' approval."""
    from tallystick_cli.support.operators.proposals import propose  # noqa: PLC0415 - rarely used

    with options.session(sends=True) as opened:
        found = opened.book.account(account)
        signed = propose(opened, [build(Suspend, SuspendOperation.RESUME, found, reference)])
    options.signed(signed.receipt, f"Resumed {account}.", signed.facts, account=account)


@app.command()
def close(options: Options, account: _Account) -> None:
    """Permanently close one of your accounts. The account must be empty."""
    with options.session(sends=True, owner=account) as opened:
        receipt = opened.client.accounts.close(opened.book.account(account))
    options.signed(receipt, f"Closed {account}.", account=account)


def _fetch_account(opened: Session, account: AccountId) -> AccountRow:
    row = opened.client.accounts.get(account)
    if row is None:
        raise CommandFailed(
            f"Account {account.hex()} not found, or not visible to this key.",
            advice="Check the ID, and use one of the owner's keys: -k NAME.",
        )
    return row


def _format_flags(flags: AccountFlags) -> str:
    names = [flag.name.lower() for flag in AccountFlags if flag in flags and flag.name]
    return ", ".join(names) or "open"


def _account_json(opened: Session, row: AccountRow) -> dict[str, Any]:
    return {
        **json_fields(row, "account owner unit"),
        "symbol": opened.book.symbol(row.unit) or None,
        "flags": [flag.name for flag in AccountFlags if flag in row.flags],
        **json_amounts(row, "available balance credit_limit debits_pending debits_posted"),
        **json_amounts(row, "credits_pending credits_posted"),
    }
