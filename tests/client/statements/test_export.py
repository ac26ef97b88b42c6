"""Exported files match the postings exactly when other programs read them."""

import builtins
import csv
from collections import Counter
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow.dataset
import pytest
from tests.client.statements.export_samples import (
    MIDYEAR_NS,
    POSTING,
    USAGE,
    exported,
    focus_rows,
    focus_rows_of_every_cause,
)
from tests.client.statements.histories import random_ledger
from tests.client.statements.projections import END_NS, project

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.statements.exports import csv_files, finops_focus_export, parquet_files
from tallystick.statements.exports.export_rows import Exported
from tallystick_ledger.ids import TimestampNs

pytestmark = pytest.mark.thorough


def test_parquet_export_matches_the_postings(tmp_path: Path) -> None:
    made = random_ledger(7, 40)
    with project(made) as projection:
        accounts = [
            Exported(row.account, row.owner, made.state.units[row.unit].symbol, 0, ())
            for row in made.state.accounts
        ]
        fit = {
            each.account
            for each in accounts
            if all(
                posting.amount <= 10**30  # sums fit, too
                for posting in projection.postings(each.account, 0, END_NS)
            )
        }
        chosen = [
            replace(each, postings=list(projection.postings(each.account, 0, END_NS)))
            for each in accounts
            if each.account in fit
        ]
        count = parquet_files.write_parquet(tmp_path, chosen)
        wanted = {
            each.account.hex(): projection.statement(each.account, 0, END_NS).closing.balance
            for each in chosen
            if each.postings
        }
    assert count == sum(len(list(each.postings)) for each in chosen)
    dataset = pyarrow.dataset.dataset(tmp_path, partitioning="hive")
    rows = dataset.to_table().to_pylist()
    assert len(rows) == count
    assert {row["unit"] for row in rows} <= {each.unit for each in chosen}
    sums: Counter[str] = Counter()
    for row in rows:
        sums[row["account"]] += int(row["posted_steps"])
    assert {account: sums[account] for account in wanted} == wanted
    found = duckdb.execute(
        "SELECT account, sum(posted_steps), min(date) FROM "
        f"read_parquet('{tmp_path}/*/*/*.parquet', hive_partitioning=true) GROUP BY account"
    ).fetchall()
    assert {account: int(total) for account, total, _ in found} == wanted
    assert wanted


def test_an_amount_of_39_digits_is_refused_by_parquet_and_exact_in_csv(tmp_path: Path) -> None:
    large = replace(POSTING, amount=2**128 - 1)
    with pytest.raises(InvalidArgument, match="39 digits"):
        parquet_files.write_parquet(tmp_path / "parquet", [exported(large)])
    assert not list((tmp_path / "parquet").rglob("*.parquet"))
    parquet_files.write_parquet(tmp_path / "fits", [exported(replace(POSTING, amount=10**38 - 1))])
    assert csv_files.write_csv(tmp_path / "postings.csv", [exported(large)]) == 1
    (row,) = csv.DictReader((tmp_path / "postings.csv").open())
    assert (int(row["amount_steps"]), int(row["posted_steps"])) == (2**128 - 1, 1 - 2**128)


