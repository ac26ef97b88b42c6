"""Checks a customer file, imports the customers that are new, and reports the totals."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import typer

from tallystick.errors import InvalidArgument, OutcomeUnknown, ReferenceUsed, TallystickError
from tallystick.texts.address_book import AccountEntry
from tallystick.texts.escaping import for_terminal
from tallystick_cli.commands.account_import.earlier import find_imported
from tallystick_cli.commands.account_import.file import (
    NOTHING_IMPORTED,
    CustomerFile,
    CustomerRow,
    read_customers,
)
from tallystick_cli.commands.account_import.opening import CUSTOMERS_PER_ENVELOPE, open_accounts
from tallystick_cli.support.account_journal import AccountJournal, account_journal
from tallystick_cli.support.amount_files.cells import FileUnit
from tallystick_cli.support.amount_files.problems import require_valid
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import ConfirmedOptions
from tallystick_cli.support.progress import progress
from tallystick_cli.support.session import Session, UnitFormat, issuer_matcher, owns_account
from tallystick_ledger.ids import AccountId, UnitId, issuance_account

_RUN_AGAIN: Final = "Run this command again. It funds nobody twice."


def import_file(options: ConfirmedOptions, path: Path, unit: str, overdraft: str) -> None:
    """Imports each of a file's customers once, however often it runs.

    Raises:
        InvalidArgument: The file has a problem, and nothing was imported.
    """
    issuer = issuer_matcher(unit)
    with options.session(sends=True, owner=issuer, party="the unit's issuer") as opened:
        unit_id, measure = _issued_unit(opened, unit)
        limit = opened.parse_in_unit([overdraft], unit_id, "The accounts hold").steps
        file = read_customers(path, measure)
        require_valid(path, file.problems, NOTHING_IMPORTED)
        if file.total_line and not options.as_json:
            typer.echo(f"Line {file.total_line} is read as the total, not as a customer.", err=True)
        with account_journal(opened) as journal:
            found = journal.recover(opened.client, opened.client.signer, unit_id)
            _name(opened, {x: found[x] for x in found.keys() - opened.book.accounts}, measure)
            earlier = find_imported(opened, unit_id, file)
            due = [row for row in file.rows if row.name not in earlier]
            _check_debts(file, due, limit, measure)
            require_valid(path, dict(sorted(file.problems.items())), NOTHING_IMPORTED)
            _name(opened, earlier, measure)
            opened.book.save()  # a read-only address book must fail before the accounts exist
            if due:
                _confirm(options, opened, due, measure)
                _open_all(opened, journal, due, unit_id, measure, limit)
        accounts = [opened.book.accounts[row.name].id for row in file.rows]
        limits = [row.credit_limit for row in opened.client.accounts.get_many(accounts) if row]
    _report(options, file.rows, due, limits, measure)


def _issued_unit(opened: Session, unit: str) -> tuple[UnitId, FileUnit]:
    symbol = opened.book.save_unit(unit)
    entry = opened.book.units[symbol]
    if not owns_account(opened, opened.client.signer, issuance_account(entry.id)):
        raise InvalidArgument(
            f"An import issues the balances, but this key is not of {symbol}'s issuer.",
            advice="Pass the issuer's OWNER key with -k, or create a unit of your own with "
            "`tallystick unit new`.",
        )
    return entry.id, FileUnit.of(opened, UnitFormat(symbol, entry.exponent), "the accounts hold")


def _check_debts(
    file: CustomerFile, due: Sequence[CustomerRow], overdraft: int, measure: FileUnit
) -> None:
    """Refuses to grant more credit than was asked for, because a limit outlives the debt."""
    needed = measure.format(-min((row.balance for row in due), default=0))
    for row in due:
        if row.balance < -overdraft:
            file.problems.setdefault(
                row.line,
                f"The debt of {measure.format(-row.balance)} exceeds the overdraft. Pass "
                f"--overdraft '{needed}', or move the row to a file with an overdraft of its own.",
            )


def _name(opened: Session, accounts: Mapping[str, AccountId], measure: FileUnit) -> None:
    for name, account in accounts.items():
        opened.book.accounts[name] = AccountEntry(account, measure.symbol)


def _confirm(
    options: ConfirmedOptions, opened: Session, due: Sequence[CustomerRow], measure: FileUnit
) -> None:
    if not options.as_json:
        typer.echo(for_terminal(f"To import: {_describe(due, measure)}."), err=True)
    opened.confirm()


def _open_all(
    opened: Session,
    journal: AccountJournal,
    due: Sequence[CustomerRow],
    unit: UnitId,
    measure: FileUnit,
    limit: int,
) -> None:
    done = 0
    try:
        with progress("importing") as update:
            while rows := due[done : done + CUSTOMERS_PER_ENVELOPE]:
                update(done, len(due))
                _name(opened, open_accounts(opened, journal, unit, rows, limit), measure)
                done += len(rows)
    except TallystickError as error:
        at_least = "at least " if isinstance(error, OutcomeUnknown) else ""
        note = f"Imported {at_least}{done:,} of {counted(len(due), 'customer')}, and then stopped:"
        typer.echo(note, err=True)
        if isinstance(error, ReferenceUsed):
            raise InvalidArgument(
                "Another run has imported some of these customers meanwhile.", advice=_RUN_AGAIN
            ) from error
        if at_least:
            error.advice = _RUN_AGAIN
        raise
    finally:
        opened.book.save()


def _describe(rows: Sequence[CustomerRow], measure: FileUnit) -> str:
    total = sum(row.balance for row in rows)
    return f"{counted(len(rows), 'customer')}, {measure.format(total)}"


def _report(
    options: ConfirmedOptions,
    rows: Sequence[CustomerRow],
    due: Sequence[CustomerRow],
    credit_limits: Sequence[int],
    measure: FileUnit,
) -> None:
    new = {row.line for row in due}
    groups = {
        "in credit": [row for row in rows if row.balance > 0],
        "in debt": [row for row in rows if row.balance < 0],
        "at zero": [row for row in rows if not row.balance],
        "total": rows,
        "imported now": due,
        "imported before": [row for row in rows if row.line not in new],
    }
    data: dict[str, object] = {
        label.replace(" ", "_"): {
            "customers": len(group),
            "amount": str(sum(row.balance for row in group)),
        }
        for label, group in groups.items()
    }
    facts = [(label, _describe(group, measure)) for label, group in groups.items()]
    low, high = (measure.format(each(credit_limits, default=0)) for each in (min, max))
    overdrafts = f"{low} each" if low == high else f"{low} to {high}"
    facts.append(("overdrafts", f"{overdrafts}, {measure.format(sum(credit_limits))} in all"))
    options.report(
        data | {"unit": measure.symbol, "overdrafts": str(sum(credit_limits))},
        f"All of the file's customers have accounts, with names such as {rows[0].name}.",
        facts,
    )
