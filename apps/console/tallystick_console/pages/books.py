"""The seller's books: each customer's month, from its opening to its closing balance."""

import csv
import io
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from starlette.responses import Response

from tallystick import Signer
from tallystick.statements.reports import Dimension, Selection, net_amounts
from tallystick.texts.escaping import for_csv
from tallystick_console import limits
from tallystick_console.console import ConsoleContext, short_id
from tallystick_console.pages.calls import check_exportable
from tallystick_console.pages.summaries import visible_charges
from tallystick_console.reports.period_balances import read_own_payments
from tallystick_console.web.jobs import MonthlyJobs, waiting_page
from tallystick_console.web.site import LEDGER_UNREACHABLE, PageRequest, Pages
from tallystick_console.web.text import decimal, translatable
from tallystick_gateway.customers.lookup import Customer
from tallystick_gateway.store.codes import CODE_SOURCE
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.payments import Payments

PAGES: Final = Pages[ConsoleContext]()


class Figures(NamedTuple):
    """A row of the books. Of an unreadable account, the gateway knows its own sales and top-ups."""

    opening_balance: int | None
    top_ups: int | None
    usage: int
    refunds: int
    other_movements: int | None
    closing_balance: int | None


class Row(NamedTuple):
    """`redeemed` is the part of the top-ups that came from codes."""

    customer: Customer
    figures: Figures
    to_invoice: int | None
    redeemed: int = 0


@dataclass(frozen=True, slots=True)
class Books:
    read_at_ns: int
    rows: list[Row]


_JOBS: Final = MonthlyJobs[Books]()
_THREAD: Final = ThreadPoolExecutor(1, "books")
_LATEST: Final[dict[int, Books]] = {}  # only one, by the start of its month


@PAGES.get("/books", Role.SELLER, menu=translatable("Books and statements"))
def books(console: ConsoleContext, visit: PageRequest) -> Response:
    period, start = visit.month(), visit.number(visit.query("start"))
    found = _books(console, visit)
    if found is None:
        return waiting_page(visit)
    end = start + limits.BOOKS_ROWS
    # An unreadable account has no balances, so it counts only towards `top_ups` and `usage`.
    complete = [x.figures for x in found.rows if x.figures.closing_balance is not None]
    closing = [each.closing_balance or 0 for each in complete]
    return visit.render(
        "books",
        period=period,
        read_at_ns=found.read_at_ns,
        rows=found.rows[start:end],
        following=end if end < len(found.rows) else 0,
        total=Figures(*map(sum, zip(*complete, strict=True))) if complete else None,
        to_invoice=sum(each.to_invoice or 0 for each in found.rows),
        top_ups=sum(each.figures.top_ups or 0 for each in found.rows),
        usage=sum(each.figures.usage - each.figures.refunds for each in found.rows),
        # A positive balance is credit that a customer has not used. A negative one is its debt.
        unused=sum(max(0, each) for each in closing),
        owed=sum(max(0, -each) for each in closing),
        undecided=sum(each.to_invoice is None for each in found.rows),
        has_unreadable=len(complete) < len(found.rows),
    )


@PAGES.get("/books.csv", Role.SELLER)
def books_csv(console: ConsoleContext, visit: PageRequest) -> Response:
    month_books, month = _books(console, visit), f"{visit.month().first:%Y-%m}"
    if month_books is None:
        return waiting_page(visit)
    file, unit = io.StringIO(), for_csv(console.settings.unit)
    writer = csv.writer(file)
    writer.writerow(("name", *Figures._fields, "unit", "month", "account", "contact", "to_invoice"))
    for customer, figures, to_invoice, _ in month_books.rows:
        *amounts, invoiced = (
            "" if each is None else decimal(each, console.exponent)
            for each in (*figures, to_invoice)
        )
        name, account, contact = map(for_csv, (customer.title, customer.account, customer.contact))
        writer.writerow((name, *amounts, unit, month, account, contact, invoiced))
    headers = {"content-disposition": f'attachment; filename="books-{month}.csv"'}
    # Excel needs the byte-order mark of `utf-8-sig` to show names beyond ASCII.
    return Response(file.getvalue().encode("utf-8-sig"), headers=headers, media_type="text/csv")


def _books(console: ConsoleContext, visit: PageRequest) -> Books | None:
    """Returns the books of the visit's month, or None while they are still being read.

    A recent result in `_LATEST` is reused if it was read after the month's end, and so covers the
    whole month. A further page (`start` in the query) also reuses it, to continue the same table.
    """
    sales = visible_charges(console, visit.who, visit.month())
    now_ns, latest = console.database.now_ns(), _LATEST.get(sales.from_ns)
    check_exportable(console, visit, sales)
    is_recent = latest and 0 <= now_ns - latest.read_at_ns < limits.BOOKS_REUSE_NS
    if latest and is_recent and (latest.read_at_ns >= sales.to_ns or visit.query("start")):
        return latest
    return _JOBS.result(visit, lambda: _THREAD.submit(_read_books, console, sales, now_ns))


