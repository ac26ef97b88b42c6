"""Finds the debts that a netting command has carried over to the next window.

The ledger does not mark such debts. They are the difference between a window's debts before and
after the command. So if a debtor pays a creditor while `netting close` runs, the amount listed for
that pair is too low by that payment.
"""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Final

from tallystick.reading.netting_state import NettingState
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId

Debts = Counter[tuple[AccountId, AccountId]]
"""Amounts by debtor and creditor."""

_CONCURRENT_READS: Final = 32


@dataclass(frozen=True, slots=True)
class CarriedDebt:
    debtor: AccountId
    creditor: AccountId
    amount: int
    reason: str


def read_debts(opened: Session, state: NettingState | None, window: int) -> Debts | None:
    """Returns the debts between the members in one window, or None if a read failed."""
    return (
        None if state is None else try_read(lambda: _read_each_member(opened, state, window), None)
    )


def _read_each_member(opened: Session, state: NettingState, window: int) -> Debts:
    debts: Debts = Counter()
    read = partial(opened.client.netting.get, state.unit.unit)
    with ThreadPoolExecutor(_CONCURRENT_READS) as threads:
        for view in threads.map(read, [member.account for member in state.members]):
            for row in view.pairs if view else ():
                if row.window == window:
                    debts[row.debtor_account, row.creditor_account] = row.amount
    return debts


def carried_debts(
    opened: Session, before: Debts | None, state: NettingState, failed: AccountId | None = None
) -> list[CarriedDebt] | None:
    """Returns the debts of `before` that have left the closed window, or None if a read failed.

    `failed` is the member that the command excluded. Without it, the cause is a dispute.
    """
    if not state.open_gross:
        return []
    after = read_debts(opened, state, state.unit.open_window - 1)
    if before is None or after is None:
        return None
    return [
        CarriedDebt(*pair, amount, _reason(opened, pair, failed))
        for pair, amount in sorted((before - after).items())
    ]


def _reason(opened: Session, pair: tuple[AccountId, AccountId], failed: AccountId | None) -> str:
    if failed is None:
        return "the debtor disputes it"
    name = opened.book.account_name(failed)
    if failed in pair:
        return f"{name} cannot settle"
    return f"without {name}, one of the two members would exceed its maximum debt"
