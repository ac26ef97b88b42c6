"""A customer's monthly statement, as a page to print and as a file to send."""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import tzinfo
from typing import Final, TypeVar
from urllib.parse import urlsplit

from starlette.responses import Response

from tallystick import AccessDenied, AccountId, ArchiveUnavailable
from tallystick.prices.meters import BY_LABEL, Meter
from tallystick.statements import reports
from tallystick.statements.commission import rounded
from tallystick.statements.invoice import Sum
from tallystick.statements.reports import Charge, Dimension, Group, Selection
from tallystick.statements.sqlite_projection import Projection
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.calls import check_exportable
from tallystick_console.pages.forms import account_of
from tallystick_console.pages.summaries import summarize, visible_charges
from tallystick_console.reports.call_details import CallReader
from tallystick_console.reports.period_balances import PeriodBalances, read_period_balances
from tallystick_console.reports.unit_prices import Prices, UsageByPrice, daily_sums
from tallystick_console.web import text
from tallystick_console.web.site import PageRequest, Pages
from tallystick_gateway.customers.lookup import Customer
from tallystick_gateway.settings import Console
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()
_CENT_DIGITS: Final = 2
_T = TypeVar("_T")


@PAGES.get("/statement", Role.SELLER, Role.CUSTOMER)
def statement(console: ConsoleContext, visit: PageRequest) -> Response:
    viewer, period = visit.who, visit.month()
    if not (viewer.payer or visit.query("customer")):
        return visit.redirect("/customers")
    account = viewer.payer.account if viewer.payer else account_of(visit.query("customer"))
    customer = account and console.lookup.customer(account.hex())
    if not customer or visit.query("customer").lower() not in {"", customer.account}:
        raise visit.not_found()
    console.follower.refresh()
    selection = replace(visible_charges(console, viewer, period), customers=[customer.id])
    is_file = bool(visit.query("download"))
    if is_file:
        check_exportable(console, visit, selection)
    sums, days = console.follower.read(lambda x: _read_sums(x, selection, visit.site.zone))
    summary = summarize(console, sums)
    labels = console.key_names(viewer, [customer.id], {x.end_user or b"" for x in summary.sums})
    total = summary.total()
    paid = summary.where(lambda group: group.counterparty == customer.id).total().net
    digits = min(console.exponent, _CENT_DIGITS)
    cent = 10 ** (console.exponent - digits)
    is_whole_account = selection.end_users is None
    has_title = visit.site.title != Console().title
    response = visit.render(
        "statement",
        customer=customer,
        seller=visit.site.title if has_title else urlsplit(visit.base_url).netloc,
        has_title=has_title,
        balances=is_whole_account and _read(visit, lambda: _balances(console, customer, selection)),
        priced=_read(visit, lambda: _priced_lines(console, visit, selection, days)) or [],
        period=period,
        number=f"{period.first:%Y%m}-{customer.account[:12]}",
        is_final=period.after <= visit.today,
        only_key="" if is_whole_account else viewer.name,
        summary=summary,
        by_key=summary.by(lambda group: group.end_user if group.end_user in labels else None),
        key_names=labels,
        total=total,
        from_grants=total.net - paid,
        paid=paid,
        rounded=text.decimal((abs(paid) + cent // 2) // cent * (-1 if paid < 0 else 1), digits),
        agreement=console.follower.agreement(selection.accounts),
        style=(text.PACKAGE / "static/console.css").read_text("utf-8") if is_file else "",
    )
    if is_file:
        name = f"statement-{period.first:%Y-%m}-{customer.account[:12]}.html"
        response.headers["content-disposition"] = f'attachment; filename="{name}"'
    return response


def _read_sums(
    projection: Projection, sales: Selection, zone: tzinfo
) -> tuple[dict[Group, Sum], dict[Group, Sum]]:
    """Reads the sums of all tables at one moment, so that they agree while calls go on."""
    by = Dimension.MODEL, Dimension.END_USER, Dimension.COUNTERPARTY
    with projection.snapshot():
        return reports.sums(projection, sales, *by), daily_sums(projection, sales, zone)


def _read(visit: PageRequest, read: Callable[[], _T]) -> _T | None:
    """During an outage, a page says that a part is missing, and a download fails."""
    return read() if visit.query("download") else visit.attempt(read)


def _balances(
    console: ConsoleContext, customer: Customer, sales: Selection
) -> PeriodBalances | None:
    readers = console.run(console.customers.readers(customer))
    if customer.is_managed and not readers:  # as after it was closed
        readers = [console.run(console.customers.owner(customer))]
    with suppress(ArchiveUnavailable):
        for signer in readers:
            with suppress(AccessDenied):
                return read_period_balances(
                    console.ledger, console.follower, sales, customer.id, signer
                )
    return None


def _priced_lines(
    console: ConsoleContext, visit: PageRequest, sales: Selection, days: dict[Group, Sum]
) -> list[tuple[str, str, int, int, int]]:
    """Returns each line's model, meter, price per million, quantity and amount."""

    def read_prices(charge: Charge) -> Prices | None:
        payee = console.providers()[AccountId(charge.provider)].payee
        return CallReader(console.ledger, charge, payee.account, payee.signer).details().prices

    found = UsageByPrice(console.follower.charges(), read_prices).read(sales, visit.site.zone, days)
    name = console.names(each for line in found for each in (line.model, line.meter))
    quantities = Counter[tuple[str, str, int]]()  # by name, because each provider has its own IDs
    for line, count in found.items():
        quantities[name(line.model), name(line.meter), line.price] += count
    lines = [
        (model, meter, price, count, rounded(count * price))
        for (model, meter, price), count in quantities.items()
    ]
    return sorted(lines, key=lambda x: (x[0], BY_LABEL.get(x[1], Meter.UNKNOWN), x[2]))
