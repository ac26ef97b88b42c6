"""`tallystick marketplace`: sets up an internal marketplace from a plan file."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.marketplace import JOURNAL_SUFFIX, PLAN_FILE, Journal, Plan, SetUp, read_plan
from tallystick.profile import KEYS_DIRECTORY
from tallystick.texts.text_files import locked
from tallystick_cli.support.address_book import AccountEntry, AddressBook, UnitEntry, require_unused
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import Options
from tallystick_cli.support.session import Session

app = typer.Typer(no_args_is_help=True, help="Set up an internal marketplace from a plan file.")


@app.callback()
def _marketplace() -> None:
    """Set up an internal marketplace from a plan file."""


@app.command(name="set-up")
def set_up(
    options: Options,
    plan: Annotated[
        Path | None,
        typer.Argument(help=f"Marketplace plan file. Default: {PLAN_FILE} next to the profile."),
    ] = None,
) -> None:
    """Create the principals, keys, units, accounts, budgets and names that a plan file lists.

    Requires an operator key. The command creates only what is missing, so you can rerun it after a
    failure or after extending the plan.
    """
    with options.session(sends=True) as opened:
        path = plan or opened.directory / PLAN_FILE
        work = apply_plan(opened, read_plan(path), path)
    options.report(
        {
            "principals": {name: each.hex() for name, each in work.principals.items()},
            "units": {symbol: each.hex() for symbol, each in work.units.items()},
            "accounts": {name: each.hex() for name, (each, _) in work.accounts.items()},
            "made": work.made,
        },
        f"{counted(len(work.principals), 'principal')}, {counted(len(work.units), 'unit')}, "
        f"{counted(len(work.accounts), 'account')}; {counted(len(work.made), 'step')} "
        "completed in this run. "
        f"Keys are in {opened.directory / KEYS_DIRECTORY}.",
    )


def apply_plan(opened: Session, plan: Plan, path: Path) -> SetUp:
    """Creates the objects of a marketplace plan that do not exist yet, and adds them to the address
    book.

    Args:
        opened: A session that signs as an operator.
        plan: The desired state.
        path: The plan file, which need not exist. The journal is stored next to it.
    """
    journal_path = path.with_name(f"{path.stem}{JOURNAL_SUFFIX}")
    with locked(journal_path):  # concurrent runs would create the missing items twice
        journal = Journal.load(journal_path)
        _require_free_names(opened.book, plan, journal)
        work = SetUp(opened.client, plan, journal, opened.directory / KEYS_DIRECTORY)
        try:
            work.run()
        finally:
            _save_to_address_book(opened, work)
    return work


def _require_free_names(book: AddressBook, plan: Plan, journal: Journal) -> None:
    """Raises if the plan would create a name that is already in the address book.

    Runs before anything is registered.

    Raises:
        InvalidArgument: A name is already in use.
    """
    for kind, names, taken in (
        ("principal", plan.principals, book.principals),
        ("unit", plan.units, book.units),
        ("account", plan.accounts, book.accounts),
    ):
        for name in names:
            if f"{kind} {name}" not in journal.steps:
                require_unused(name, taken)


def _save_to_address_book(opened: Session, work: SetUp) -> None:
    """Saves the created principals, units and accounts to the address book.

    Also runs after a partial failure.
    """
    book = opened.book
    book.principals |= work.principals
    for symbol, unit in work.units.items():
        book.units[symbol] = UnitEntry(unit, work.plan.units[symbol])
    for name, (account, symbol) in work.accounts.items():
        book.accounts[name] = AccountEntry(account, symbol)
    book.save()
