"""Exports invoices: daily totals by counterparty and model.

A provider gets rows for each customer, and a customer for each provider. Charges are captures,
METERs, vouchers and paid claims. `given_back` totals refunds, accepted disputes and repricings on
the day that they were booked. Neither those nor vouchers have a model. A grant's share of a charge
has its own row, but the charge is counted once, in the customer's row. Each meter name
that was used gets a column, which all providers share.
"""

from collections.abc import Iterable, Mapping
from datetime import UTC, date, tzinfo
from pathlib import Path
from typing import Final

from tallystick.reading.posting import Side
from tallystick.statements._figures import Sum
from tallystick.statements.exports.csv_files import Reader, write_rows
from tallystick.statements.exports.export_rows import (
    NOBODY,
    Exported,
    Names,
    Row,
    decimal_text,
)

__all__ = ["COLUMNS", "Sum", "by_name", "write_lines"]

_Key = tuple[date, Side, bytes, bytes]


def write_lines(
    path: Path,
    lines: Iterable[tuple[Exported, _Key, Sum, str]],
    used: Iterable[bytes],
    names: Names,
    zone: tzinfo,
    reader: Reader,
) -> int:
    """Writes invoice lines to a CSV file, and returns the number of rows.

    A line's label, unless it is empty, replaces its counterparty's name. `used` has the IDs of all
    meters in `lines`. Each meter name gets a column, which is 0 in the rows that do not use it.
    """
    texts = {meter: names.name(meter) for meter in sorted(used)}
    # A meter's ID tells its column apart if it has no name, or the name of a fixed column.
    meters = {
        meter: text if text and text not in COLUMNS else f"{text} {meter.hex()}".strip()
        for meter, text in texts.items()
    }
    unused = dict.fromkeys(meters.values(), 0)
    rows = (
        _invoice_row(of, key, each, names, zone, label) | unused | by_name(each.used, meters)
        for of, key, each, label in lines
    )
    return write_rows(path, (*COLUMNS, *unused), rows, reader)


def by_name(used: Mapping[bytes, int], texts: Mapping[bytes, str]) -> dict[str, int]:
    """Adds up the quantities of meters with the same name: each provider registers its own."""
    found: dict[str, int] = {}
    for meter, count in used.items():
        found[texts[meter]] = found.get(texts[meter], 0) + count
    return found


def _invoice_row(
    of: Exported, key: _Key, each: Sum, names: Names, zone: tzinfo, label: str = ""
) -> Row:
    day, side, counterparty, model = key
    return {
        "date": day.isoformat(),
        "time_zone": str(zone),
        "account_name": names.account(of.account),
        "direction": "paid" if side is Side.DEBIT else "earned",
        "counterparty_name": label or (names.account(counterparty) if counterparty else ""),
        "model_name": names.name(model) if model else "",
        "unit": of.unit,
        "charges": each.charges,
        "charged": decimal_text(each.charged, of.exponent),
        "given_back": decimal_text(each.given_back, of.exponent),
        "net": decimal_text(each.charged - each.given_back, of.exponent),
        "account": of.account.hex(),
        "counterparty": counterparty.hex() or None,
        "model": model.hex() or None,
        "exponent": of.exponent,
        "charged_steps": each.charged,
        "given_back_steps": each.given_back,
    }


COLUMNS: Final = tuple(_invoice_row(NOBODY, (date.min, Side.DEBIT, b"", b""), Sum(), Names(), UTC))
