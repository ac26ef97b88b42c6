"""Imports a seller's own price table from CSV or TOML.

A table has one row or section per model:

    model;input;output            ["acme-large"]
    acme-large;1,50;6             input = 1.50
                                  output = 6

Or it has one row per price, with the columns `model,meter,price,per`, which can name any meter.

Prices are per million tokens, unless a heading, a unit column, the price itself or a declaration
(see `texts.free_text`) states another scale, in which case they are converted exactly. `Seller`
supplies the provider and the default currency. Unlike a public catalog, a table is imported
entirely or not at all, since its owner can fix it. Anything ambiguous is an error with a line
number.

Numbers are parsed like other amounts (`tallystick.texts.amounts`), except that `1.500` is ambiguous
in a table with decimal commas or semicolon delimiters. Zero is rejected, because spreadsheets
produce it for formulas over empty cells; write `free` instead.

Cached tokens without their own price cost the same as other input tokens, and the meters in
`meters.DOCUMENTED` are billed like their parents.
"""

import hashlib
import re
import unicodedata
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

from tallystick.errors import InvalidArgument
from tallystick.prices.catalog import PriceCatalog
from tallystick.prices.errors import LineRefused
from tallystick.prices.import_helpers import TOKENS, Draft, doubt_of, nearest_priced
from tallystick.prices.import_report import Action, ImportReport, Reason
from tallystick.prices.json_numbers import Literal, parse_number
from tallystick.prices.ledger_records import BOOK_EXPONENT
from tallystick.prices.limits import MAX_LABEL_CHARACTERS
from tallystick.prices.meter_rows import check_columns, read_meter_row
from tallystick.prices.meters import DOCUMENTED, Meter
from tallystick.prices.price_lines import LineFlag, PriceLine
from tallystick.prices.rate_card import Card
from tallystick.prices.rates import RATE_EXPONENT, Rate
from tallystick.prices.table_headings import Heading, Role, parse_header, parse_heading
from tallystick.texts.amounts import format_amount, parse_amount
from tallystick.texts.csv_tables import CsvTable, read_csv
from tallystick.texts.free_text import Remark, read_remarks, split_remarks
from tallystick.texts.table_units import (
    DOLLAR,
    MILLION,
    NOT_WHOLE,
    YEN_SIGN,
    Currency,
    Units,
    declared_units,
    label_units,
    mentions_other_units,
    price_units,
)
from tallystick_ledger.config.toml_json_parsing import parse_toml, toml_error
from tallystick_ledger.errors import SavedTextError

NAME: Final = "table"
_FREE: Final = frozenset({"free", "免费"})
_DASHES: Final = frozenset({"-", "--", "\N{EN DASH}", "\N{EM DASH}", "\N{EM DASH}" * 2, "/"})
_NOT_APPLICABLE: Final = frozenset({"n/a", "na", "不支持", "无"})
_TOTALS: Final = frozenset({"total", "totals", "sum", "summe", "合计", "总计"})
_PRICED: Final = frozenset({Role.PRICE, Role.AMOUNT})
_RATE: Final = re.compile(r"(?i)[\s(]per\s|每")
_TOML_COMMENT: Final = re.compile(r"""(?:[^#"']|"(?:[^"\\]|\\.)*"|'[^']*')*#(.*)""")
# For each supported scale, the power of ten that converts a price to nano-units per million tokens.
_EXPONENTS: Final = {10**power: BOOK_EXPONENT + 6 - power for power in range(10)}
_STATE_SCALE: Final = (
    "prices are per million tokens by default, so state the scale of each price in its heading, "
    "as in 'input per 1K tokens' or 'input per 1M tokens'"
)
# 3K is a magnitude, not 3 of a unit called K
_MAGNITUDE: Final = re.compile(r"[0-9] ?[KME]\b|[0-9]E[0-9]")
_SYMBOL: Final = re.compile("[A-Z][A-Z0-9._-]*")
_DECIMAL_COMMA: Final = re.compile(r"\D*[0-9. ]*(?:\b0,[0-9]+|,[0-9]{1,2}|,[0-9]{4,})\D*")
_MAYBE_THOUSANDS: Final = re.compile(r"\D*[1-9][0-9]{0,2}\.[0-9]{3}\D*")
# Meters that are billed like their parent if the table has no price for them.
_PARTS: Final = (*DOCUMENTED, Meter.CACHE_READ, Meter.CACHE_WRITE)

