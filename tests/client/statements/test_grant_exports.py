"""Grant payments appear in their sponsors' reports, and each charge is counted once."""

import csv
from pathlib import Path
from typing import Any

import pytest
from tests.cli.commands.command_line import Run, cluster, run

__all__ = ["cluster", "run"]  # fixtures

STORY = (
    "principal new city alice bob",
    "unit new USD --issuer city",
    "account open city alice bob --unit USD",
    "issue city.usd 100 USD",
    "issue alice.usd 100 USD",
    "grant make city.usd alice 10 USD --ratio 0.4",
)


def rows(run: Run, kind: str, file: str, principal: str) -> list[dict[str, Any]]:
    ran = run(
        "export",
        "--format",
        kind,
        "--out",
        f"out-{principal}",
        "--principal",
        principal,
        "-k",
        principal,
    )
    assert ran.exit_code == 0, ran.err
    with Path(f"out-{principal}", file).open(encoding="utf-8-sig", newline="") as read:
        return list(csv.DictReader(read))


@pytest.mark.thorough
@pytest.mark.usefixtures("cluster")
def test_grant_payments_appear_in_the_sponsors_export(run: Run) -> None:
    for line in STORY:
        ran = run(*line.split())
        assert ran.exit_code == 0, f"{line}: {ran.err}"
    held = run(*["reserve", "alice.usd", "bob.usd", "5", "USD", "--json"]).json["hold"]
    assert run("capture", held, "3", "USD", "--final").exit_code == 0
    paid = [row for who in ("alice", "city") for row in rows(run, "focus", "focus-1.2.csv", who)]
    costs = {row["SubAccountName"]: row["BilledCost"] for row in paid}
    assert costs == {"alice.usd": "1.8", "grant for alice": "1.2"}
    invoice = rows(run, "invoice", "invoice.csv", "bob")
    assert {(row["counterparty_name"], row["charges"], row["charged"]) for row in invoice} == {
        ("alice.usd", "1", "1.8"),
        ("grant for alice.usd", "0", "1.2"),
    }
    said = run("statement", "--principal", "bob", "-k", "bob")
    assert "grant for alice.usd" in said.out, said.err
