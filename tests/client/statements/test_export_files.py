"""Exported files display correctly, and exporting again loses nothing."""

import csv
import threading
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime, tzinfo
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow.parquet
import pytest
from tests.client.statements.export_samples import MIDYEAR_NS, POSTING, USAGE, exported
from tests.client.statements.histories import random_ledger
from tests.client.statements.projections import END_NS, project
from tests.client.statements.reference_sums import write_invoice

from tallystick.errors import InvalidArgument
from tallystick.reading.posting import Posting, Side
from tallystick.statements.exports import csv_files, finops_focus_export
from tallystick.statements.exports.csv_files import Reader, write_csv, write_usage_csv
from tallystick.statements.exports.export_rows import Exported, Names
from tallystick.statements.exports.parquet_files import write_parquet
from tallystick.texts.timestamps import parse_instant, parse_zone
from tallystick_ledger.ids import SequenceNumber, TimestampNs

HOUR_NS = 3_600 * 10**9
BERLIN = parse_zone("Europe/Berlin")
NAMES = Names(
    {b"\x0a" * 16: "till", b"\x0b" * 16: "shop"}.__getitem__,
    lambda _: "alice",
    {b"\x0e" * 16: "=1+1", b"\x12" * 16: "李雷-模型"}.__getitem__,
)


def read(path: Path) -> list[dict[str, str]]:
    with path.open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def at(hour: float, number: int, **more: Any) -> Posting:
    time_ns = TimestampNs(MIDYEAR_NS + int(hour * HOUR_NS))
    return replace(POSTING, sequence=SequenceNumber(number), timestamp_ns=time_ns, **more)


def test_csv_has_readable_times_amounts_and_names(tmp_path: Path) -> None:
    path = tmp_path / "postings.csv"
    write_csv(path, [exported(replace(POSTING, model=b"\x0e" * 16))], NAMES, zone=BERLIN)
    (row,) = read(path)
    assert (row["time"], row["time_zone"]) == ("2026-07-01 02:00:00", "Europe/Berlin")
    assert (row["amount"], row["posted"], row["pending_debits"]) == (
        "1.23456789",
        "-1.23456789",
        "-1.23456789",
    )
    assert [row[f"{name}_name"] for name in ("account", "owner", "counterparty")] == [
        "till",
        "alice",
        "shop",
    ]
    assert row["model_name"] == "'=1+1"
    usage = tmp_path / "usage.csv"
    write_usage_csv(usage, [replace(exported(), usages=[USAGE])], NAMES)
    assert read(usage)[0]["meter_name"] == "李雷-模型"


def test_a_column_is_numbers_or_text_but_never_both(tmp_path: Path) -> None:
    """A spreadsheet's SUM skips text cells, so it would omit the largest amounts."""
    path = tmp_path / "postings.csv"
    long = replace(POSTING, amount=1_234_567_891_234_567)
    write_csv(path, [exported(POSTING, long, POSTING)])
    rows = read(path)
    assert {row["amount_steps"][0] for row in rows} == {"\t"}
    assert [int(row["amount_steps"]) for row in rows] == [
        POSTING.amount,
        long.amount,
        POSTING.amount,
    ]
    assert {row["sequence"] for row in rows} == {"7"}
    kinds = dict(
        duckdb.execute(
            f"SELECT column_name, column_type FROM (DESCRIBE SELECT * FROM read_csv('{path}'))"
        ).fetchall()
    )
    assert kinds["amount_steps"] == kinds["timestamp_ns"] == kinds["sequence"] == "BIGINT"
    assert kinds["time"] == "TIMESTAMP"
    write_csv(path, [exported(POSTING, long)], reader=Reader.EXCEL)
    assert path.read_bytes().startswith(b"\xef\xbb\xbfunit,")
    write_csv(path, [exported(POSTING)])
    assert read(path)[0]["amount_steps"] == str(POSTING.amount)


