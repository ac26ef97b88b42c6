"""Computes net positions and the payments that settle a netting window.

These pure functions are shared by the rules, the operator that builds a SETTLE, and verifiers.
Source: semantics.md, "Net positions".
"""

import hashlib
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick_ledger.ids import AccountId, Amount, LedgerId, UnitId

POSITIONS_DOMAIN: Final = b"tallystick/positions/v1\0"


@dataclass(frozen=True, slots=True)
class Position:
    """The net amount that one account owes or is owed in a netting window.

    Exactly one of `owes` and `due` is non-zero. `account` is in the deferred unit.
    """

    account: AccountId
    owes: Amount
    due: Amount


def net_positions(pairs: Iterable[tuple[AccountId, AccountId, int]]) -> list[Position]:
    """Nets (debtor, creditor, amount) obligations into one position per account.

    Zero positions are omitted, and the rest are sorted by account id.
    """
    balances: dict[AccountId, int] = defaultdict(int)
    for debtor, creditor, amount in pairs:
        balances[debtor] -= amount
        balances[creditor] += amount
    return positions_of(balances)


def positions_of(balances: Mapping[AccountId, int]) -> list[Position]:
    """Converts signed net balances to non-zero positions, sorted by account id.

    A positive balance means that the account is owed money.
    """
    return [
        Position(account, Amount(max(0, -balance)), Amount(max(0, balance)))
        for account, balance in sorted(balances.items())
        if balance != 0
    ]


def positions_hash(
    ledger_id: LedgerId, unit: UnitId, window: int, positions: Sequence[Position]
) -> bytes:
    """Returns the hash of a netting window's net positions, which a SETTLE record must contain.

    `positions` must be sorted by account id.
    """
    content = hashlib.sha256(POSITIONS_DOMAIN + ledger_id + unit + window.to_bytes(8, "little"))
    for position in positions:
        content.update(position.account)
        content.update(position.owes.to_bytes(16, "little"))
        content.update(position.due.to_bytes(16, "little"))
    return content.digest()


def payments(positions: Sequence[Position]) -> list[tuple[AccountId, AccountId, Amount]]:
    """Returns the (debtor, creditor, amount) payments that settle the positions.

    Debtors and creditors are matched greedily in account order, so there are fewer payments than
    positions. `positions` must be sorted by account id and sum to zero.
    """
    debts = deque((position.account, position.owes) for position in positions if position.owes)
    claims = deque((position.account, position.due) for position in positions if position.due)
    made = []
    while debts and claims:
        (debtor, owed), (creditor, claimed) = debts.popleft(), claims.popleft()
        amount = min(owed, claimed)
        made.append((debtor, creditor, amount))
        if owed > amount:
            debts.appendleft((debtor, Amount(owed - amount)))
        if claimed > amount:
            claims.appendleft((creditor, Amount(claimed - amount)))
    return made
