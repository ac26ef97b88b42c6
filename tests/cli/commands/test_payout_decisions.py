"""Which rows `transfer --file` pays, given the earlier payments of a fake cluster."""

import time
from pathlib import Path
from unittest.mock import Mock

import pytest
from tests.cli.commands.command_line import cluster, market, run
from tests.cli.commands.payout_files import HEADER

from tallystick import Client, ConnectionFailed, limits
from tallystick.building.references import reference_number
from tallystick.errors.key_lookups import KeyLookup
from tallystick.reading.key_lookup import KeyFinder
from tallystick_cli.support.address_book import load_book
from tallystick_ledger.records import Transfer

__all__ = ["cluster", "market", "run"]
USD = 10**9


class Payer:
    """Has 100 USD in `till`. The fake cluster cannot look up keys, so `uses` stands in for it."""

    def __init__(self, run, cluster):
        self.run, self.accounts = run, cluster.ledger.state.accounts
        self.uses, self.since_ns = {}, 0
        self.till, self.shop = map(load_book(Path()).account, ("till", "shop"))

    def used(self, key, record):
        self.uses = {reference_number(key): KeyLookup(7, 1, 0, record)}

    def pay(self, rows, *flags):
        """Returns the exit code, the rows' statuses, and the dollars that the shop received."""
        before = self.accounts[self.shop].credits_posted
        Path("payout.csv").write_text(HEADER + rows.replace(" ", "\n") + "\n")
        ran = self.run("transfer", "till", "--file", "payout.csv", "--json", *flags)
        statuses = " ".join(row["status"] for row in ran.json.get("rows", ()))
        return ran.exit_code, statuses, (self.accounts[self.shop].credits_posted - before) / USD


@pytest.fixture
def payer(run, market, monkeypatch):
    made = Payer(run, market)

    async def find(_self, _kind, keys):
        return [made.uses.get(key, KeyLookup(0, 0, made.since_ns)) for key in keys]

    monkeypatch.setattr(KeyFinder, "find", find)
    return made


def test_a_used_key_is_never_paid_again(payer):
    same, refused = Transfer(payer.till, payer.shop, 3 * USD), (2, "", 0)
    exchange = Mock(Transfer, debit_account=payer.till, credit_account=payer.shop, amount=3 * USD)
    for number, (used, record, key, expected) in enumerate(
        [
            ("pay-1", same, "pay-1", (0, "PAID_BEFORE PAID", 1)),
            ("\ufeffpay-1", same, "pay-1", (0, "PAID_BEFORE PAID", 1)),
            ('\ufeff"pay-1"', same, "pay-1", (0, "PAID_BEFORE PAID", 1)),
            ("pay-1", None, "pay-1", (4, "UNKNOWN PAID", 1)),
            ("pay-1", Transfer(payer.till, payer.shop, 3 * USD + 1), "pay-1", refused),
            ("pay-1", Transfer(payer.till, b"x" * 16, 3 * USD), "pay-1", refused),
            ("pay-1", Transfer(b"x" * 16, payer.shop, 3 * USD), "pay-1", refused),
            ("pay-1", exchange, "pay-1", refused),
            ("pay-1", None, "#paid:pay-1", refused),
            ("pay-1", same, "pay-1*", refused),
            ("# pay-1", same, "pay-1", refused),
            ("pay-1", same, "Pay-1", refused),
            ("pay-1", same, "pay-1-paid", refused),
            ("pay-1", Transfer(payer.till, payer.shop, 2 * USD), "Pay-1", (0, "PAID PAID", 4)),
        ]
    ):
        payer.used(used, record)
        assert payer.pay(f"{key},shop,3 new-{number},shop,1") == expected, number


def test_a_row_whose_key_has_expired_is_found_in_the_history(payer, monkeypatch):
    assert [*map(payer.pay, ("pay-1,shop,3", "#INV-7,shop,4"))] == [(0, "PAID", 3), (0, "PAID", 4)]
    payer.since_ns = time.time_ns()
    monkeypatch.setattr(limits, "MAX_PAGE_RECORDS", 1)
    for row in "pay-1,shop,3", "#pay-1,shop,3", "INV-7,shop,4":
        assert payer.pay(row, "--dry-run") == (2, "", 0), row
    assert payer.pay("pay-1,shop,4", "--dry-run") == (0, "DUE", 0)
    with Client.from_profile(key="alice") as client:
        unreachable = Mock(side_effect=ConnectionFailed("The archive is unreachable."))
        monkeypatch.setattr(type(client.history), "page", unreachable)
    assert payer.pay("pay-1,shop,3") == (5, "", 0)


def test_nothing_is_paid_unless_all_rows_are_valid_and_covered(payer):
    assert payer.pay("pay-1,shop,60 pay-2,shop,40.000000001") == (2, "", 0)
    assert payer.pay("pay-1,shop,60 pay-2,nobody,40") == (2, "", 0)
    assert payer.pay("pay-1,shop,60 pay-2,shop,40", "--dry-run") == (0, "DUE DUE", 0)
    assert payer.pay(f"pay-1,shop,60 pay-2,{'ab' * 16},40") == (3, "PAID NOT_PAID", 60)


@pytest.mark.parametrize(
    ("error", "exit_code", "status"),
    [(ConnectionFailed("No node responds."), 3, "NOT_PAID"), (KeyboardInterrupt, 4, "UNKNOWN")],
)
def test_no_row_is_sent_after_a_failure(payer, monkeypatch, error, exit_code, status):
    with Client.from_profile(key="alice") as client:
        resource = type(client.payments)
    send = resource.transfer_many

    def fail_at_second(*arguments, **options):
        if options["idempotency_keys"] == ["pay-2"]:
            raise error
        return send(*arguments, **options)

    monkeypatch.setattr(limits, "PAYOUT_ROWS_PER_CALL", 1)
    monkeypatch.setattr(resource, "transfer_many", fail_at_second)
    found = payer.pay("pay-1,shop,1 pay-2,shop,2 pay-3,shop,4")
    assert found == (exit_code, f"PAID {status} NOT_PAID", 1)