# Scientific notation, as spreadsheets write small numbers: 5E-05.
_SCIENTIFIC: Final = re.compile(r"[0-9](?:[.,][0-9]+)?[eE][+-]?[0-9]{1,2}")

_PRICE: Final = re.compile(rf"[-+]?[0-9.][0-9.,' ]*([A-Z]{{3,}}|[eE]\S+)?|(?i:{'|'.join(_FREE)})")

_Complain = Callable[[str, str], SavedTextError]


@dataclass(frozen=True, slots=True)
class Seller:
    """The provider name and default unit for a price table."""

    provider: str = "own"
    unit: str = "USD"


@dataclass(frozen=True, slots=True)
class _CurrencyAndScale:
    """The currency and scale (such as per 1M tokens) that one part of a price table states, and a
    function that builds errors for that part.
    """

    units: Units
    error: Callable[[str], SavedTextError]
    is_in_table: bool = True


@dataclass(frozen=True, slots=True)
class _ModelRow:
    """One model's row in a price table.

    `complain` builds an error from a heading (or "") and a message. `labels` are the row's cells
    that state a unit. `quantity` is the cell `per`.
    """

    model: str
    cells: Mapping[Meter, str]
    complain: _Complain
    headings: Mapping[Meter, _CurrencyAndScale]
    labels: Sequence[_CurrencyAndScale] = ()
    quantity: int | None = None


@dataclass(frozen=True, slots=True)
class _PriceCell:
    """One price cell with the currency and scale labels that apply to it, most general first."""

    row: _ModelRow
    meter: Meter
    number: str
    labels: Sequence[_CurrencyAndScale]


@dataclass(slots=True)
class _PriceTable:
    """A parsed price table, before its currency and scale (such as per 1M tokens) are determined.

    `has_commas` means it appears to use decimal commas. `labels` apply to all prices. `free_text`
    has an error factory for each text that is ignored only if the table states its units.
    """

    unit: str
    has_commas: bool = False
    labels: list[_CurrencyAndScale] = field(default_factory=list)
    free_text: list[Callable[[str], SavedTextError]] = field(default_factory=list)
    rows: list[_ModelRow] = field(default_factory=list)

    def add_remarks(self, remarks: Sequence[Remark]) -> None:
        for remark in remarks:
            error = partial(_csv_error_factory(remark.line), f"the text {remark.text[:80]!r}")
            if remark.declares is not None:
                self.labels.append(_CurrencyAndScale(remark.declares, error, is_in_table=False))
            if remark.needs_stated_units:
                self.free_text.append(error)

    def read_note(
        self, text: str, error: Callable[[str], SavedTextError]
    ) -> list[_CurrencyAndScale]:
        """Returns a note's label if it is nothing but a unit. Otherwise the note sets none."""
        if units := declared_units(text, [self.unit]):
            return [_CurrencyAndScale(units, error)]
        if mentions_other_units(text, self.unit):
            self.free_text.append(error)
        return []


def is_table(text: str) -> bool:
    """Returns whether `text` is a CSV or TOML table rather than a JSON catalog."""
    start = text.lstrip()
    return not start.startswith("{") and (not start.startswith("[") or _is_toml(text))


