"""Checks that a payout file's amounts are in the paying account's unit.

| where a unit appears | effect |
|---|---|
| a title above the header | must be the account's unit |
| the amount's heading or cell | must be the account's unit, and states it |
| a column `currency` or `Amount in`, or a column `unit` that is about money | the same |
| `invoice ccy` beside `invoice total` | a notice, unless a foreign total equals its row's amount |
| a label: a heading such as `team`, or only codes such as PHP and CAD | a notice |
| any other column of currencies | must be the account's unit, unless the row's unit is stated |
"""

import re
import unicodedata
from collections import Counter
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.prices.table_units import label_units, title_units
from tallystick.texts.amounts import symbols_in
from tallystick_cli.commands.payout.cells import NUMBER, SCALE, Payer, quote
from tallystick_cli.commands.payout.columns import Column, Columns
from tallystick_ledger.errors import SavedTextError

_AMOUNT_AND_REMARK: Final = re.compile(
    r"(?:amount|金额)[\s_(\[:,/*-]*(?:in\b[\s_]*)?(.*?)[\s)\]:*]*", re.IGNORECASE
)
# Under such a heading, one cell that mentions a currency or looks like a symbol is enough.
_CURRENCY_HEADING: Final = re.compile(
    "currenc|ccy|^(asset|token|coin)(code|symbol)?$|denom|devise|divisa|mone[dt]a|moeda|[vw]aluta"
    "|w(ä|ae?)hrung|валюта|[币幣]|通貨|통화"
)
_CURRENCY_WORD: Final = re.compile("currency(code)?|ccy|curr?$|w(ä|ae?)hrung|币种|货币")
# `invoice ccy` belongs to `invoice total`, but not to `invoice number` or `invoice fee`.
_TOTAL_WORD: Final = re.compile("(sub|grand)?total(amount)?|amount|amt|sum|value|betrag|金额|总额")
_KIND_OF_SUM: Final = re.compile("fees?|tax|price|cost")
# These subjects mean the payment itself.
_OWN_SUBJECT: Final = re.compile("amount|pa[iy]|source|transfer|settle|remit|sen[dt]|debit|account")
_SUM: Final = re.compile(r"\D{0,5}[0-9][0-9.,'\s]*\D{0,5}")
_GROUPED_NUMBER: Final = re.compile(r"[0-9]+((,[0-9]{2,3})*,[0-9]{3})?(\.[0-9]+)?")
_HEADING_WORD: Final = re.compile(r"[A-Z]+(?![^\W\d_A-Z])|[^\W\d_][^\W\d_A-Z]*")
# Matched against each word of a heading.
_MONEY_STEM: Final = re.compile(
    "(re|pre|un|sub)?(pay|paid|paie|fund|total|amount|charge)|money|cash|settle|remit|transfer"
    "|send|receiv|disburs|reimburs|bill|invoic|salar|wage|credit|debit|account|wallet|bank|source"
    "|target|destination|tender|fiat|crypto|asset|token|coin|unit|unidad|symbol|ticker|forex"
    "|exchange|value|pric|cost|balance|bonus|reward|commission|compensat|earn|expens|deposit"
    "|withdraw|quot|income|revenue|royalt|monnaie|valuut|m[eě]na$|pag[ao]|montant|importe"
    "|(amt|sum|summe|fee|tax|net|gross|sent|wire|iso|fx|curr?|crcy|owed|due|in|as)s?$"
    "|.*(pay|paid|amount|curr?$)|(curr?|iso)code"
    "|(para|uang|waers|whg)$|.*(zahl|geld|einheit|betrag|плат|сумм|[付款钱額额払]|结算|[单単單]位)"
)
# A label has such a heading, or only codes that often mean something else.
_LABEL_HEADING: Final = re.compile(
    "(sales|business)?(team|region|department|dept|division|group|project|campaign|skill|language"
    "|badge)(s|name|type)?"
)
_LABEL_CODES: Final = frozenset({"PHP", "CAD", "CRC", "SDG", "SOS"})
# These headings say nothing about their column.
_VAGUE_HEADING: Final = re.compile(
    "([a-z]|unnamed|column|col|field|spalte|列|to|from|code|rate)?[0-9]*"
)
_QUANTITY_HEADING: Final = re.compile("quantity|qty|usage|^count$|tokens|hours|menge|数量|用量")
_SCALE_HEADING: Final = re.compile("^units$|scale|denom|^(amount|金额)(in|type|units?|单位)$")
_IN_WORDS_HEADING: Final = re.compile("words|text|大写")
_SYMBOL: Final = re.compile(r"[A-Z]{3,8}")
# Under the heading `unit`, these are the amount's unit.
_MONEY_WORD: Final = re.compile(
    r"[分角厘]|积分|.*\b(credit|point|coin|bitcoin|sat|satoshi|g?wei|step)s?", re.IGNORECASE
)
# So are these, unless they are next to a quantity: CRD, kUSD, 1000, tokens.
_MAY_BE_MONEY: Final = re.compile(r"\S*[A-Z]{3}|[!-~]{1,3}|[0-9.,' ]+|[千万]|(?i:.*tokens?)")
_PLACEHOLDER: Final = re.compile(r"[-?/. ]*|n/?a|none|null|tbd", re.IGNORECASE)
# A column of currencies has few distinct cells, so only the most common ones are classified.
_MAX_DISTINCT_CELLS: Final = 200
# Beside its codes, it can have this many distinct remarks, such as `ditto`, in any number of rows.
_MAX_REMARKS: Final = 3
# The ledger is asked about a column's unknown symbols only if they are this few.
_MAX_ASKED_SYMBOLS: Final = 4


