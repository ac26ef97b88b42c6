"""A customer's monthly statement, as a page to print and as a file to send."""

from dataclasses import replace
from typing import Final

from starlette.responses import Response

from tallystick.statements import reports
from tallystick.statements.reports import Dimension
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.calls import check_exportable
from tallystick_console.pages.forms import account_of
from tallystick_console.pages.summaries import summarize, visible_charges
from tallystick_console.web import text
from tallystick_console.web.site import PageRequest, Pages
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()
_CENT_DIGITS: Final = 2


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
    by = Dimension.MODEL, Dimension.END_USER, Dimension.COUNTERPARTY
    summary = summarize(console, console.follower.read(lambda x: reports.sums(x, selection, *by)))
    labels = console.key_names(viewer, [customer.id], {x.end_user or b"" for x in summary.sums})
    total = summary.total()
    paid = summary.where(lambda group: group.counterparty == customer.id).total().net
    digits = min(console.exponent, _CENT_DIGITS)
    cent = 10 ** (console.exponent - digits)
    response = visit.render(
        "statement",
        customer=customer,
        period=period,
        number=f"{period.first:%Y%m}-{customer.account[:12]}",
        is_final=period.after <= visit.today,
        only_key=viewer.name if selection.end_users is not None else "",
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
