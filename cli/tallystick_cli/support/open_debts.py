"""What is open between netting members that settle on credit, and then wire the amounts.

A settlement moves the settlement unit from the debtor to the creditor. The creditor records a wire
by moving that much back. So what an account has got from another one, net, is what that one owes.
The ledger stores only each account's total, and the amounts by counterparty come from its history.
"""

import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.errors import ConnectionFailed
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.reading.netting_state import NettingState
from tallystick.reading.posting import Posting, postings_of
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.records import Kind
from tallystick_ledger.results import Cause
from tallystick_ledger.state_rows import AccountFlags, AccountRow

_KINDS: Final = (Kind.SETTLE, Kind.TRANSFER, Kind.REFUND, Kind.DISPUTE_ANSWER)
_CENT_DECIMALS: Final = 2
_PAGE_RECORDS: Final = 1_000
_WARNING_WAIT_S: Final = 2.0  # for each read that delays the receipt of a completed payment


@dataclass(frozen=True, slots=True)
class OpenDebts:
    """A settlement account with its settlements, transfers and refunds of transfers."""

    row: AccountRow
    postings: Sequence[Posting]

    @property
    def owed_by(self) -> dict[AccountId, int]:
        """What each counterparty owes this account. A negative amount is this account's debt."""
        totals = Counter[AccountId]()
        for posting in self.postings:
            totals[AccountId(posting.counterparty)] += posting.posted_change
        return {account: amount for account, amount in totals.items() if amount}

    @property
    def remainder(self) -> int:
        """The part of the balance that has another cause, such as a deposit."""
        return self.row.balance - sum(self.owed_by.values())

    @property
    def only_transferred(self) -> set[AccountId]:
        """The counterparties in `owed_by` that have never settled with this account."""
        settlements = (each for each in self.postings if each.cause == Cause.NETTING.name)
        return self.owed_by.keys() - {each.counterparty for each in settlements}

    @property
    def has_settled(self) -> bool:
        return any(posting.cause == Cause.NETTING.name for posting in self.postings)


def read_open_debts(opened: Session, account: AccountId) -> OpenDebts | None:
    """Reads a settlement account's debts from its history.

    Returns None if the key cannot read the account.
    """
    row = opened.fetch_account(account)
    return None if row is None else _debts_of(row, _history(opened, account))


def _history(
    opened: Session, account: AccountId, wait_s: float | None = None
) -> Iterator[HistoryRecord]:
    """Yields the records that can change debts, oldest first.

    Raises:
        ConnectionFailed: A read has failed, or all pages together take longer than `wait_s`.
    """
    started, token = time.monotonic(), b""
    while True:
        left_s = None if wait_s is None else wait_s - (time.monotonic() - started)
        if left_s is not None and left_s <= 0:
            raise ConnectionFailed(f"Reading the history takes more than {wait_s:g} seconds.")
        page = opened.client.history.page(
            account,
            wanted=HistoryFilter(_KINDS, Outcome.EXECUTED),
            oldest_first=True,
            page_size=_PAGE_RECORDS,
            page_token=token,
            deadline_s=left_s,
        )
        yield from page.records
        if not (token := page.page_token):
            return


def _debts_of(row: AccountRow, records: Iterable[HistoryRecord]) -> OpenDebts:
    # `{}` stands for the account's earlier holds and channels. They can be left out, because
    # `_settlements_and_transfers` drops their postings anyway.
    postings = (
        each for record in records for each in postings_of(record, row.account, {}).postings
    )
    return OpenDebts(row, _settlements_and_transfers(postings))


def _settlements_and_transfers(postings: Iterable[Posting]) -> list[Posting]:
    """Selects settlements, transfers and the refunds of those transfers, given oldest first."""
    selected, transfer_sequences = [], set[int]()
    for posting in postings:
        if posting.cause == Kind.TRANSFER.name:
            transfer_sequences.add(posting.sequence)
            selected.append(posting)
        # A settlement has the cause NETTING. A refund cites the payment that it returns.
        elif posting.cause == Cause.NETTING.name or posting.cited in transfer_sequences:
            selected.append(posting)
    return selected


