"""The definitions that the pages' figures share, without a ledger."""

from datetime import UTC
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from starlette.requests import Request

from tallystick import AccessDenied, UnitTotals
from tallystick.statements.exports.invoice import Sum
from tallystick.statements.internal import Payers, SlimProjection
from tallystick.statements.reports import Group
from tallystick.texts.timestamps import parse_instant
from tallystick_console.auditor.supply import Supply
from tallystick_console.pages import summaries
from tallystick_console.pages.statement import default_seller
from tallystick_console.reports import own_accounts
from tallystick_console.reports.own_accounts import OwnAccounts
from tallystick_console.reports.projection_sync import ProjectionSync
from tallystick_console.web.site import PageRequest
from tallystick_console.web.text import rounded


def test_used_credit_circulates_and_granted_credit_counts_against_the_ceiling():
    totals = UnitTotals(issued=50, burned=60, credit_granted=1_000, is_deferred=False)
    assert Supply(totals, 400, None).in_circulation == 390
    assert [Supply(totals, 400, each).room for each in (None, 0, 1_000)] == [None, 0, 10]


def test_a_refund_reduces_the_share_of_whoever_gets_it():
    shares = {b"ann": Sum(charged=80, given_back=8), b"grant": Sum(charged=20, given_back=2)}
    sums = {Group(b"", customer=b"ann", counterparty=x): each for x, each in shares.items()}
    total = summaries.ChargeSummary(sums, str).total()
    assert (total.net, total.from_grants, total.paid_by_customers) == (90, 18, 72)


def test_a_claim_that_a_second_account_paid_is_no_grant_even_in_a_later_refund():
    second, grant = (Group(b"", customer=b"ann", counterparty=x) for x in (b"ann2", b"grant"))
    ever = Payers(claim_payers={(b"ann", b"ann2")})
    follower = SimpleNamespace(read=lambda _: ever)
    console = SimpleNamespace(follower=follower, providers=dict, names=lambda _: str)
    month = {second: Sum(given_back=5), grant: Sum(charged=20)}
    assert summaries.summarize(console, month).total().from_grants == 20


def test_a_provider_earns_no_share_of_its_own_grant_but_pays_commission_on_it():
    paid = {(b"lab", b"ann"): 200, (b"lab", b"lab's grant"): 200, (b"hub", b"lab's grant"): 70}
    sums = {
        Group(b"", customer=b"ann", provider=provider, counterparty=source): Sum(charged=amount)
        for (provider, source), amount in paid.items()
    }
    payers = Payers(own_accounts={b"lab": {b"lab's grant"}})
    rows = summaries.ChargeSummary(sums, str, {b"lab": 100_000}, payers).by(lambda x: x.provider)
    found = {provider: (row.revenue, row.commission) for provider, row in rows.items()}
    assert found == {b"lab": (200, 40), b"hub": (70, 0)}


def test_a_providers_own_accounts_stay_known_after_its_key_is_revoked(tmp_path, monkeypatch):
    lab, owners, is_revoked = b"l" * 16, {b"a": b"lab", b"b": b"hub"}, False

    def get_many(accounts, signer):
        if is_revoked:
            raise AccessDenied(f"{signer} is revoked")
        return [SimpleNamespace(owner=owners[x]) if x in owners else None for x in accounts]

    def new_console():
        ledger = Mock(ledger_id=bytes(32), **{"accounts.get_many": get_many})
        signers = {lab: SimpleNamespace(principal=b"lab")}
        return OwnAccounts(ledger, ProjectionSync(ledger, tmp_path, lambda: signers, Mock()))

    payers = Payers(third_parties={lab: (b"a", b"b", b"c")})
    monkeypatch.setattr(own_accounts, "read_payers", lambda *_, **__: payers)
    monkeypatch.setattr(SlimProjection, "followed", lambda *_: SimpleNamespace(resume_ns=1))
    new_console().search(lab)
    is_revoked = True
    assert new_console().find({lab: (b"a", b"b", b"c", b"later")}) == {lab: {b"a"}}


@pytest.mark.parametrize(
    ("steps", "exponent", "unit", "shown"),
    [
        (1_525, 3, "USD", "1.53"),
        (1_524_999_999, 9, "USD", "1.52"),
        (-999_995, 3, "USD", "\N{MINUS SIGN}1,000.00"),
        (0, 9, "USD", "0.00"),
        (4_250_000, 9, "USD", "0.0043"),
        (9_990_000, 9, "USD", "0.01"),
        (1, 9, "USD", "0.000000001"),
        (77, 0, "USD", "77"),
        (1_234_500, 3, "JPY", "1,235"),
        (400, 3, "JPY", "0.4"),
        (12_345, 4, "KWD", "1.235"),
        (18 * 10**9, 9, "TOKEN", "18"),
        (18_504, 3, "TOKEN", "18.50"),
    ],
)
def test_a_total_is_rounded_for_its_currency_and_never_to_zero(steps, exponent, unit, shown):
    assert rounded(steps, exponent, unit).striptags() == shown


@pytest.mark.parametrize(
    ("url", "provider", "seller"),
    [
        ("https://ai.example.com:8443/ai", "shop", "ai.example.com"),
        ("http://127.0.0.1:8080", "shop", "shop"),
        ("http://[::1]:8080", "shop", "shop"),
        ("http://localhost:8080", "default", ""),
    ],
)
def test_a_seller_is_never_named_by_an_address(url, provider, seller):
    assert default_seller(url, provider) == seller


@pytest.mark.parametrize(
    ("query", "first", "last"), [("", "01-31", "03-01"), ("month=2026-03", "03-01", "03-31")]
)
def test_a_chart_shows_the_last_30_days_unless_a_month_is_chosen(query, first, last):
    site = SimpleNamespace(zone=UTC, now_ns=lambda: parse_instant("2026-03-01T08:00:00Z"))
    request = Request({"type": "http", "query_string": query.encode()})
    period = summaries.chart_period(PageRequest(site, request, viewer=object()))
    assert (f"{period.first:%m-%d}", f"{period.last:%m-%d}") == (first, last)