def test_csv_has_bom_and_escaping_only_for_excel(tmp_path: Path) -> None:
    path, of = tmp_path / "postings.csv", exported(replace(POSTING, model=b"\x0e" * 16))
    write_csv(path, [of], NAMES, reader=Reader.PROGRAM)
    (row,) = read(path)
    assert (row["timestamp_ns"], row["model_name"]) == (str(MIDYEAR_NS), "=1+1")
    write_csv(path, [of], NAMES, reader=Reader.EXCEL)
    assert path.read_bytes().startswith(b"\xef\xbb\xbfunit,")
    write_csv(path, [of], NAMES)
    assert path.read_bytes().startswith(b"unit,")


def test_excel_csv_supports_decimal_comma(tmp_path: Path) -> None:
    path, of = tmp_path / "postings.csv", exported(replace(POSTING, amount=1_250_000_000))
    write_csv(path, [of], NAMES, reader=Reader.EXCEL_COMMA)
    with path.open(encoding="utf-8-sig", newline="") as file:
        (row,) = csv.DictReader(file, delimiter=";")
    assert (row["amount"], row["timestamp_ns"]) == ("1,25", f"\t{MIDYEAR_NS}")


def numbers(directory: Path) -> dict[str, list[int]]:
    return {
        path.parent.name: pyarrow.parquet.read_table(path, partitioning=None)[
            "sequence"
        ].to_pylist()
        for path in sorted(directory.rglob("*.parquet"))
    }


def test_partial_day_export_keeps_the_rest_of_the_partition(tmp_path: Path) -> None:
    write_parquet(tmp_path, [exported(at(1, 1), at(9, 2), at(20, 4))])
    write_parquet(tmp_path, [exported(at(13, 3))], overwrite=True)
    assert numbers(tmp_path) == {"date=2026-07-01": [1, 2, 3, 4]}
    # A new export replaces the old one, even if it has fewer rows.
    noon = parse_instant("2026-07-01T12:00"), parse_instant("2026-07-02")
    write_parquet(tmp_path, [exported(at(13, 5))], overwrite=True, period=noon)
    assert numbers(tmp_path) == {"date=2026-07-01": [1, 2, 5]}


def test_partitions_are_days_in_a_single_time_zone(tmp_path: Path) -> None:
    late = exported(at(21, 1), at(23, 2))
    write_parquet(tmp_path / "utc", [late])
    assert numbers(tmp_path / "utc") == {"date=2026-07-01": [1, 2]}
    write_parquet(tmp_path / "berlin", [late], zone=BERLIN)
    assert numbers(tmp_path / "berlin") == {"date=2026-07-01": [1], "date=2026-07-02": [2]}
    for place, zone in (("utc", BERLIN), ("berlin", UTC)):
        with pytest.raises(InvalidArgument, match="is partitioned by days in"):
            write_parquet(tmp_path / place, [late], overwrite=True, zone=zone)