def import_table(text: str, seller: Seller | None = None) -> PriceCatalog:
    """Parses a CSV or TOML price table into a catalog with one rate card.

    Raises:
        SavedTextError: The table is invalid or ambiguous. The error gives the location.
    """
    seller = seller or Seller()
    text = unicodedata.normalize("NFC", text)
    table = (_from_toml if _is_toml(text) else _from_csv)(text, seller.unit)
    digest = hashlib.sha256(text.encode()).hexdigest()
    prices = [price for row in table.rows for price in _prices(row, table)]
    unit = _currency(prices, seller, is_chinese="输入" in text)
    _check_free_text(prices, table, unit, is_toml=_is_toml(text))
    _check_scales(prices)
    models: dict[str, list[_PriceCell]] = {}
    for price in prices:
        models.setdefault(price.row.model, []).append(price)
    report = ImportReport(NAME, digest, len(models), len(models), cards=1)
    lines: list[PriceLine] = []
    for model, cells in models.items():
        complain = cells[0].row.complain
        drafts = [_convert_price(price, table, unit) for price in cells]
        tokens = {each.meter for each in drafts if each.meter.group in TOKENS}
        if tokens and Meter.INPUT not in tokens:
            raise complain("", "has no price for input; write free if it costs nothing")
        for price, draft in zip(cells, drafts, strict=True):
            if reason := _doubt(price, draft, unit):
                report.note(Action.FLAGGED, reason, model, draft.what, draft.literal, draft.price)
        try:
            lines += _to_price_lines(model, drafts)
        except LineRefused as error:
            reason_text = error.message.removesuffix(".")
            raise complain("", f"is not a valid price line: {reason_text}") from error
    report.lines = report.token_prices = report.exact_token_prices = len(lines)
    return PriceCatalog(NAME, (Card(seller.provider, unit, tuple(lines)),), report)


def _doubt(price: _PriceCell, draft: Draft, unit: str) -> Reason | None:
    """Returns why a price may not be what its seller meant, or None.

    A million is the usual quantity only of tokens, so any other meter must state its own.
    """
    own_labels = price.row.headings[price.meter], price.labels[-1]
    is_stated = price.row.quantity or any(each.units.scales for each in own_labels)
    if draft.price and not is_stated and price.meter.group not in TOKENS:
        return Reason.NO_QUANTITY
    return doubt_of(draft) if unit == draft.unit else None


def _prices(row: _ModelRow, table: _PriceTable) -> Iterator[_PriceCell]:
    for meter, cell in row.cells.items():
        units = price_units(cell)
        if not _SCIENTIFIC.fullmatch(units.rest) and re.search("[0-9]", units.rest):
            symbols = {(each,) for each in _SYMBOL.findall(units.rest)}  # the seller's own unit
            rest = _SYMBOL.sub("", units.rest).strip()
            is_number = re.fullmatch("[0-9.,' ]+", rest) and not _MAGNITUDE.search(units.rest)
            if symbols and is_number:
                units = replace(units, currencies=units.currencies | symbols, rest=rest)
        own = _CurrencyAndScale(units, partial(row.complain, meter.label))
        yield _PriceCell(
            row, meter, units.rest, (*table.labels, row.headings[meter], *row.labels, own)
        )


def _declared_scale(price: _PriceCell) -> tuple[int, _CurrencyAndScale] | None:
    """Returns a price's scale (such as per 1K tokens) and the label that declares it, or None."""
    found: tuple[int, _CurrencyAndScale] | None = None
    for label in price.labels:
        for scale in sorted(label.units.scales):
            if scale not in _EXPONENTS and price.row.quantity is None:
                raise label.error(
                    f"is {_format_scale(scale)}; convert the prices to per million tokens, or use "
                    "the columns model, meter, price and per"
                )
            if found is not None and found[0] != scale:
                raise label.error(
                    f"is {_format_scale(scale)}, but also {_format_scale(found[0])}; remove one"
                )
            found = scale, label
    return found


def _check_free_text(
    prices: Sequence[_PriceCell], table: _PriceTable, unit: str, *, is_toml: bool
) -> None:
    """Rejects free text unless the table itself states the currency and scale of each price."""
    for price in prices if table.free_text else ():
        stated = [label.units for label in price.labels if label.is_in_table]
        is_stated = any(x.scales for x in stated) and any(x.currencies for x in stated)
        if not is_stated and price.number.casefold() not in _FREE:
            example = f"{unit} per 1M tokens"
            cure = f"state them in each price heading, as in '{price.meter.label} ({example})'"
            if is_toml:
                cure = f'state them at the top, as in unit = "{example}"'
            elif price.row.quantity:
                cure = f"write the heading 'price ({unit})'"
            raise table.free_text[0](
                f"may give a currency or scale, and the table does not state both; {cure}, or "
                "delete the text"
            )


