"""The month's sales: of all providers for the seller, and a provider's own for that provider."""

import tempfile
from collections.abc import Hashable
from pathlib import Path
from typing import Final

from starlette.background import BackgroundTask
from starlette.responses import FileResponse, Response

from tallystick.statements import reports
from tallystick.statements.csv_files import Reader
from tallystick.statements.export_rows import Exported, Names
from tallystick.statements.reports import Dimension
from tallystick.statements.sqlite_projection import Projection
from tallystick_console import limits
from tallystick_console.console import Console
from tallystick_console.errors import PageError
from tallystick_console.summaries import chart_of, selection_of, summarize
from tallystick_console.web.site import Pages, Visit
from tallystick_console.web.text import translatable
from tallystick_gateway import live_status
from tallystick_gateway.logins import Role
from tallystick_gateway.providers import Members

PAGES: Final = Pages[Console]()
_EXPORTING: Final[dict[Hashable, Path]] = {}  # a waiting export occupies a thread for pages


@PAGES.get("/revenue", Role.SELLER, menu=translatable("Revenue"))
def revenue(console: Console, visit: Visit) -> Response:
    values, period = _sales(console, visit), visit.month()
    selection, providers = selection_of(console, visit.who, period), console.providers()
    by, count = (Dimension.CUSTOMER, Dimension.PROVIDER), limits.TOP_ROWS + len(providers)
    sums = console.follower.read(lambda x: reports.largest(x, selection, by, count))
    customers = summarize(console, sums, _rates(console, visit)).where(
        lambda x: not (x.customer in providers and x.provider == console.account)  # the commission
    )
    top = dict([*customers.by(lambda x: x.customer or b"").items()][: limits.TOP_ROWS])
    names = console.customer_names(visit.who, top)
    return visit.render("revenue", **values, customers=top, customer_names=names)


@PAGES.get("/earnings", Role.PROVIDER, menu=translatable("Earnings"))
def earnings(console: Console, visit: Visit) -> Response:
    ((account, provider),) = console.visible_providers(visit.who).items()
    database, signer = console.database, provider.payee.signer
    members = Members(database).all() if provider.member else []
    return visit.render(
        "earnings",
        **_sales(console, visit),
        account=visit.attempt(lambda: console.ledger.accounts.get(account, signer=signer)),
        member=next((each for each in members if each.file.account_id == account), None),
        upstreams=[x for x in live_status.read_upstreams(database) if x.account == account.hex()],
        attempts=live_status.read_attempts(database).get(provider.name, {}),
    )


@PAGES.get("/invoice.csv", Role.SELLER, Role.PROVIDER)
def invoice(console: Console, visit: Visit) -> Response:
    """The same file as `tallystick export --format invoice` writes for these accounts."""
    period, viewer, unit = visit.month(), visit.who, console.settings.unit
    console.follower.refresh(limits.LEDGER_DEADLINE_S)
    providers, selection = console.visible_providers(viewer), selection_of(console, viewer, period)
    accounts = [
        Exported(account, each.payee.signer.principal, unit, console.exponent, ())
        for account, each in providers.items()
    ]
    folder = tempfile.TemporaryDirectory(prefix="invoice-")
    path = Path(folder.name, f"invoice-{period.first:%Y-%m}.csv")

    def write(projection: Projection) -> None:
        payers = reports.net_amounts(projection, selection, Dimension.COUNTERPARTY)
        named = console.customer_names(viewer, [each for _, each in payers])
        named |= {account: each.name for account, each in providers.items()}
        names = Names(lambda x: named.get(x, ""), name=lambda x: console.names([x])(x))
        reports.write_invoice_of(
            projection, path, accounts, names, *period.span_ns, period.zone, reader=Reader.EXCEL
        )

    if _EXPORTING.setdefault(viewer.budget, path) != path:
        raise PageError(visit.gettext("Wait until your other downloads have finished."), 429)
    try:
        console.follower.read(write, is_export=True)
    finally:
        del _EXPORTING[viewer.budget]
    return FileResponse(path, filename=path.name, background=BackgroundTask(folder.cleanup))


def _rates(console: Console, visit: Visit) -> dict[bytes | None, int]:
    providers = console.visible_providers(visit.who).items()
    return visit.attempt(lambda: {x: console.commission_rate(y) for x, y in providers}) or {}


def _sales(console: Console, visit: Visit) -> dict[str, object]:
    """Returns the template variables that the seller's and a provider's page share."""
    period, providers = visit.month(), console.visible_providers(visit.who)
    console.follower.refresh()
    selection = selection_of(console, visit.who, period)
    by = Dimension.DAY, Dimension.MODEL, Dimension.PROVIDER
    sums = console.follower.read(lambda x: reports.sums(x, selection, *by, zone=period.zone))
    everything = summarize(console, sums, _rates(console, visit))
    summary = everything.without_commission(console.account)
    by_provider = summary.by(lambda group: group.provider)
    return {
        "period": period,
        "summary": summary,
        "chart": chart_of(summary, period),
        "providers": providers,
        "by_provider": by_provider,
        "own_sales": summary.where(lambda group: group.provider == console.account).total().net,
        "collected": everything.total().net - summary.total().net,
        "has_commission": any(summary.rates.values()),
        "agreement": console.follower.agreement(selection.accounts),
    }
