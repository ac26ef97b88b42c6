"""The definitions that the pages' figures share, without a ledger."""

from datetime import UTC, date
from types import SimpleNamespace

import pytest
from starlette.requests import Request

from tallystick import UnitTotals
from tallystick.statements.commission import FEE_MODEL
from tallystick.statements.invoice import Sum
from tallystick.statements.reports import Group
from tallystick.texts.timestamps import parse_instant
from tallystick_console.auditor.supply import Supply
from tallystick_console.pages import summaries
from tallystick_console.pages.statement import default_seller
from tallystick_console.web.site import PageRequest
from tallystick_console.web.text import whole_cents


def test_used_credit_circulates_and_granted_credit_counts_against_the_ceiling():
    totals = UnitTotals(issued=50, burned=60, credit_granted=1_000, is_deferred=False)
    assert Supply(totals, 400, None).in_circulation == 390
    assert [Supply(totals, 400, each).room for each in (None, 0, 1_000)] == [None, 0, 10]


def test_a_refund_reduces_the_share_of_whoever_gets_it():
    shares = {b"ann": Sum(charged=80, given_back=8), b"grant": Sum(charged=20, given_back=2)}
    sums = {Group(b"", customer=b"ann", counterparty=x): each for x, each in shares.items()}
    total = summaries.ChargeSummary(sums, str).total()
    assert (total.net, total.from_grants, total.after_grants) == (90, 18, 72)


@pytest.mark.parametrize(
    ("balance", "exponent", "shown"), [(98_289, 3, 98_280), (9, 3, 9), (-15, 3, -15), (77, 0, 77)]
)
def test_a_rounded_balance_is_neither_too_high_nor_empty(balance, exponent, shown):
    assert whole_cents(balance, exponent) == shown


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
    ("query", "last_call", "first", "last"),
    [
        ("", "03-01", "03-01", "03-31"),
        ("", "01-31", "01-31", "03-01"),
        ("", "01-30", "03-01", "03-31"),
        ("period=30d", "03-01", "01-31", "03-01"),
        ("month=2026-03", "02-28", "03-01", "03-31"),
    ],
)
def test_a_new_month_without_calls_shows_the_last_30_days(
    monkeypatch, query, last_call, first, last
):
    day = date.fromisoformat(f"2026-{last_call}")
    monkeypatch.setattr(summaries, "visible_charges", lambda _console, _viewer, period: period)
    fee = {Group(b"", provider=b"hub", model=FEE_MODEL): Sum(charges=1)}
    call = {Group(b"", provider=b"lab", model="demo"): Sum(charges=1)}
    monkeypatch.setattr(summaries.reports, "sums", lambda _, x, *__: call if day in x.days else fee)
    follower = SimpleNamespace(read=lambda query: query(None))
    console = SimpleNamespace(follower=follower, account=b"hub", names=lambda _: str)
    site = SimpleNamespace(zone=UTC, now_ns=lambda: parse_instant("2026-03-01T08:00:00Z"))
    request = Request({"type": "http", "query_string": query.encode()})
    period = summaries.chart_period(console, PageRequest(site, request, viewer=object()))
    assert (f"{period.first:%m-%d}", f"{period.last:%m-%d}") == (first, last)
