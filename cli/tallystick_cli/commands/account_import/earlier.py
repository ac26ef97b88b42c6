"""Decides which customers an earlier run has imported.

The log decides, and not the ledger's idempotency keys, which expire: the record that books a
balance has a reference that is derived from the customer's ID. An account without a balance has no
such record, so only the address book knows it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from tallystick import limits
from tallystick.building.references import reference_number
from tallystick.reading.history import HistoryFilter, Outcome
from tallystick.texts.address_book import account_name_for
from tallystick_cli.commands.account_import.file import CustomerFile, CustomerRow
from tallystick_cli.support.amount_files.cells import quote
from tallystick_cli.support.progress import tracking
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, UnitId, issuance_account
from tallystick_ledger.records import Burn, Issue, Kind
from tallystick_ledger.state_rows import AccountRow


@dataclass(frozen=True, slots=True)
class _Booked:
    sequence: int
    account: AccountId
    balance: int


def import_key(unit: UnitId, customer: str) -> int:
    """Returns the idempotency key of a customer's opening balance. It must never change."""
    return reference_number(f"import:{unit.hex()}:{customer}")


def find_imported(opened: Session, unit: UnitId, file: CustomerFile) -> dict[str, AccountId]:
    """Returns the accounts that the file's customers already have, by name.

    Adds a problem to `file` for each row that contradicts the ledger or the address book.
    """
    booked, book = _read_balances(opened, unit), opened.book
    noted = {row.name: book.accounts[row.name].id for row in file.rows if row.name in book.accounts}
    accounts = dict(zip(noted, opened.client.accounts.get_many([*noted.values()]), strict=True))
    others = _others_by_spelling(opened, unit, file.rows)
    lacks_names = any(x.name not in noted and import_key(unit, x.id) in booked for x in file.rows)
    imported = {}
    for row in file.rows:
        if record := booked.get(import_key(unit, row.id)):
            problem = _contradiction(opened, unit, row, record, noted.get(row.name))
            imported[row.name] = record.account
        elif row.name in noted:
            problem = _name_problem(opened, unit, row, accounts[row.name])
            imported[row.name] = noted[row.name]
        elif lacks_names and not row.balance:
            problem = (
                "The address book lacks customers of an earlier import, and only it knows the "
                f"accounts without a balance. Restore {book.path}. If this customer has no "
                "account yet, import the file once without this row."
            )
        else:
            problem = _resemblance(row, others)
        if problem:
            file.problems[row.line] = problem
    return imported


def _read_balances(opened: Session, unit: UnitId) -> dict[int, _Booked]:
    """Returns the first keyed ISSUE or BURN of a unit for each reference."""
    wanted = HistoryFilter((Kind.ISSUE, Kind.BURN), Outcome.EXECUTED)
    entries = opened.client.history(
        issuance_account(unit), wanted=wanted, page_size=limits.MAX_PAGE_RECORDS
    )
    found = {}
    with tracking("looking for earlier imports") as track:
        for entry in track(entries):  # newest first
            match entry.record:
                case Issue(_, account, amount, reference, True):
                    found[reference] = _Booked(entry.sequence, account, amount)
                case Burn(_, account, amount, reference, True):
                    found[reference] = _Booked(entry.sequence, account, -amount)
    return found


def _contradiction(
    opened: Session, unit: UnitId, row: CustomerRow, record: _Booked, noted: AccountId | None
) -> str:
    if record.balance != row.balance:
        return (
            f"Record {record.sequence} has imported {quote(row.id)} with a balance of "
            f"{opened.format_amount(record.balance, unit)}. Restore it, or delete the row."
        )
    if noted not in (None, record.account):
        return (
            f"Record {record.sequence} has imported {quote(row.id)}, but in the address book, "
            f"{row.name} is another account. Run `tallystick account add {row.name} "
            f"{record.account.hex()} --replace`."
        )
    return ""


def _name_problem(
    opened: Session, unit: UnitId, row: CustomerRow, account: AccountRow | None
) -> str:
    """Checks a row whose name is taken, although no import has booked a balance for it."""
    if account is None or (account.owner, account.unit) != (opened.client.principal, unit):
        return (
            f"In the address book, {row.name} is not one of your accounts in this unit. Give the "
            f"customer another ID, or delete that name from {opened.book.path}."
        )
    if row.balance:
        return (
            f"The account {row.name} exists already, and an import only funds new accounts. Delete "
            "the row, or give the customer another ID."
        )
    return ""


def _plain(customer: str) -> str:
    """Returns an ID without what typing or a spreadsheet easily changes."""
    return customer.lower().removesuffix(".0").lstrip("0")


def _others_by_spelling(
    opened: Session, unit: UnitId, rows: Sequence[CustomerRow]
) -> dict[str, str]:
    """Returns the address book's customers in this unit that the file lacks, by `_plain` ID."""
    suffix = account_name_for("", opened.book.symbol(unit))
    names = opened.book.accounts.keys() - {row.name for row in rows}
    customers = (name.removesuffix(suffix) for name in names if name.endswith(suffix))
    return {_plain(each): each for each in customers}


def _resemblance(row: CustomerRow, others: Mapping[str, str]) -> str:
    """Finds a new row that may be an imported customer whose ID has changed."""
    other = others.get(_plain(row.id))
    if other is None:
        return ""
    return (
        f"The customer {quote(other)} exists, and its ID differs from {quote(row.id)} only by "
        "case, leading zeros or .0. Restore the ID. If these are two customers, list both in the "
        "file."
    )