def _check_scales(prices: Sequence[_PriceCell]) -> None:
    """Rejects a price without a scale beside one whose scale is not the default."""
    declared = [_declared_scale(price) for price in prices]
    unusual = next((each for each in declared if each and each[0] != MILLION), None)
    for price, found in zip(prices, declared, strict=True):
        if unusual is not None and found is None and price.number.casefold() not in _FREE:
            where = f"{price.meter.label} of {price.row.model}"
            raise unusual[1].error(
                f"is {_format_scale(unusual[0])}, but {where} has no scale; {_STATE_SCALE}"
            )


def _format_scale(scale: int) -> str:
    if not scale:
        return "per something other than tokens"
    return {1: "per token", MILLION: "per million tokens"}.get(scale, f"per {scale:,} tokens")


def _currency(prices: Sequence[_PriceCell], seller: Seller, *, is_chinese: bool) -> str:
    """Returns the table's single currency, which defaults to the seller's unit."""
    labels = [label for price in prices for label in price.labels]
    possible: Currency = ()
    source: _CurrencyAndScale | None = None
    for label in labels:
        for currency in sorted(label.units.currencies):
            if currency == NOT_WHOLE:
                raise label.error(f"is in {currency[0]}; convert to whole units, like USD")
            common = tuple(each for each in currency if not possible or each in possible)
            if not common:
                raise label.error(f"is in {currency[0]}, and others are in {possible[0]}")
            possible, source = common, source or label
    if source is None:
        return seller.unit
    return _resolve_sign(possible, source, seller, is_chinese=is_chinese)


def _resolve_sign(
    possible: Currency, source: _CurrencyAndScale, seller: Seller, *, is_chinese: bool
) -> str:
    """Resolves an ambiguous currency sign, such as `$` or `¥`, to a currency code."""
    candidates: Currency
    if possible == DOLLAR:  # USD price lists are common even in countries that use other dollars
        candidates = ("USD", seller.unit) if seller.unit in DOLLAR[1:] else ("USD",)
    elif seller.unit in possible:
        candidates = (seller.unit,)
    else:
        is_yuan = possible[0] == "CNY" and (possible != YEN_SIGN or is_chinese)
        candidates = possible[:1] if is_yuan else possible
    if len(candidates) > 1:
        codes = " or ".join(candidates)
        raise source.error(f"has an ambiguous currency sign; write {codes}")
    return candidates[0]


def _convert_price(price: _PriceCell, table: _PriceTable, unit: str) -> Draft:
    """Converts a price cell to billionths of the currency unit per million tokens."""
    meter, number = price.meter, price.number
    cell, error = price.row.cells[meter], price.labels[-1].error
    if number.casefold() in _FREE:
        return Draft(meter.label, cell, meter, 0)
    if table.has_commas and _MAYBE_THOUSANDS.fullmatch(number):
        raise error(
            f"is {cell!r}, which is ambiguous in a table with decimal commas; write 1500 or 1,50"
        )
    declared = _declared_scale(price)
    scale = MILLION if declared is None else declared[0]
    is_rate = scale != MILLION and (price.row.quantity or meter.group not in TOKENS)
    exponent = RATE_EXPONENT if is_rate else _EXPONENTS[scale]
    try:
        parsed = parse_amount(_without_exponent(number, exponent), {unit: exponent}, unit=unit)
    except InvalidArgument as cause:
        raise error(f"is not a valid price: {cause.message.removesuffix('.')}") from cause
    if not parsed.steps:
        raise error("is 0; write free if it costs nothing")
    if not is_rate:
        return Draft(meter.label, cell, meter, parsed.steps)
    rate = Rate(parsed.steps, scale)
    try:
        return Draft(meter.label, cell, meter, rate.per_million(BOOK_EXPONENT, unit), rate=rate)
    except InvalidArgument as cause:
        raise error(f"is too precise. {cause.message} {cause.advice.removesuffix('.')}") from cause


