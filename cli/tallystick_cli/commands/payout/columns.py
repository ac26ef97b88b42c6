"""Decides what each column of a payout file is, by its heading and all of its cells.

An exact heading, such as `payee`, decides alone. A heading such as `to` or `from` is a guess, which
the cells must support. `units` finds the columns that name a unit.
"""

import re
import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tallystick_cli.commands.payout.cells import NUMBER, Payer
from tallystick_cli.commands.payout.keys import is_date_or_number
from tallystick_ledger.errors import SavedTextError

REQUIRED: Final = ("key", "payee", "amount")
# Each role's headings, in lower case and without spaces or punctuation. `id` and `reference` are
# not keys, because they often stay the same from one payout to the next.
_HEADINGS: Final = {
    "key": "(idempotency)?key|幂等键",
    "payee": "(payee|recipient|credit)(account)?|to(account)?|收款(人|方|账户)",
    "amount": "amount|金额",
    "currency": "(payment|amount)?currency(code)?|ccy|curr?|währung|币种|货币",
    "unit": "(amount|金额)?(units?|单位)|scale|factor|multiplier|denomination|asset|coin|token",
    "payer": "(payer|debit)(account)?|from(account)?|付款(人|方|账户)",
}
_GUESSED_PAYERS: Final = frozenset({"from", "debit"})
_QUANTITY_HEADING: Final = re.compile("quantity|qty|usage|^count$|tokens|hours|menge|数量|用量")
_TEXT_HEADING: Final = re.compile("note|memo|comment|descr|remark|message|purpose|name|备注|说明")


@dataclass(frozen=True, slots=True, eq=False)
class Column:
    """A heading, with one cell for each row. The cell is empty if the row is too short."""

    index: int
    heading: str
    cells: Sequence[str]

    @property
    def word(self) -> str:
        """The heading in lower case, without spaces or punctuation."""
        return _word(self.heading)

    @property
    def role(self) -> str:
        return role_of(self.heading)

    @property
    def is_free_text(self) -> bool:
        return bool(_TEXT_HEADING.search(self.word))

    @property
    def is_quantity(self) -> bool:
        has_numbers = bool(self.values) and all(map(NUMBER.fullmatch, self.values))
        return has_numbers and bool(_QUANTITY_HEADING.search(self.word))

    @property
    def values(self) -> set[str]:
        """The distinct cells that are not empty."""
        return set(self.cells) - {""}


@dataclass(frozen=True, slots=True)
class Columns:
    """A file's columns by their roles. `others` may still name a unit."""

    key: Column
    payee: Column
    amount: Column
    payers: Sequence[Column]
    others: Sequence[Column]


def role_of(heading: str) -> str:
    """Returns the role that a heading suggests, or "" for any other heading."""
    word = _word(heading)
    for role, pattern in _HEADINGS.items():
        if re.fullmatch(pattern, word):
            return role
    text = unicodedata.normalize("NFKC", heading).strip()
    has_remark = re.match(r"(amount|金额)[\W_]", text, re.IGNORECASE) and re.search(r"\D$", text)
    return "amount" if has_remark else ""


def find_columns(
    header: Sequence[str], rows: Sequence[Sequence[str]], payer: Payer, line: int
) -> Columns:
    """Assigns the roles. `line` is the header's line number.

    Raises:
        SavedTextError: A required column is missing, or two columns could be it.
    """
    columns = [
        Column(index, heading.strip(), [cell_at(row, index) for row in rows])
        for index, heading in enumerate(header)
    ]
    named = {role: [each for each in columns if each.role == role] for role in _HEADINGS}
    if missing := [role for role in REQUIRED if not named[role]]:
        raise SavedTextError(
            f"the header has no column {' or '.join(missing)}; it needs key, payee and amount, "
            "where key is a unique name for each payment, such as salary-2031-04-anna",
            line,
        )
    key = _only(named["key"], line)
    payee = _only(_possible_payees(named["payee"], payer), line)
    amount = _only(_possible_amounts(named["amount"]), line)
    payers = [each for each in named["payer"] if _is_payer(each, payer)]
    others = [each for each in columns if each not in (key, payee, amount, *payers)]
    return Columns(key, payee, amount, payers, others)


def cell_at(row: Sequence[str], index: int) -> str:
    return row[index].strip() if index < len(row) else ""


def _word(heading: str) -> str:
    return re.sub(r"[\W_]", "", unicodedata.normalize("NFKC", heading).lower())


def _only(candidates: Sequence[Column], line: int) -> Column:
    first, *rest = candidates
    if rest:
        raise SavedTextError(
            f"both {first.heading!r} and {rest[0].heading!r} could be the {first.role}; rename "
            "one of them",
            line,
        )
    return first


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