def cent_of(opened: Session, unit: UnitId) -> int:
    """Returns the smallest amount that a bank wires, in minor units."""
    measure = opened.unit_format(unit)
    return 1 if measure is None else 10 ** max(measure.exponent - _CENT_DECIMALS, 0)


def format_wire(opened: Session, amount: int, unit: UnitId) -> str:
    """Formats a debt as the amount to wire, followed by the exact amount if that differs."""
    cent = cent_of(opened, unit)
    rounded = (amount + cent // 2) // cent * cent
    text = opened.format_amount(rounded, unit)
    return text if rounded == amount else f"{text} (exactly {opened.format_amount(amount, unit)})"


def describe_debt(opened: Session, row: AccountRow, other: AccountId, owed: int) -> str:
    """Says who owes whom. `owed` is what `other` owes the account in `row`, or negative."""
    own_name, other_name = map(opened.book.account_name, (row.account, other))
    if not owed:
        return f"nothing is open between {own_name} and {other_name}"
    debtor, creditor = (other_name, own_name) if owed > 0 else (own_name, other_name)
    return f"{debtor} owes {creditor} {format_wire(opened, abs(owed), row.unit)}"


def debt_facts(
    opened: Session, payer: AccountId, payee: AccountId | None = None, undo: str = ""
) -> list[tuple[str, str]]:
    """Returns labeled lines on the debt that a transfer has left its payer with.

    One line has the total debt. With `payee`, another warns if the payer now owes that netting
    member, because the wrong side may have recorded a wire. `undo` is the command with which the
    payee would reverse the transfer. A line is left out if its read fails or is slow, since the
    transfer itself has succeeded.
    """
    row = try_read(lambda: opened.client.accounts.get(payer, deadline_s=_WARNING_WAIT_S), None)
    if row is None or not row.credit_limit:  # without credit, an account cannot be in debt
        return []
    facts = []
    if row.balance < 0:
        debt = opened.format_for(-row.balance, payer)
        facts.append(("debt", f"{opened.book.account_name(payer)} now owes {debt} in total"))
    # Wires are recorded in the settlement unit, so a transfer in a deferred unit needs no warning.
    if payee is None or row.flags & AccountFlags.DEFERRED:
        return facts
    # A member can deepen one debt while its balance stays positive.
    owed = try_read(lambda: _owed_to_member(opened, row, payee), 0)
    if owed < 0:
        warning = (
            f"Now {describe_debt(opened, row, payee, owed)}. Only a wire's recipient records it, "
            f"with `tallystick netting received`. To undo this transfer, its payee runs `{undo}`."
        )
        facts.append(("warning", warning))
    return facts


def _owed_to_member(opened: Session, row: AccountRow, other: AccountId) -> int:
    """Returns what `other` owes the account in `row`, or a negative amount for a debt to `other`.

    Returns 0 unless that is a netting member's settlement account that settles only on credit.
    """
    if not any(memberships(opened, row.account, _WARNING_WAIT_S)):
        return 0
    debts = _debts_of(row, _history(opened, row.account, _WARNING_WAIT_S))
    # A remainder is money from another source, such as a deposit. A transfer from such an account
    # is an ordinary payment, and creates no debt.
    return 0 if debts.remainder else debts.owed_by.get(other, 0)


def memberships(
    opened: Session, account: AccountId, deadline_s: float | None = None
) -> Iterator[tuple[NettingState, AccountId]]:
    """Yields each of the signer's deferred accounts that settles into `account`, after the netting
    state of its unit.
    """
    own = opened.client.rows(AccountRow, deadline_s=deadline_s)
    for unit in {row.unit for row in own if row.flags & AccountFlags.DEFERRED}:
        if state := opened.client.netting.get(unit, deadline_s=deadline_s):
            members = (each for each in state.members if each.settlement_account == account)
            yield from ((state, each.account) for each in members)
