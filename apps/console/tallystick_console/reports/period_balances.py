"""A customer's balance at the start and the end of a period.

Nodes keep only the present balance. An earlier balance is the sum of the account's transfers, which
nodes find by index, less its charges, which the projection has. It counts only if the two also
account for everything that the ledger has posted until now.
"""

from dataclasses import dataclass, replace
from itertools import islice
from typing import Final

from tallystick import AccountId, Client, HistoryFilter, Kind, Outcome, Signer
from tallystick.reading.posting import Side, postings_of
from tallystick.statements import reports
from tallystick.statements.invoice import Sum
from tallystick.statements.reports import Selection
from tallystick_console import limits
from tallystick_console.reports.projection_sync import ProjectionSync

_TRANSFERS: Final = HistoryFilter((Kind.TRANSFER, Kind.ISSUE, Kind.BURN), Outcome.EXECUTED)


@dataclass(frozen=True, slots=True)
class Movement:
    """A top-up, or with a negative amount, money that has left the account without a call."""

    time_ns: int
    amount: int


@dataclass(frozen=True, slots=True)
class PeriodBalances:
    opening: int
    movements: list[Movement]

    def closing(self, paid: int) -> int:
        return self.opening + sum(each.amount for each in self.movements) - paid


def read_period_balances(
    client: Client, follower: ProjectionSync, sales: Selection, account: AccountId, signer: Signer
) -> PeriodBalances | None:
    """Returns the balances for the period of `sales`. Returns None if the account is also used
    outside the gateway, or has too many transfers.
    """
    row = client.accounts.get(account, signer=signer)  # first, because calls go on meanwhile
    # Later calls must not hide a payment elsewhere. The ledger's clock may be ahead of ours.
    read_ns = client.now_ns()
    for newest in islice(client.history(account, page_size=1, signer=signer), 1):
        read_ns = max(read_ns, newest.timestamp_ns + 1)
    entries = client.history(account, wanted=_TRANSFERS, oldest_first=True, signer=signer)
    movements = [
        Movement(each.timestamp_ns, each.amount if each.side is Side.CREDIT else -each.amount)
        for entry in islice(entries, limits.MAX_STATEMENT_TRANSFERS)
        for each in postings_of(entry, account, {}).postings
        if each.posted
    ]
    received = sum(each.amount for each in movements if each.amount > 0)
    sent = sum(-each.amount for each in movements if each.amount < 0)
    ever = Selection(sales.accounts, customers=[account], counterparties=[account])

    def is_complete() -> bool:
        calls = _total(follower, replace(ever, to_ns=read_ns))
        return (
            row is not None
            and received + calls.given_back >= row.credits_posted
            and sent + calls.charged >= row.debits_posted
        )

    if not is_complete():
        follower.refresh(limits.LEDGER_DEADLINE_S)
        if not is_complete():
            return None
    before = _total(follower, replace(ever, to_ns=sales.from_ns))
    moved = sum(each.amount for each in movements if each.time_ns < sales.from_ns)
    return PeriodBalances(
        moved - before.charged + before.given_back,
        [each for each in movements if sales.from_ns <= each.time_ns < sales.to_ns],
    )


def _total(follower: ProjectionSync, selection: Selection) -> Sum:
    return next(iter(follower.read(lambda x: reports.sums(x, selection)).values()), Sum())