def test_usage_is_exported_as_a_separate_table(tmp_path: Path) -> None:
    less = replace(USAGE, part=None, timestamp_ns=TimestampNs(MIDYEAR_NS - 1), quantity=-7)
    of = replace(exported(POSTING), usages=[less, USAGE])
    books, lake = tmp_path / "usage.csv", tmp_path / "lake"
    assert csv_files.write_usage_csv(books, [of]) == 2
    first, second = csv.DictReader(books.open())
    assert (first["unit"], first["part"], int(first["quantity"])) == ("USD", "", -7)
    assert (second["part"], int(second["quantity"])) == ("0", 2**64 - 1)
    assert (second["meter"].strip(), second["tier"], second["side"]) == ("12" * 16, "", "debit")
    parquet_files.write_parquet(lake, [of])
    assert parquet_files.write_usage_parquet(lake, [of]) == 2
    with pytest.raises(InvalidArgument, match="already exists"):
        parquet_files.write_usage_parquet(lake, [of])
    # Reading the whole directory yields only postings. The two tables can be joined.
    assert pyarrow.dataset.dataset(lake, partitioning="hive").count_rows() == 1
    found = duckdb.execute(
        "SELECT u.model, u.meter, sum(u.quantity), any_value(p.amount_steps) "
        f"FROM read_parquet('{lake}/_usage/*/*/*.parquet', hive_partitioning=true) u "
        f"JOIN read_parquet('{lake}/*/*/*.parquet', hive_partitioning=true) p "
        "USING (account, sequence, part) GROUP BY ALL"
    ).fetchall()
    (row,) = [(model, meter, int(count), int(steps)) for model, meter, count, steps in found]
    assert row == ("0e" * 16, "12" * 16, 2**64 - 1, 1_234_567_890)


def test_existing_partition_is_replaced_only_with_overwrite(tmp_path: Path) -> None:
    parquet_files.write_parquet(tmp_path, [exported(POSTING)])
    with pytest.raises(InvalidArgument, match="already exists"):
        parquet_files.write_parquet(tmp_path, [exported(POSTING)])
    assert parquet_files.write_parquet(tmp_path, [exported(POSTING)], overwrite=True) == 1


def test_missing_pyarrow_error_names_the_export_extra(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = builtins.__import__

    def without(name: str, *arguments: Any) -> Any:
        if name.startswith("pyarrow"):
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        return real(name, *arguments)

    monkeypatch.setattr(builtins, "__import__", without)
    with pytest.raises(ConfigurationError, match="Parquet needs pyarrow"):
        parquet_files.write_parquet(tmp_path, [exported(POSTING)])


def test_focus_rows_are_charges_and_corrections(tmp_path: Path) -> None:
    rows = focus_rows_of_every_cause(tmp_path)
    costs = ["1.23456789", "1.0", "-1.23456789", "1.23456789", "-0.1"]
    assert [row["BilledCost"] for row in rows] == costs
    classes = [None, None, "Correction", None, "Correction"]
    assert [row["ChargeClass"] for row in rows] == classes
    assert [row["x_Model"] for row in rows] == [None, None, None, "m-large", None]


def test_focus_rows_have_correct_charge_and_billing_periods(tmp_path: Path) -> None:
    late, future = POSTING, replace(POSTING, occurred_at_ns=2**64 - 1)
    first, second = focus_rows(tmp_path, late, future)
    assert first["BillingPeriodStart"] == second["BillingPeriodStart"] == "2026-07-01T00:00:00Z"
    assert first["BillingPeriodEnd"] == "2026-08-01T00:00:00Z"
    assert (first["ChargePeriodStart"], first["ChargePeriodEnd"]) == (
        "2026-06-30T23:00:00Z",
        "2026-06-30T23:00:01Z",
    )
    assert second["ChargePeriodStart"] == "2026-07-01T00:00:00Z"  # usage is never in the future


def test_focus_rejects_non_iso_4217_units(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="TOK is not an ISO 4217 code"):
        finops_focus_export.write_focus(
            tmp_path / "focus.csv",
            [exported(POSTING, unit="TOK")],
            bytes.hex,
            bytes.hex,
            bytes.hex,
            "x",
        )
    assert not (tmp_path / "focus.csv").exists()


@pytest.mark.parametrize("steps", [0, 1, 10, 999, 10**9, 2**128 - 1])
@pytest.mark.parametrize("exponent", [0, 1, 9, 18])
def test_costs_are_exact(steps: int, exponent: int) -> None:
    text = finops_focus_export.decimal_text(steps, exponent)
    assert Decimal(text) == Decimal(steps).scaleb(-exponent) or steps > 10**27
    whole, fraction = text.split(".")
    assert int(whole) * 10**18 + int(fraction.ljust(18, "0")) == steps * 10 ** (18 - exponent)