def check_titles(titles: Sequence[str], payer: Payer) -> None:
    """Raises `SavedTextError` if a line above the header names another unit."""
    symbol = payer.unit.symbol
    for line, title in enumerate(titles, 1):
        units = {word for word in re.findall(r"\w+", title) if word in payer.book.units}
        currencies = title_units(title).currencies | {(each,) for each in units}
        if SCALE.search(title) or any(symbol not in each for each in currencies):
            raise SavedTextError(
                f"the title may mean another unit than {symbol}; give the amounts in {symbol}, "
                "and delete the title",
                line,
            )


class UnitCheck:
    """Finds the columns that name a unit, and checks rows against them.

    Attributes:
        ignored: The columns that have no effect on any payment.
        unrelated: The ignored columns that seem to name currencies.

    Raises:
        SavedTextError: The amount's heading, in line `header_line`, names another unit.
    """

    def __init__(self, columns: Columns, payer: Payer, header_line: int) -> None:
        self._payer, self._symbol, self._amount = payer, payer.unit.symbol, columns.amount
        self._by_word = {each.word: each for each in columns.others}
        self._heading_units = self._units_in_heading(header_line)
        self._own = [each for each in columns.others if self._is_own_unit(each, columns.others)]
        rest = [each for each in columns.others if each not in self._own]
        is_stated = self._heading_units == {self._symbol}
        currencies = [] if is_stated else [*filter(self._holds_currencies, rest)]
        self._totals = [(x, total) for x in currencies for total in _totals_of(x, rest)]
        paired = [currency for currency, _ in self._totals]
        self.unrelated = [x for x in currencies if x in paired or self._is_label(x)]
        self._currencies = [each for each in currencies if each not in self.unrelated]
        self.ignored = [each for each in rest if each not in self._currencies]

    def check(self, row: int) -> None:
        """Raises `InvalidArgument` if the row at this index may be in another unit."""
        stated = self._stated_units(row)
        if stated == {self._symbol}:
            return
        amount = _readings(self._amount.cells[row]) if self._totals else set()
        # An amount that equals a foreign total has not been converted.
        unconverted = [x for x, total in self._totals if amount & _readings(total.cells[row])]
        for column in (*self._currencies, *unconverted):
            cell = column.cells[row]
            units = self._mentioned_units(cell)
            if self._symbol in units or _PLACEHOLDER.fullmatch(cell):
                continue
            if stated and units and not stated & units:  # $ rules out CNY, but not CAD
                continue
            raise InvalidArgument(
                f"The column {quote(column.heading)} says {quote(cell)}, but the paying account "
                f"holds {self._symbol}.",
                advice=f"Use one file for each unit. If the amounts are in {self._symbol}, change "
                f"their heading to: amount ({self._symbol})",
            )

    def _units_in_heading(self, line: int) -> frozenset[str]:
        heading = unicodedata.normalize("NFKC", self._amount.heading)
        match = _AMOUNT_AND_REMARK.fullmatch(heading)
        remark = match[1] if match else heading
        units = self._payer.units_in(remark)
        if remark and self._symbol not in units:
            raise SavedTextError(
                f"the heading {heading!r} may mean another unit than {self._symbol}; give the "
                f"amounts in {self._symbol}, under the heading amount",
                line,
            )
        return units

    def _stated_units(self, row: int) -> frozenset[str]:
        """Returns the symbols that fit all statements of a row's unit, or none without any."""
        statements = [self._own_cell(column, row) for column in self._own]
        if self._currencies and self._symbol in symbols_in(self._amount.cells[row]):
            statements.append(self._symbol)
        stated = self._heading_units
        for statement in filter(None, statements):
            units = self._payer.units_in(statement)
            if self._symbol not in units:
                raise other_unit_error(statement, self._payer)
            stated = stated & units if stated else units
        return stated

    def _own_cell(self, column: Column, row: int) -> str:
        """Returns a row's unit. A cell such as `source` refers to the column `sourceCurrency`."""
        cell = column.cells[row]
        if cell and (referred := self._by_word.get(f"{cell.lower()}currency")):
            return referred.cells[row] or cell
        return "" if cell.lower() == "source" else cell  # the source is the paying account

    def _is_own_unit(self, column: Column, others: Sequence[Column]) -> bool:
        """Whether a column is the amount's unit, and not that of a quantity such as GPU hours."""
        if column.role == "currency":
            return True
        if column.role == "unit":
            return self._is_about_money(column, others)
        cells = _common_cells(column)
        if _IN_WORDS_HEADING.search(column.word):
            return column.role == "amount" and any(map(SCALE.fullmatch, cells))
        if column.role == "amount":
            return bool(cells)
        if not _SCALE_HEADING.search(column.word):
            return False
        # Plain currencies are left to `_holds_currencies`, and `500 credits` is a quantity.
        names = [x for x in cells if SCALE.search(x) or not re.match("[1-9]", x)]
        return any(self._is_denomination(x) for x in names if not self._payer.units_in(x))

    def _is_about_money(self, unit: Column, others: Sequence[Column]) -> bool:
        cells = _common_cells(unit)
        if any(self._is_denomination(cell) or self._mentioned_units(cell) for cell in cells):
            return True
        follows_amount = unit.index == self._amount.index + 1
        neighbors = (each for each in others if abs(each.index - unit.index) == 1)
        if not follows_amount and any(map(is_quantity, neighbors)):
            return False
        return any(map(_MAY_BE_MONEY.fullmatch, cells))

    def _is_denomination(self, cell: str) -> bool:
        """Whether a cell is like `cents`, `credits` or `kUSD`, unlike `million tokens`."""
        has_scale = SCALE.search(cell) and "token" not in cell.lower()
        ends_in_code = cell.upper().endswith(self._symbol) or (
            _SYMBOL.fullmatch(cell[-3:]) and self._payer.units_in(cell[-3:])
        )
        return bool(has_scale or ends_in_code or _MONEY_WORD.fullmatch(cell))

    def _holds_currencies(self, column: Column) -> bool:
        cells = _common_cells(column)
        if _CURRENCY_HEADING.search(column.word):
            names = [cell for cell in cells if not NUMBER.fullmatch(cell)]
            if any(self._mentioned_units(each) or _SYMBOL.fullmatch(each) for each in names):
                return True
        known = [cell for cell in cells if self._payer.units_in(cell)]
        if len(cells) <= _MAX_ASKED_SYMBOLS and all(map(_SYMBOL.fullmatch, cells)):
            known += filter(self._payer.ledger_has_unit, cells.keys() - known)
        if self._symbol in known and all(x in known or _SYMBOL.fullmatch(x) for x in cells):
            return True
        has_other_code = any(_SYMBOL.fullmatch(each) for each in known if each != self._symbol)
        if has_other_code and len(cells) - len(known) <= _MAX_REMARKS and not column.is_free_text:
            return True
        return 2 * sum(cells[each] for each in known) > sum(cells.values())

    def _is_label(self, column: Column) -> bool:
        """Whether a column's cells only happen to be currencies, like the teams PHP and CAD."""
        if _VAGUE_HEADING.fullmatch(column.word) or self._mentioned_units(column.heading):
            return False
        if _CURRENCY_HEADING.search(column.word) or _SCALE_HEADING.search(column.word):
            return False
        words = _HEADING_WORD.findall(unicodedata.normalize("NFKC", column.heading))
        if any(_MONEY_STEM.match(word.lower()) for word in (*words, column.word)):
            return False
        codes = {cell.upper() for cell in column.values if not _PLACEHOLDER.fullmatch(cell)}
        if not (codes <= _LABEL_CODES or _LABEL_HEADING.fullmatch(column.word)):
            return False
        return not any(
            self._symbol in cell.upper()
            or self._symbol in self._mentioned_units(cell)
            or SCALE.search(cell)
            for cell in column.values
        )

    def _mentioned_units(self, cell: str) -> frozenset[str]:
        """Returns the symbols that a cell stands for, also in a text such as `Chinese yuan`."""
        if units := self._payer.units_in(cell) or self._payer.units_in(cell.upper()):
            return units
        # Words around a sign can change its meaning, as in `Jamaican dollar` and `USD cents`.
        currencies = label_units(cell).currencies
        if currencies == {(self._symbol,)} and not SCALE.search(cell):
            return frozenset({self._symbol})
        return frozenset[str]().union(*currencies) - {self._symbol}