def _read_books(console: ConsoleContext, sales: Selection, now_ns: int) -> Books:
    """Reads every customer's row for the month of `sales`, and caches the result for `_books`.

    It leaves out empty rows, so that a new customer changes no earlier month.
    """
    month_books = Books(now_ns, [])
    for customers in _customer_batches(console, sales):
        rows = [*_rows(console, sales, customers)]
        unreadable = [row for row in rows if row.figures.closing_balance is None]
        readable = (row for row in rows if row.figures.closing_balance is not None)
        # Transfers that cancel in `other` can leave an amount to invoice, or one to check.
        month_books.rows.extend(x for x in readable if any(x.figures) or x.to_invoice != 0)
        month_books.rows.extend(_with_recorded_top_ups(console, sales, unreadable))
    month_books.rows.sort(key=lambda row: row.customer.title.casefold())
    _LATEST.clear()  # only the month that was read last is cached
    _LATEST[sales.from_ns] = month_books
    return month_books


def _with_recorded_top_ups(
    console: ConsoleContext, sales: Selection, unreadable: list[Row]
) -> Iterator[Row]:
    """Yields the rows of unreadable accounts, with the top-ups that the gateway has recorded.

    Such an account, for example a closed customer's, may have had a balance even if its row has no
    amounts. So an empty row is left out only for an unmanaged customer that got its first API key
    after the month, or never had one.
    """
    accounts = [row.customer.id for row in unreadable]
    payments, period = Payments(console.database), (sales.from_ns, sales.to_ns)
    top_ups = payments.credited_totals(accounts, *period)
    redeemed = payments.credited_totals(accounts, *period, CODE_SOURCE)
    had_keys = console.lookup.with_keys_before(accounts, sales.to_ns)
    for row in unreadable:
        customer, figures = row.customer, row.figures._replace(top_ups=top_ups[row.customer.id])
        if any(figures) or customer.is_managed or customer.id in had_keys:
            yield row._replace(figures=figures, redeemed=redeemed[customer.id])


def _customer_batches(console: ConsoleContext, sales: Selection) -> Iterator[list[Customer]]:
    """Yields the gateway's customers, and then those who bought without an API key."""
    buyers = console.follower.read(lambda x: net_amounts(x, sales, Dimension.CUSTOMER))
    # Providers appear as buyers because they pay the commission, but they are not customers.
    unknown = {account for _, account in buyers} - {*sales.accounts}
    after, size = "", limits.BOOKS_ROWS
    while customers := console.lookup.page(after, size):
        yield customers
        unknown -= {each.id for each in customers}
        after = customers[-1].account
    others = [Customer(each.hex(), "", short_id(each)) for each in unknown]
    yield from (others[at : at + size] for at in range(0, len(others), size))


def _rows(console: ConsoleContext, sales: Selection, customers: list[Customer]) -> Iterator[Row]:
    """Yields each customer's row. An unreadable account has only its usage and refunds."""
    accounts, signers = [each.id for each in customers], defaultdict[bytes, list[Signer]](list)
    # A payer under a mandate has no signer, so it cannot read the account.
    for payer in console.lookup.readers(accounts):
        signers[payer.account] += [payer.signer] if payer.signer else []
    sales = replace(sales, customers=accounts)
    reader, payments = console.balance_reader(sales), read_own_payments(console.follower, sales)
    redemptions = Payments(console.database).sequences_of(accounts, CODE_SOURCE)

    def read(customer: Customer) -> Row:
        """Reads one row. Only an unmanaged customer's history is subject to the record limit."""
        paid = payments[customer.id]
        max_records = None if customer.is_managed else limits.MAX_STATEMENT_RECORDS
        row = reader.read(customer.id, signers[customer.id], paid, max_records)
        if row is None:
            own_sales = Figures(None, None, paid.charged, paid.given_back, None, None)
            return Row(customer, own_sales, None)
        figures = Figures(row.opening, row.top_ups, row.usage, row.refunds, row.other, row.closing)
        return Row(customer, figures, row.to_invoice(redemptions), row.redeemed(redemptions))

    def read_with_retries(customer: Customer) -> Row:
        for _ in range(limits.BOOKS_RETRIES):
            with suppress(*LEDGER_UNREACHABLE):
                return read(customer)
        return read(customer)

    with ThreadPoolExecutor(limits.BOOKS_READS_IN_FLIGHT, "balances") as threads:
        yield from threads.map(read_with_retries, customers)
