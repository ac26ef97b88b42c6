"""The month's invoice export: the file that `tallystick export --format invoice` writes."""

import tempfile
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple

from starlette.background import BackgroundTask
from starlette.responses import FileResponse, Response

from tallystick.statements import reports
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.exports.csv_files import Reader
from tallystick.statements.exports.export_rows import Exported, Names
from tallystick.statements.internal import read_payers
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.calls import check_exportable
from tallystick_console.pages.summaries import BY_PAYER, visible_charges
from tallystick_console.web.jobs import MonthlyJobs, waiting_page
from tallystick_console.web.site import PageRequest, Pages, Period, Viewer
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()


class _InvoiceFile(NamedTuple):
    path: Path
    folder: tempfile.TemporaryDirectory[str]  # deleted with this object


_JOBS: Final = MonthlyJobs[_InvoiceFile]()


@PAGES.get("/invoice.csv", Role.SELLER, Role.PROVIDER)
def invoice(console: ConsoleContext, visit: PageRequest) -> Response:
    period, viewer = visit.month(), visit.who
    check_exportable(console, visit, visible_charges(console, viewer, period))
    write = partial(_write, console, viewer, period)
    file = _JOBS.result(visit, lambda: console.follower.submit(write, is_export=True))
    if file is None:
        return waiting_page(visit)
    # The task keeps the folder until the file is sent. Another request may be sending it too.
    return FileResponse(file.path, filename=file.path.name, background=BackgroundTask(id, file))


def _write(
    console: ConsoleContext, viewer: Viewer, period: Period, projection: Projection
) -> _InvoiceFile:
    folder = tempfile.TemporaryDirectory(prefix="invoice-")
    path = Path(folder.name, f"invoice-{period.first:%Y-%m}.csv")
    providers, selection = (
        console.visible_providers(viewer),
        visible_charges(console, viewer, period),
    )
    accounts = [
        Exported(account, each.payee.signer.principal, console.settings.unit, console.exponent, ())
        for account, each in providers.items()
    ]
    parties = {
        each for by in BY_PAYER for _, each in reports.net_amounts(projection, selection, by)
    }
    named = console.customer_names(viewer, parties)
    named |= {account: each.name for account, each in providers.items()}
    named[console.account] = console.settings.name
    names = Names(lambda x: named.get(x, ""), name=cache(lambda x: console.names([x])(x)))
    own = console.own_accounts.find(read_payers(projection, selection).third_parties)
    reports.write_invoice_of(
        projection,
        path,
        accounts,
        names,
        *period.span_ns,
        period.zone,
        reader=Reader.EXCEL,
        own_accounts=own,
    )
    return _InvoiceFile(path, folder)
