"""Decides what each column of a payout file is, by its heading and all of its cells.

An exact heading, such as `payee`, decides alone. A heading such as `to` or `from` is a guess, which
the cells must support.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tallystick_cli.commands.payout.keys import is_date_or_number
from tallystick_cli.commands.payout.payer import Payer
from tallystick_cli.support.amount_files.columns import Column, Headings, only
from tallystick_ledger.errors import SavedTextError

REQUIRED: Final = ("key", "payee", "amount")
# `id` and `reference` are not keys, because they often stay the same from one payout to the next.
HEADINGS: Final = Headings(
    "amount",
    {
        "key": "(idempotency)?key|幂等键",
        "payee": "(payee|recipient|credit)(account)?|to(account)?|收款(人|方|账户)",
        "amount": "amount|金额",
        "payer": "(payer|debit)(account)?|from(account)?|付款(人|方|账户)",
    },
)
_GUESSED_PAYERS: Final = frozenset({"from", "debit"})


@dataclass(frozen=True, slots=True)
class Columns:
    """A file's columns by their roles. `others` may still name a unit."""

    key: Column
    payee: Column
    amount: Column
    payers: Sequence[Column]
    others: Sequence[Column]


def find_columns(
    header: Sequence[str], rows: Sequence[Sequence[str]], payer: Payer, line: int
) -> Columns:
    """Assigns the roles. `line` is the header's line number.

    Raises:
        SavedTextError: A required column is missing, or two columns could be it.
    """
    columns = HEADINGS.columns(header, rows)
    named = {role: [each for each in columns if each.role == role] for role in HEADINGS.roles}
    if missing := [role for role in REQUIRED if not named[role]]:
        raise SavedTextError(
            f"the header has no column {' or '.join(missing)}; it needs key, payee and amount, "
            "where key is a unique name for each payment, such as salary-2031-04-anna",
            line,
        )
    key = only(named["key"], line)
    payee = only(_possible_payees(named["payee"], payer), line)
    amount = only(_possible_amounts(named["amount"]), line)
    payers = [each for each in named["payer"] if _is_payer(each, payer)]
    others = [each for each in columns if each not in (key, payee, amount, *payers)]
    return Columns(key, payee, amount, payers, others)


def _possible_payees(candidates: Sequence[Column], payer: Payer) -> Sequence[Column]:
    """Drops the guesses that hold no account, or only repeat another candidate."""
    possible: list[Column] = []
    for column in sorted(candidates, key=lambda each: each.word != "payee"):
        if any(column.cells == each.cells for each in possible):
            continue
        if column.word == "payee" or any(map(payer.may_be_account, column.cells)):
            possible.append(column)
    return possible or candidates


def _possible_amounts(candidates: Sequence[Column]) -> Sequence[Column]:
    """Drops the guesses without any digit, such as `Amount in words`."""
    possible = [
        column
        for column in candidates
        if column.word == "amount" or any(re.search(r"\d", cell) for cell in column.cells)
    ]
    return possible or candidates


def _is_payer(column: Column, payer: Payer) -> bool:
    """Whether a column names who pays, and not the start of a period or a sum."""
    if column.word not in _GUESSED_PAYERS:
        return True
    if any(payer.may_be_account(x) or x.lower() in payer.book.principals for x in column.values):
        return True
    dates = (re.sub("[年月日]| UTC$", "-", cell) for cell in column.values)
    return not all(each.isascii() and is_date_or_number(each) for each in dates)