def _is_missing(meter: Meter, cell: str) -> bool:
    """Returns whether a cell is empty or has a placeholder such as a dash.

    For input and output, n/a means unknown and does not count as missing.
    """
    is_optional = meter not in {Meter.INPUT, Meter.OUTPUT}
    return not cell or cell in _DASHES or (is_optional and cell.casefold() in _NOT_APPLICABLE)


def _unit_label(text: str, error: Callable[[str], SavedTextError]) -> _CurrencyAndScale:
    """Parses the currency or scale in a unit column or key, such as `usd`, `1K tokens` or
    `EUR/1M`.
    """
    is_one_token = re.fullmatch(r"(?i)1|(?:1 )?tokens?", text)
    units = label_units("per token" if is_one_token else text)
    symbol = units.rest.strip(" /").upper()
    if symbol in {"K", "M"} or re.match("[0-9]", symbol):
        units = label_units(f"per {text}" if "tok" in text.lower() else f"per {text} tokens")
    elif not units.is_only_units and not units.currencies and _SYMBOL.fullmatch(symbol):
        units = Units(units.scales, frozenset({(symbol,)}))
    if not units.is_only_units or not (units.scales or units.currencies):
        raise error(f"is an unknown unit: {text!r}; write a currency or scale, like USD per 1M")
    return _CurrencyAndScale(units, error)


def _without_exponent(cell: str, exponent: int) -> str:
    """Rewrites a number in scientific notation as a plain decimal."""
    found = parse_number(Literal(cell.replace(",", "."))) if _SCIENTIFIC.fullmatch(cell) else None
    steps = None if found is None else found.scaled(exponent)
    return cell if steps is None else format_amount(steps, "", exponent)


def _to_price_lines(model: str, drafts: list[Draft]) -> Iterator[PriceLine]:
    for draft in drafts:
        price = draft.price or 0
        flags = LineFlag.ANY if price else LineFlag.ANY | LineFlag.FREE
        yield PriceLine(model, draft.meter, price, flags=flags, rate=draft.rate)
    priced = frozenset(draft.meter for draft in drafts)
    for part in _PARTS:
        whole = None if part in priced else nearest_priced(part, priced)
        if whole is not None:
            flags = LineFlag.ANY | LineFlag.SAME_AS
            yield PriceLine(model, part, 0, flags=flags, same_as=whole)


# --- TOML


def _is_toml(text: str) -> bool:
    lines = (line.strip() for line in text.split("\n"))
    first = next((line for line in lines if line and not line.startswith("#")), "")
    return bool(re.match(r"""\[["'\w][^\[{]*\]\s*(#.*)?$|[\w"'.-]+\s*=\s*[^,;|\s]""", first))


def _from_toml(text: str, unit: str) -> _PriceTable:
    table = _PriceTable(unit)
    table.add_remarks([*_toml_comments(text, unit)])
    for model, prices in parse_toml(text, parse_float=str).items():
        if model in {"unit", "currency", "per"} and isinstance(prices, str | int):
            table.labels.append(
                _unit_label(str(prices).strip(), partial(toml_error, text, [model]))
            )
            continue
        if not isinstance(prices, dict):
            raise toml_error(
                text, [model], "is not a model; write a [section] for each model, or a unit setting"
            )
        table.rows.append(_toml_row(text, model, prices, table))
    if not table.rows:
        raise SavedTextError("the price list has no models")
    return table


