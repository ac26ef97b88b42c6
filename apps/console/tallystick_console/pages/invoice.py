"""The month's invoice export: the file that `tallystick export --format invoice` writes.

A large one takes longer than a request may, so a page reloads until the file is ready.
"""

import tempfile
import threading
import time
from collections.abc import Hashable
from concurrent.futures import Future, wait
from dataclasses import dataclass
from functools import cache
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
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.calls import check_exportable
from tallystick_console.pages.summaries import visible_charges
from tallystick_console.web.site import PageRequest, Pages, Period, Viewer
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()


@dataclass(slots=True)
class _InvoiceExport:
    period: Period
    folder: tempfile.TemporaryDirectory[str]  # deleted with this object at the latest
    written: Future[Path]
    asked_at: float


_EXPORTS: Final[dict[Hashable, _InvoiceExport]] = {}  # at most one for each login
_LOCK: Final = threading.Lock()


@PAGES.get("/invoice.csv", Role.SELLER, Role.PROVIDER)
def invoice(console: ConsoleContext, visit: PageRequest) -> Response:
    period, viewer = visit.month(), visit.who
    check_exportable(console, visit, visible_charges(console, viewer, period))
    with _LOCK:
        export, now = _EXPORTS.get(viewer.budget), time.monotonic()
        if export and export.period != period and not export.written.done():
            raise PageError(visit.gettext("Wait until your other downloads have finished."), 429)
        is_old = export and export.written.done() and now > export.asked_at + limits.STALE_AFTER_S
        if export is None or export.period != period or is_old:
            folder = tempfile.TemporaryDirectory(prefix="invoice-")
            path = Path(folder.name, f"invoice-{period.first:%Y-%m}.csv")
            written = console.follower.submit(
                lambda projection: _write(console, viewer, period, projection, path), is_export=True
            )
            export = _EXPORTS[viewer.budget] = _InvoiceExport(period, folder, written, now)
        export.asked_at = now
    if wait([export.written], limits.EXPORT_WAIT_S).not_done:
        page = visit.render("preparing")
        page.status_code, page.headers["refresh"] = 202, str(limits.RELOAD_AFTER_S)
        return page
    with _LOCK:
        if _EXPORTS.get(viewer.budget) is export:
            del _EXPORTS[viewer.budget]
    path = export.written.result()
    # The task keeps the folder until the file is sent. Another request may be sending it too.
    return FileResponse(path, filename=path.name, background=BackgroundTask(id, export))


def _write(
    console: ConsoleContext, viewer: Viewer, period: Period, projection: Projection, path: Path
) -> Path:
    providers, selection = (
        console.visible_providers(viewer),
        visible_charges(console, viewer, period),
    )
    accounts = [
        Exported(account, each.payee.signer.principal, console.settings.unit, console.exponent, ())
        for account, each in providers.items()
    ]
    payers = reports.net_amounts(projection, selection, Dimension.COUNTERPARTY)
    named = console.customer_names(viewer, [each for _, each in payers])
    named |= {account: each.name for account, each in providers.items()}
    names = Names(lambda x: named.get(x, ""), name=cache(lambda x: console.names([x])(x)))
    reports.write_invoice_of(
        projection, path, accounts, names, *period.span_ns, period.zone, reader=Reader.EXCEL
    )
    return path
