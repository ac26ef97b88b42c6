"""`tallystick marketplace`: registers what the plan of an internal marketplace says."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.support.address_book import AccountEntry, AddressBook, UnitEntry, require_unused
from tallystick.cli.support.formatting import counted
from tallystick.cli.support.options import Options
from tallystick.cli.support.session import Session
from tallystick.marketplace import JOURNAL_SUFFIX, KEYS, PLAN_FILE, Journal, Plan, SetUp, read_plan
from tallystick.texts.text_files import locked

app = typer.Typer(no_args_is_help=True, help="Set up an internal marketplace from a plan.")


@app.callback()
def _marketplace() -> None:
    """Set up an internal marketplace from a plan."""


@app.command(name="set-up")
def set_up(
    options: Options,
    plan: Annotated[
        Path | None, typer.Argument(help=f"Default: {PLAN_FILE} beside the profile.")
    ] = None,
) -> None:
    """Register the principals, keys, units, accounts, budgets and names of a plan.

    Signed by an operator. You can run it again after a failure, or when you have extended the plan:
    it does only what is missing.
    """
    with options.session(sends=True) as opened:
        path = plan or opened.directory / PLAN_FILE
        work = carry_out(opened, read_plan(path), path)
    options.report(
        {
            "principals": {name: each.hex() for name, each in work.principals.items()},
            "units": {symbol: each.hex() for symbol, each in work.units.items()},
            "accounts": {name: each.hex() for name, (each, _) in work.accounts.items()},
            "made": work.made,
        },
        f"{counted(len(work.principals), 'principal')}, {counted(len(work.units), 'unit')}, "
        f"{counted(len(work.accounts), 'account')}; {counted(len(work.made), 'step')} done now. "
        f"Keys are in {opened.directory / KEYS}.",
    )


def carry_out(opened: Session, plan: Plan, path: Path) -> SetUp:
    """Does what is missing of a plan, and notes it in the address book.

    Args:
        opened: Signs as an operator.
        plan: What there should be.
        path: The plan's file, which need not exist; the journal is beside it.
    """
    journal_path = path.with_name(f"{path.stem}{JOURNAL_SUFFIX}")
    with locked(journal_path):  # two runs at a time would do what is missing twice
        journal = Journal.load(journal_path)
        _require_free_names(opened.book, plan, journal)
        work = SetUp(opened.client, plan, journal, opened.directory / KEYS)
        try:
            work.run()
        finally:
            _note(opened, work)
    return work


def _require_free_names(book: AddressBook, plan: Plan, journal: Journal) -> None:
    """Checks, before anything is registered, that the address book can take the plan's names.

    Raises:
        InvalidArgument: A name that this plan has not made yet means something else there.
    """
    for kind, names, taken in (
        ("principal", plan.principals, book.principals),
        ("unit", plan.units, book.units),
        ("account", plan.accounts, book.accounts),
    ):
        for name in names:
            if f"{kind} {name}" not in journal.steps:
                require_unused(name, taken)


def _note(opened: Session, work: SetUp) -> None:
    """Puts into the address book what is there, also after a failure half way."""
    book = opened.book
    book.principals |= work.principals
    for symbol, unit in work.units.items():
        book.units[symbol] = UnitEntry(unit, work.plan.units[symbol])
    for name, (account, symbol) in work.accounts.items():
        book.accounts[name] = AccountEntry(account, symbol)
    book.save()
