"""Finds the accounts whose history a bill can do without.

A provider that owns its customers' accounts has thousands that only buy from it. Everything they do
is also in the history of its revenue and funding accounts. An account's posted totals prove that:
they equal what those histories show for it.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from tallystick.reading.posting import Side
from tallystick.statements.internal import CachedBills
from tallystick.statements.reports import Dimension, EntryKind, Selection, sums
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, issuance_account
from tallystick_ledger.state_rows import AccountRow


def busiest_first(opened: Session, own: Sequence[AccountRow]) -> list[AccountId]:
    """Returns the accounts, and the signer's issuance accounts in their units, by turnover."""
    issuance = _rows(opened, {issuance_account(x.unit) for x in own} - {x.account for x in own})
    rows = [*own, *(row for row in issuance if row.owner == opened.client.principal)]
    rows.sort(key=lambda row: row.debits_posted + row.credits_posted, reverse=True)
    return [row.account for row in rows]


def with_open_claims(opened: Session) -> set[AccountId]:
    """Returns the parties to open claims, which a bill shows even if nothing has been paid."""
    claims = [each for each in opened.client.claims() if each.is_open]
    return {account for each in claims for account in (each.payer_account, each.payee_account)}


def unexplained(
    opened: Session, bills: CachedBills, accounts: Sequence[AccountId]
) -> set[AccountId]:
    """Returns those `accounts` that have sold something, or dealt with an account outside `bills`.

    The ledger is read after the cache, so a record in between only adds an account to the result.
    """
    debited, credited = Counter[bytes | None](), Counter[bytes | None]()
    received = Selection(bills.accounts, kinds=list(EntryKind))
    for group, total in sums(bills.projection, received, Dimension.COUNTERPARTY).items():
        debited[group.counterparty] += total.charged
        credited[group.counterparty] += total.given_back
    # A charge that was paid to an account is its sale, and so explains nothing.
    sent = Selection(bills.accounts, side=Side.DEBIT, kinds=[EntryKind.TRANSFER])
    for group, total in sums(bills.projection, sent, Dimension.COUNTERPARTY).items():
        debited[group.counterparty] += total.given_back
        credited[group.counterparty] += total.charged
    return {*accounts} - {
        row.account
        for row in _rows(opened, accounts)
        if (row.debits_posted, row.credits_posted) == (debited[row.account], credited[row.account])
    }


def _rows(opened: Session, accounts: Iterable[AccountId]) -> list[AccountRow]:
    return [*filter(None, opened.client.accounts.get_many([*accounts]))]
