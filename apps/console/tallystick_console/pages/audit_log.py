"""The seller's audit log."""

from functools import partial
from typing import Final

from starlette.responses import Response, StreamingResponse

from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.forms import account_of
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import decimal, translatable
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/audit-log", Role.SELLER, menu=translatable("Audit log"))
def entries(console: ConsoleContext, visit: PageRequest) -> Response:
    size, search = limits.AUDIT_ROWS, visit.query("search")
    end = audit_log.last_number(console.database) + 1
    before = min(visit.number(visit.query("before")) or end, end)
    providers = {x.hex(): each.name for x, each in console.providers().items()}
    matching = [x for x, each in console.providers().items() if search.lower() in each.name.lower()]
    matching += console.lookup.accounts_matching(search, limits.TOP_ROWS)
    found = audit_log.page(
        console.database, size + 1, before=before, search=search, accounts=matching
    )
    shown, following = found[:size], found[size - 1].number if found[size:] else 0
    missing = 0 if search else before - (following or 1) - len(shown)
    accounts = {x for each in shown if (x := account_of(str(each.details.get("account"))))}
    names = {x.hex(): name for x, name in console.lookup.customer_names(accounts).items()}
    return visit.render(
        "audit_log",
        entries=shown,
        following=following,
        missing=missing,
        names=providers | names,
        summary=partial(_summary, console),
    )


def _summary(console: ConsoleContext, entry: audit_log.Entry) -> str:
    """Returns an entry's details, with its amount in the gateway's unit."""
    details = dict(entry.details)
    if (steps := str(details.get("minor_units"))).isdecimal():
        del details["minor_units"]
        details["amount"] = f"{decimal(int(steps), console.exponent)} {console.settings.unit}"
        if entry.action == "dispute.answered":
            details["answer"] = "accepted" if int(steps) else "rejected"
    return entry.model_copy(update={"details": details}).summary


@PAGES.get("/audit-log.jsonl", Role.SELLER)
def export(console: ConsoleContext, _: PageRequest) -> Response:
    chunks = ("".join(x.line for x in page) for page in audit_log.pages(console.database))
    headers = {"content-disposition": 'attachment; filename="audit-log.jsonl"'}
    return StreamingResponse(chunks, headers=headers, media_type="application/jsonl")
