"""The seller's audit log."""

from typing import Final

from starlette.responses import Response, StreamingResponse

from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.forms import account_of
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/audit-log", Role.SELLER, menu=translatable("Audit log"))
def entries(console: ConsoleContext, visit: PageRequest) -> Response:
    size, search = limits.AUDIT_ROWS, visit.query("search")
    end = audit_log.last_number(console.database) + 1
    before = min(visit.number(visit.query("before")) or end, end)
    found = audit_log.page(console.database, size + 1, before=before, search=search)
    shown, following = found[:size], found[size - 1].number if found[size:] else 0
    missing = 0 if search else before - (following or 1) - len(shown)
    accounts = {x for each in shown if (x := account_of(str(each.details.get("account"))))}
    names = {x.hex(): name for x, name in console.lookup.customer_names(accounts).items()}
    return visit.render(
        "audit_log", entries=shown, following=following, missing=missing, customers=names
    )


@PAGES.get("/audit-log.jsonl", Role.SELLER)
def export(console: ConsoleContext, _: PageRequest) -> Response:
    chunks = ("".join(x.line for x in page) for page in audit_log.pages(console.database))
    headers = {"content-disposition": 'attachment; filename="audit-log.jsonl"'}
    return StreamingResponse(chunks, headers=headers, media_type="application/jsonl")
