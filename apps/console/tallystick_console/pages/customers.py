"""The seller's list of customers, and those who are running low."""

import csv
import io
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Final

from starlette.responses import Response

from tallystick.statements import reports
from tallystick.statements.reports import Dimension, Selection
from tallystick.texts.escaping import for_csv
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.calls import check_exportable
from tallystick_console.pages.customer import show_customer
from tallystick_console.pages.customer_types import Standing, read_open_claims, read_standings
from tallystick_console.pages.summaries import (
    BY_PAYER,
    SummaryRow,
    summarize_amounts,
    visible_charges,
)
from tallystick_console.pages.team import budget_fields
from tallystick_console.web.jobs import MonthlyJobs, waiting_page
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import decimal, translatable
from tallystick_gateway.customers.lookup import Customer
from tallystick_gateway.customers.managed import CustomerDetails
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()
_COLUMNS: Final = (
    *("name", "account", "contact", "state", "month", "charges", "spent", "unit"),
    *("available", "credit_limit", "trial_credit", "balance", "type", "open_claims"),
)
_JOBS: Final = MonthlyJobs[str]()
_THREAD: Final = ThreadPoolExecutor(1, "customers")


@PAGES.get("/customers", Role.SELLER, menu=translatable("Customers"))
def customers(console: ConsoleContext, visit: PageRequest) -> Response:
    text, start = visit.query("search").replace("\0", ""), visit.number(visit.query("start"))
    size = limits.ROWS_PER_PAGE
    period, is_by_spending = visit.month(), visit.query("sort") == "spent"
    console.follower.refresh()
    sales = visible_charges(console, visit.who, period)
    if is_by_spending:
        spent = console.follower.read(lambda x: reports.net_amounts(x, sales, Dimension.CUSTOMER))
        amounts = {account: amount for (_, account), amount in spent.items()}
        found = console.lookup.search_ranked(text, start, size + 1, amounts)
    else:
        found = console.lookup.search(text, start, size + 1)
    page, balances = [x.id for x in found[:size]], console.balances
    # The last sweep found these customers low. Their balances are read again with the page's.
    suspects = [*balances.low()][: limits.TOP_ROWS]
    rows = visit.attempt(lambda: balances.read({*page, *suspects})) or {}
    standings = visit.attempt(lambda: read_standings(console, rows)) or {}
    low = balances.low()
    balances.is_wanted.set()
    selection = replace(sales, customers=page)
    agreement = console.follower.agreement(selection.accounts)
    return visit.render(
        "customers",
        period=period,
        customers=found[:size],
        can_add=console.settings.register_key is not None,
        following=start + size if len(found) > size else 0,
        names=console.customer_names(visit.who, {*page, *suspects}),
        standings={each: standings.get(each, Standing()) for each in page},
        spent=_spending(console, selection),
        low=low,
        low_elsewhere=[each for each in low if each in suspects and each not in page],
        claims=visit.attempt(lambda: read_open_claims(console)) or {},
        is_by_spending=is_by_spending,
        agreement=agreement,
    )


def _spending(console: ConsoleContext, selection: Selection) -> dict[bytes | None, SummaryRow]:
    sums = console.follower.read(lambda x: reports.sums(x, selection, *BY_PAYER))
    return summarize_amounts(console, sums).by(lambda group: group.customer)


@PAGES.get("/customers.csv", Role.SELLER)
def customers_csv(console: ConsoleContext, visit: PageRequest) -> Response:
    """Lists all customers with their spending in a month, and their present balances."""
    period = visit.month()
    sales, month = visible_charges(console, visit.who, period), f"{period.first:%Y-%m}"
    check_exportable(console, visit, sales)
    content = _JOBS.result(visit, lambda: _THREAD.submit(_write_csv, console, sales, month))
    if content is None:
        return waiting_page(visit)
    headers = {"content-disposition": f'attachment; filename="customers-{month}.csv"'}
    # Excel needs the byte-order mark of `utf-8-sig` to show names beyond ASCII.
    return Response(content.encode("utf-8-sig"), headers=headers, media_type="text/csv")


def _write_csv(console: ConsoleContext, sales: Selection, month: str) -> str:
    """Returns the text of the CSV file, with all customers sorted by name."""
    rows: list[dict[str, object]] = []
    after, claims = "", read_open_claims(console)
    while batch := console.lookup.page(after, limits.ROWS_PER_PAGE):
        rows += _csv_rows(console, sales, batch, claims)
        after = batch[-1].account
    rows.sort(key=lambda row: str(row["name"]).casefold())
    file = io.StringIO()
    writer = csv.DictWriter(file, _COLUMNS)
    writer.writeheader()
    writer.writerows(row | {"month": month} for row in rows)
    return file.getvalue()


def _csv_rows(
    console: ConsoleContext,
    sales: Selection,
    batch: Sequence[Customer],
    claims: Mapping[bytes, int],
) -> list[dict[str, object]]:
    """Returns a CSV row for each customer. An unreadable account has only spending and claims."""
    accounts = [each.id for each in batch]
    standings = read_standings(console, console.balances.read(accounts))
    spending = _spending(console, replace(sales, customers=accounts))
    rows = []
    for customer in batch:
        standing = standings.get(customer.id, Standing())
        spent = spending.get(customer.id, SummaryRow())
        amounts = {"spent": spent.net, "open_claims": claims.get(customer.id, 0)}
        if standing.account:
            amounts |= {
                "available": standing.available,
                "credit_limit": standing.account.credit_limit,
                "trial_credit": standing.trial_credit,
                "balance": standing.account.balance,
            }
        row: dict[str, object] = {
            "name": for_csv(customer.title),
            "account": for_csv(customer.account),
            "contact": for_csv(customer.contact),
            "state": customer.state or "active",
            "charges": spent.charges,
            "unit": for_csv(console.settings.unit),
            "type": standing.type,
        }
        rows.append(row | {name: decimal(x, console.exponent) for name, x in amounts.items()})
    return rows


@PAGES.post("/customers", Role.SELLER, form_page=customers, shows_secret=True)
def add(console: ConsoleContext, visit: PageRequest) -> Response:
    limit = {x: y for x, y in budget_fields(console, visit).items() if y is not None}
    details = CustomerDetails(visit.field("name"), contact=visit.field("contact"), limit=limit)
    customer, secret = console.run(console.customers.create(details))
    console.customers.add_to_address_book(customer)
    return show_customer(console, visit, customer, secret)
