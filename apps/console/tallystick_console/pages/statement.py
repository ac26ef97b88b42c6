"""A customer's monthly statement, as a page to print and as a file to send."""

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import replace
from datetime import tzinfo
from ipaddress import ip_address
from typing import Final, NamedTuple, TypeVar
from urllib.parse import urlsplit

from starlette.responses import Response

from tallystick import AccountId
from tallystick.prices.meters import BY_LABEL, Meter
from tallystick.statements import reports
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.commission import rounded
from tallystick.statements.exports.invoice import Sum
from tallystick.statements.reports import Charge, Dimension, Group, Selection
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.calls import check_exportable
from tallystick_console.pages.forms import account_of
from tallystick_console.pages.summaries import BY_PAYER, ChargeSummary, summarize, visible_charges
from tallystick_console.reports.call_details import CallReader
from tallystick_console.reports.period_balances import PeriodBalances, own_payments
from tallystick_console.reports.unit_prices import Prices, UsageByPrice, daily_sums
from tallystick_console.web import text
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.billing.pricing import listed_price
from tallystick_gateway.customers.lookup import Customer
from tallystick_gateway.settings import Console, Settings
from tallystick_gateway.store import debits
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()
_T = TypeVar("_T")


class PricedLine(NamedTuple):
    """A line of usage. `provider` is empty unless providers have different prices."""

    model: str
    meter: str
    provider: str
    price: int  # per million
    quantity: int

    @property
    def amount(self) -> int:
        return rounded(self.quantity * self.price)


@PAGES.get(
    "/statement",
    Role.SELLER,
    Role.CUSTOMER,
    menu=translatable("Statement"),
    menu_role=Role.CUSTOMER,
)
def statement(console: ConsoleContext, visit: PageRequest) -> Response:
    viewer, period = visit.who, visit.month()
    if not (viewer.payer or visit.query("customer")):
        return visit.redirect("/books", month=visit.query("month"))
    account = viewer.payer.account if viewer.payer else account_of(visit.query("customer"))
    customer = account and console.lookup.customer(account.hex())
    if not customer or visit.query("customer").lower() not in {"", customer.account}:
        raise visit.not_found()
    console.follower.refresh()
    selection = replace(visible_charges(console, viewer, period), customers=[customer.id])
    is_file = bool(visit.query("download"))
    if is_file:
        check_exportable(console, visit, selection)
    agreement = console.follower.agreement(selection.accounts)
    sums, days = console.follower.read(lambda x: _read_sums(x, selection, visit.site.zone))
    summary = summarize(console, sums)
    labels = console.key_names(viewer, [customer.id], {x.end_user or b"" for x in summary.sums})
    paid = own_payments(sums)[customer.id]
    priced = _read(visit, lambda: _priced_lines(console, visit, selection, days)) or []
    is_whole_account = selection.end_users is None
    has_title = visit.site.title != Console().title
    response = visit.render(
        "statement",
        customer=customer,
        seller=visit.site.title
        if has_title
        else default_seller(visit.base_url, console.settings.name),
        has_title=has_title,
        balances=is_whole_account
        and _read(visit, lambda: _balances(console, customer, selection, paid)),
        debit_kinds={
            x.sequence: x.kind for x in debits.of_account(console.database, customer.account)
        },
        priced=priced,
        unpriced=_unpriced_amounts(summary, priced),
        period=period,
        number=f"{period.first:%Y%m}-{customer.account[:12]}",
        is_final=period.after <= visit.today,
        only_key="" if is_whole_account else viewer.name,
        by_key=summary.by(lambda group: group.end_user if group.end_user in labels else None),
        key_names=labels,
        total=summary.total(),
        agreement=agreement,
        style=(text.PACKAGE / "static/console.css").read_text("utf-8") if is_file else "",
    )
    if is_file:
        name = f"statement-{period.first:%Y-%m}-{customer.account[:12]}.html"
        response.headers["content-disposition"] = f'attachment; filename="{name}"'
    return response


def default_seller(url: str, provider: str) -> str:
    """Returns the console's domain, or else the name of the gateway's own provider if it is set."""
    host = urlsplit(url).hostname or "localhost"
    try:
        ip_address(host)
    except ValueError:
        if host != "localhost":
            return host
    return "" if provider == Settings.model_fields["name"].default else provider


def _read_sums(
    projection: Projection, sales: Selection, zone: tzinfo
) -> tuple[dict[Group, Sum], dict[Group, Sum]]:
    """Reads the sums of all tables at one moment, so that they agree while calls go on."""
    by = Dimension.MODEL, Dimension.END_USER, *BY_PAYER
    with projection.snapshot():
        return reports.sums(projection, sales, *by), daily_sums(projection, sales, zone)


def _read(visit: PageRequest, read: Callable[[], _T]) -> _T | None:
    """During an outage, a page says that a part is missing, and a download fails."""
    return read() if visit.query("download") else visit.attempt(read)


def _balances(
    console: ConsoleContext, customer: Customer, sales: Selection, paid: Sum
) -> PeriodBalances | None:
    readers = console.run(console.customers.readers(customer))
    reader = console.balance_reader(sales)
    return reader.read(customer.id, readers, paid, limits.MAX_STATEMENT_RECORDS)


def _unpriced_amounts(summary: ChargeSummary, priced: list[PricedLine]) -> dict[str, int]:
    """Returns what each model was charged beyond its priced lines, before refunds.

    A difference of up to one minor unit per charge and per line is rounding, and is left out. A
    model with charges but no priced line is always listed.
    """
    found = {}
    for model, row in summary.by_model().items():
        amounts = [line.amount for line in priced if line.model == model]
        rest = row.net + row.refunds - sum(amounts)
        if abs(rest) > row.charges + len(amounts) or (row.charges and not amounts):
            found[model] = rest
    return found


def _priced_lines(
    console: ConsoleContext, visit: PageRequest, sales: Selection, days: dict[Group, Sum]
) -> list[PricedLine]:
    providers = console.providers()

    def read_prices(charge: Charge) -> Prices | None:
        payee = providers[AccountId(charge.provider)].payee
        return CallReader(console.ledger, charge, payee.account, payee.signer).details().prices

    found = UsageByPrice(console.follower.charges(), read_prices).read(sales, visit.site.zone, days)
    name = console.names(each for line in found for each in (line.model, line.meter))
    prices = defaultdict[tuple[str, str], set[int]](set)
    for line in found:  # by name, because each provider has its own IDs
        prices[name(line.model), name(line.meter)].add(line.price)
    has_several = len({line.provider for line in found}) > 1
    quantities = Counter[tuple[str, str, str, int]]()
    for line, count in found.items():
        model, meter = name(line.model), name(line.meter)
        is_named = has_several and len(prices[model, meter]) > 1
        provider = providers[AccountId(line.provider)].name if is_named else ""
        quantities[model, meter, provider, listed_price(line.price)] += count
    lines = (PricedLine(*item, count) for item, count in quantities.items())
    return sorted(
        lines, key=lambda x: (x.model, BY_LABEL.get(x.meter, Meter.UNKNOWN), x.price, x.provider)
    )
