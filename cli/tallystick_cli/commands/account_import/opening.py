"""Opens customers' accounts with their balances, and names them in the address book.

An account is opened, given its credit limit and funded in one atomic envelope, so it never exists
without its balance. Its name and ID are first appended to a journal. The address book is thus
written only once, and gets only accounts that exist.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tallystick.building.draft import Draft
from tallystick.errors import ConfigurationError
from tallystick.texts.address_book import AccountEntry
from tallystick.texts.text_files import locked, sync_directory_if_supported
from tallystick_cli.commands.account_import.earlier import import_key
from tallystick_cli.commands.account_import.file import CustomerRow
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import Account, AccountOperation, Burn, CreditLimit, Issue

JOURNAL_NAME: Final = "tallystick-import.journal"
# Each customer takes up to three records, and an envelope holds 8,190.
CUSTOMERS_PER_ENVELOPE: Final = 1_000


@contextmanager
def journal(opened: Session) -> Iterator[Path]:
    """Locks the journal, and names the accounts that an interrupted import has opened.

    Raises:
        ConfigurationError: The profile's directory cannot be written.
    """
    path = opened.directory / JOURNAL_NAME
    try:
        with locked(path):
            if path.exists():
                _recover(opened, path)
            yield path
            path.unlink(missing_ok=True)
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be written: {error.strerror}.") from error


def _recover(opened: Session, path: Path) -> None:
    lines = (line.partition(",") for line in path.read_text("ascii", "replace").splitlines())
    # A crash can leave a partial line, whose envelope was never sent.
    noted = {AccountId(bytes.fromhex(x)): name for name, _, x in lines if _is_id(x)}
    for row in filter(None, opened.client.accounts.get_many([*noted])):
        entry = AccountEntry(row.account, opened.book.symbol(row.unit))
        opened.book.accounts.setdefault(noted[row.account], entry)
    opened.book.save()


def _is_id(text: str) -> bool:
    return len(text) == 2 * ID_BYTES and not text.strip("0123456789abcdef")


def open_accounts(
    opened: Session, path: Path, unit: UnitId, rows: Sequence[CustomerRow], overdraft: int
) -> dict[str, AccountId]:
    """Imports up to `CUSTOMERS_PER_ENVELOPE` rows, or none. `path` is the journal.

    Raises:
        ReferenceUsed: Another run has imported one of the customers meanwhile.
    """
    draft = opened.client.draft()
    accounts = {row.name: _add_customer(draft, unit, row, overdraft) for row in rows}
    _append(path, accounts)
    opened.client.submit(draft.seal(atomic=True)).require_ok()
    return accounts


def _add_customer(draft: Draft, unit: UnitId, row: CustomerRow, overdraft: int) -> AccountId:
    account = AccountId(draft.add_creating(Account(AccountOperation.OPEN, unit)))
    if overdraft:
        draft.add(CreditLimit(unit, account, overdraft))
    if row.balance:
        kind = Issue if row.balance > 0 else Burn
        draft.add(kind(unit, account, abs(row.balance), import_key(unit, row.id), unique=True))
    return account


def _append(path: Path, accounts: Mapping[str, AccountId]) -> None:
    with path.open("a", encoding="ascii") as file:
        file.writelines(f"\n{name},{account.hex()}" for name, account in accounts.items())
        file.flush()
        os.fsync(file.fileno())
    sync_directory_if_supported(path.parent)