def test_concurrent_exports_lose_no_rows(tmp_path: Path) -> None:
    def export(number: int) -> None:
        write_parquet(tmp_path, [exported(at(number, number))], overwrite=True)

    threads = [threading.Thread(target=export, args=(number,)) for number in range(1, 9)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert numbers(tmp_path) == {"date=2026-07-01": list(range(1, 9))}


def focus_rows(path: Path, of: Exported, zone: tzinfo = UTC, *, daily: bool = False) -> Any:
    names = NAMES.account, NAMES.principal, NAMES.name
    finops_focus_export.write_focus(path, [of], *names, "Inference", zone=zone, is_daily=daily)
    return read(path)


def test_focus_correction_class_applies_only_to_earlier_months(tmp_path: Path) -> None:
    back = {"cause": "REFUND", "side": Side.CREDIT}
    of = replace(
        exported(at(1, 20, **back, cited=9), at(2, 21, **back, cited=10), at(3, 22, **back)),
        last_sequence=lambda before_ns: 9 if before_ns == parse_instant("2026-07-01") else 30,
    )
    rows = focus_rows(tmp_path / "focus.csv", of)
    # A refund of an unknown charge may belong to an earlier month.
    assert [row["ChargeClass"] for row in rows] == ["Correction", "", "Correction"]


def test_focus_billing_period_follows_the_time_zone(tmp_path: Path) -> None:
    (row,) = focus_rows(tmp_path / "focus.csv", exported(at(-1, 7)), BERLIN)
    assert row["BillingPeriodStart"] == "2026-06-30T22:00:00Z"
    assert row["BillingPeriodEnd"] == "2026-07-31T22:00:00Z"


def test_daily_sums_are_the_sums_of_the_charges(tmp_path: Path) -> None:
    charges = [at(hour, hour + 1, amount=10**9 + hour) for hour in range(0, 72, 5)]
    charges += [at(71.5, 99, cause="METER", model=b"\x0e" * 16)]
    one_by_one = focus_rows(tmp_path / "one.csv", exported(*charges))
    by_day = focus_rows(tmp_path / "day.csv", exported(*charges), daily=True)
    assert len(by_day) == 4
    for column in ("BilledCost", "PricingQuantity", "x_AmountSteps"):
        sums = [sum(Decimal(row[column].strip()) for row in rows) for rows in (one_by_one, by_day)]
        assert sums[0] == sums[1], column
    first = by_day[0]
    assert (first["ChargePeriodStart"], first["ChargePeriodEnd"]) == (
        "2026-07-01T00:00:00Z",
        "2026-07-02T00:00:00Z",
    )


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [1, 7])
def test_invoice_totals_match_the_statement(seed: int, tmp_path: Path) -> None:
    made = random_ledger(seed, 40)
    charges = {"CAPTURE", "METER", "VOUCHER", "PAY_CLAIM"}
    seen: Counter[str] = Counter()
    with project(made) as projection:
        for row in made.state.accounts:
            postings = list(projection.postings(row.account, 0, END_NS))
            usages = list(projection.usages(row.account, 0, END_NS))
            of = Exported(row.account, row.owner, "USD", 0, postings, usages)
            path = tmp_path / "invoice.csv"
            write_invoice(path, [of], Names(), reader=Reader.PROGRAM)
            rows = read(path)
            for side, direction in ((Side.DEBIT, "paid"), (Side.CREDIT, "earned")):
                wanted = sum(
                    p.amount * p.posted for p in postings if p.cause in charges and p.side is side
                )
                found = [each for each in rows if each["direction"] == direction]
                assert sum(int(each["charged_steps"]) for each in found) == wanted
                seen[direction] += wanted > 0
            used = projection.statement(row.account, 0, END_NS).usage
            for (_, meter), each in used.items():
                total = sum(int(line[meter.hex()]) for line in rows)
                assert total == sum(
                    other.debit + other.credit
                    for (_, known), other in used.items()
                    if known == meter
                )
                seen["used"] += each.count
    assert min(seen[each] for each in ("paid", "earned", "used")) > 0


def test_invoice_rows_have_iso_dates_and_usage_totals(tmp_path: Path) -> None:
    path = tmp_path / "invoice.csv"
    of = replace(exported(at(1, 1), at(2, 2), at(23, 3)), usages=[replace(USAGE, quantity=1200)])
    assert write_invoice(path, [of], NAMES, zone=BERLIN) == 3
    rows = read(path)
    assert [
        (row["date"], row["charges"], row["charged"]) for row in rows if row["charges"] != "0"
    ] == [
        ("2026-07-01", "2", "2.46913578"),
        ("2026-07-02", "1", "1.23456789"),
    ]
    assert sum(int(row["李雷-模型"]) for row in rows) == 1200
    assert datetime.fromisoformat(rows[0]["date"])


def test_a_long_number_makes_its_whole_column_text_wherever_it_is(tmp_path, monkeypatch):
    monkeypatch.setattr(csv_files, "_BATCH_ROWS", 2)
    values = [1, None, 2, 3, -(10**15), 4, 5, "total", 1, True]
    rows = [{"steps": each, "note": "=a\nb"} for each in values]
    assert csv_files.write_rows(tmp_path / "rows.csv", ("steps", "note"), rows) == len(values)
    expected = "".join(f'{"" if x is None else chr(9) + str(x)},"\'=a\nb"\n' for x in values)
    assert (tmp_path / "rows.csv").read_text() == f"steps,note\n{expected}"