def _toml_row(text: str, model: str, values: Mapping[str, object], table: _PriceTable) -> _ModelRow:
    cells, headings, labels = (
        dict[Meter, str](),
        dict[Meter, _CurrencyAndScale](),
        list[_CurrencyAndScale](),
    )
    for key, value in values.items():
        error, heading = partial(toml_error, text, [model, key]), parse_heading(key)
        if isinstance(value, dict):
            raise error(f'has a point in its name; write ["{model}.{key}"]')
        if heading.meter in headings:
            raise error("has the same meaning as another one")
        if heading.meter is not None:
            headings[heading.meter] = _CurrencyAndScale(heading.units, error)
            cell = _toml_number(text, [model, key], value)
            if not cell or not _is_missing(heading.meter, cell):
                cells[heading.meter] = cell
        elif heading.role is Role.UNIT:
            labels.append(_unit_label(str(value).strip(), error))
        elif heading.role is Role.NOTE:
            labels += table.read_note(str(value), error)
        elif heading.role is not Role.IGNORED:
            raise error(heading.advice)
    if not cells:
        raise toml_error(text, [model], "has no price")
    return _ModelRow(model, cells, _toml_error_factory(text, model), headings, labels)


def _toml_comments(text: str, unit: str) -> Iterator[Remark]:
    is_top = True
    for number, line in enumerate(text.split("\n"), start=1):
        is_top = is_top and not re.match(r"\s*\[|[^#]*[{.]", line)
        if comment := _TOML_COMMENT.match(line):
            yield from read_remarks([(number, [comment[1]])], [unit], is_inside=not is_top)


def _toml_number(text: str, place: list[str], value: Any) -> str:  # noqa: ANN401 - out of TOML
    if isinstance(value, bool) or not isinstance(value, int | str):
        raise toml_error(text, place, "is not a valid price")
    return str(value).strip()


def _toml_error_factory(text: str, model: str) -> _Complain:
    return lambda heading, why: toml_error(text, [model, heading] if heading else [model], why)


# --- CSV


def _from_csv(text: str, unit: str) -> _PriceTable:
    found = _find_table(text)
    delimiter, head = found.delimiter, found.header_line
    headings = parse_header(found.header)
    table = _PriceTable(unit, has_commas=delimiter == ";")
    rows, remarks = split_remarks(found, _has_price, [unit])
    table.add_remarks(remarks)
    body = [(line, [cell.strip() for cell in row]) for line, row in rows]
    if body and _is_unit_row(body[0][1]):  # the second line of two-line headings
        below = zip(headings, [*body.pop(0)[1], *[""] * len(headings)], strict=False)
        headings = parse_header(f"{each.text} {cell}".strip() for each, cell in below)
    has_meter_rows = any(each.role is Role.METER for each in headings)
    model, columns = _parse_headings(headings, head, table, [row for _, row in body])
    seen: dict[str, int] = {}
    for line, row in body:
        complain = _csv_error_factory(line)
        if any(row[len(headings) :]):
            count = f"has {len(row)} cells, but there are {len(headings)} headings"
            raise complain("", f"{count}; put quotation marks around a cell with {delimiter!r}")
        cells = list(zip(headings, [*row, *[""] * len(headings)], strict=False))
        name = cells[model][1]
        prices = {
            heading.meter: cell
            for heading, cell in cells
            if heading.meter is not None and not _is_missing(heading.meter, cell)
        }
        labels = [*_row_labels(cells, complain, table)]
        read = _ModelRow(name, prices, complain, columns, labels)
        if name and has_meter_rows:
            read = _with_meter(read, cells)
        if not name or not read.cells:
            raise complain("", f"has no {'price' if name else 'model'}")
        if name.casefold() in _TOTALS:
            raise complain("", "is a total, not a model; delete it")
        if has_meter_rows:
            name += f" {next(iter(read.cells)).label}"
        if name in seen:
            raise complain("", f"is a duplicate of {name} on line {seen[name]}")
        seen[name] = line
        table.rows.append(read)
        numbers = (price_units(cell).rest for cell in read.cells.values())
        table.has_commas |= any(map(_DECIMAL_COMMA.fullmatch, numbers))
    if not table.rows:
        raise SavedTextError("the table has no models below its headings", head)
    return table


