"""Opens customers' accounts with their balances, and names them in the address book.

An account is opened, given its credit limit and funded in one atomic envelope, so it never exists
without its balance. Its name and ID are first appended to a journal. The address book is thus
written only once, and gets only accounts that exist.
"""

from collections.abc import Sequence
from typing import Final

from tallystick.building.draft import Draft
from tallystick_cli.commands.account_import.earlier import import_key
from tallystick_cli.commands.account_import.file import CustomerRow
from tallystick_cli.support.account_journal import AccountJournal
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.records import Account, AccountOperation, Burn, CreditLimit, Issue

# Each customer takes up to three records, and an envelope holds 8,190.
CUSTOMERS_PER_ENVELOPE: Final = 1_000


def open_accounts(
    opened: Session,
    journal: AccountJournal,
    unit: UnitId,
    rows: Sequence[CustomerRow],
    overdraft: int,
) -> dict[str, AccountId]:
    """Imports up to `CUSTOMERS_PER_ENVELOPE` rows, or none.

    Raises:
        ReferenceUsed: Another run has imported one of the customers meanwhile.
    """
    draft = opened.client.draft()
    accounts = {row.name: _add_customer(draft, unit, row, overdraft) for row in rows}
    journal.append(accounts)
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