def other_unit_error(unit: str, payer: Payer) -> InvalidArgument:
    return InvalidArgument(
        f"The amount is in {quote(unit)}, but the paying account holds {payer.unit.symbol}.",
        advice="Use one file for each unit. Rename a column that is not the amount's unit.",
    )


def _totals_of(currency: Column, others: Sequence[Column]) -> Iterator[Column]:
    """Yields the columns such as `invoice total` that belong to a column such as `invoice ccy`.

    The headings must share a subject, here `invoice`, and the total's cells must be amounts.
    """
    subject = _CURRENCY_WORD.sub("", currency.word)
    # The heading needs both a currency word and a subject other than the payment itself. Otherwise
    # the column may be the currency of the amount to pay.
    if subject in {"", currency.word} or _OWN_SUBJECT.search(subject):
        return
    for column in (each for each in others if subject in each.word):
        rest, cells = column.word.replace(subject, "", 1), _common_cells(column)
        # A heading that is only the subject must itself name an amount, as `fee` beside `fee ccy`.
        is_its_sum = _TOTAL_WORD.fullmatch(rest) if rest else _KIND_OF_SUM.fullmatch(subject)
        if is_its_sum and cells and all(map(_SUM.fullmatch, cells)):
            yield column


def _readings(cell: str) -> set[Decimal]:
    """Returns the numbers that a cell can mean, with a decimal point or a decimal comma."""
    text = re.sub("[^0-9.,]", "", unicodedata.normalize("NFKC", cell)).rstrip(".,")
    texts = [f"0{text}", text.lstrip(".,")]  # a first point can also end a symbol, as in Fr.50
    texts += [each.translate(str.maketrans(",.", ".,")) for each in texts]
    return {Decimal(x.replace(",", "")) for x in texts if _GROUPED_NUMBER.fullmatch(x)}


def _common_cells(column: Column) -> dict[str, int]:
    """Returns how often each cell occurs, without placeholders such as `n/a`."""
    counts = Counter(column.cells).most_common(_MAX_DISTINCT_CELLS)
    return {cell: count for cell, count in counts if not _PLACEHOLDER.fullmatch(cell)}


def is_quantity(column: Column) -> bool:
    if not _QUANTITY_HEADING.search(column.word):
        return False
    return bool(column.values) and all(map(NUMBER.fullmatch, column.values))