def _with_meter(row: _ModelRow, cells: Sequence[tuple[Heading, str]]) -> _ModelRow:
    """Adds the one price of a row that names its meter."""
    read = read_meter_row(cells, row.complain)
    if not read.price:
        return row
    if read.quantity is None and read.price.casefold() not in _FREE:
        raise row.complain("per", "is empty; write the quantity that the price is for, such as 1")
    units = next(heading.units for heading, _ in cells if heading.role is Role.AMOUNT)
    per = Units(frozenset({read.quantity} if read.quantity else ()))
    return replace(
        row,
        cells={read.meter: read.price},
        headings={read.meter: _CurrencyAndScale(units, partial(row.complain, "price"))},
        labels=[*row.labels, _CurrencyAndScale(per, partial(row.complain, "the price"))],
        quantity=read.quantity,
    )


def _is_unit_row(row: Sequence[str]) -> bool:
    units = [label_units(cell) for cell in row if cell]
    return all(each.is_only_units and (each.scales or each.currencies) for each in units)


def _has_price(row: Sequence[str]) -> bool:
    """Whether a row prices a model. A row that is commented out does not."""
    numbers = (price_units(cell).rest for cell in row[1:])
    return not row[0].startswith("# ") and any(map(_PRICE.fullmatch, numbers))


def _row_labels(
    cells: Sequence[tuple[Heading, str]], complain: _Complain, table: _PriceTable
) -> Iterator[_CurrencyAndScale]:
    for heading, cell in cells:
        error = partial(complain, f"the cell {cell!r}")
        if heading.role is Role.UNIT and cell and cell not in _DASHES:
            yield _unit_label(cell, error)
        elif heading.role is Role.NOTE or (heading.role not in _PRICED and _RATE.search(cell)):
            yield from table.read_note(cell, error)


def _parse_headings(
    headings: Sequence[Heading], line: int, table: _PriceTable, rows: Sequence[Sequence[str]]
) -> tuple[int, dict[Meter, _CurrencyAndScale]]:
    """Validates the headings and returns the model column and the price columns.

    Units in the other headings are added to the table's labels.
    """
    if any(each.role is Role.METER for each in headings):
        check_columns(headings, line)
    model = min((each for each in headings if each.role is Role.MODEL), key=lambda each: each.rank)
    columns: dict[Meter, _CurrencyAndScale] = {}
    for index, heading in enumerate(headings):
        error = partial(_csv_error_factory(line), f"the column {heading.text!r}")
        if heading.role is Role.UNKNOWN:
            raise error(heading.advice)
        is_second_model = heading.role is Role.MODEL and heading is not model
        if heading.meter in columns or (is_second_model and heading.rank == model.rank):
            raise error("has the same meaning as another one")
        if heading.meter is not None:
            columns[heading.meter] = _CurrencyAndScale(heading.units, error)
        elif heading.role not in {Role.IGNORED, Role.AMOUNT}:
            is_title = heading is model or not any(any(row[index : index + 1]) for row in rows)
            if is_title:
                table.labels.append(_CurrencyAndScale(heading.units, error))
            elif mentions_other_units(heading.text, table.unit):
                table.free_text.append(error)
    return headings.index(model), columns


def _find_table(text: str) -> CsvTable:
    """Prefers a header with prices. The error about any other header names its unknown column."""
    for roles in ({Role.MODEL, Role.PRICE}, {Role.MODEL, Role.METER}, {Role.MODEL}):
        if found := read_csv(text, partial(_has_roles, roles)):
            return found
    raise SavedTextError(
        "the file is neither a JSON price catalog nor a table with the headings model, input and "
        "output"
    )


def _has_roles(roles: set[Role], cells: Sequence[str]) -> bool:
    if sum(map(bool, cells)) < 2 or max(map(len, cells)) > MAX_LABEL_CHARACTERS:
        return False
    return roles <= {each.role for each in parse_header(cells)}


def _csv_error_factory(line: int) -> _Complain:
    return lambda heading, why: SavedTextError(f"{heading or 'the row'} {why}", line)
