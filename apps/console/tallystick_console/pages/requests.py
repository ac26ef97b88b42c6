"""The requests that were refused or have failed, and the search by request ID or number."""

import re
from typing import Final

from starlette.responses import Response

from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.calls import ROLES
from tallystick_console.pages.summaries import visible_charges
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.store import failed_requests

PAGES: Final = Pages[ConsoleContext]()
_ID: Final = re.compile("[0-9a-f]{32}")  # servers put it into their own ids, as in chatcmpl-ID
_NUMBER: Final = re.compile("[0-9]{1,18}")
# By error code, or else by status. The message that the caller got is always in English.
_REASONS: Final = {
    "invalid_api_key": translatable("Invalid API key"),
    "insufficient_funds": translatable("Balance too low"),
    "limit_reached": translatable("Budget or limit reached"),
    "customer_paused": translatable("Customer is paused"),
    "model_not_allowed": translatable("Model not allowed for this key"),
    "model_not_found": translatable("Unknown model"),
    "context_length_exceeded": translatable("Prompt too long"),
    "upstream_refused": translatable("Refused by the model server"),
    "no_price": translatable("No price in effect yet"),
    "no_provider": translatable("No provider available"),
    "payments_unavailable": translatable("Cannot reach the ledger"),
    402: translatable("Payment refused"),
    403: translatable("Access denied"),
    413: translatable("Request too large"),
    429: translatable("Too many requests"),
    499: translatable("Client disconnected"),
    502: translatable("Model server failed"),
    504: translatable("Model server timed out"),
}


@PAGES.get("/requests", *ROLES, menu=translatable("Failed requests"))
def requests(console: ConsoleContext, visit: PageRequest) -> Response:
    viewer, search, size = visit.who, visit.query("id"), limits.ROWS_PER_PAGE
    if _NUMBER.fullmatch(search):
        console.follower.refresh()
        if console.follower.charges().charge(visible_charges(console, viewer), int(search)):
            return visit.redirect(f"/calls/{int(search)}")
    allowed = {"account": [viewer.payer.account.hex()]} if viewer.payer else {}
    if viewer.payer and not viewer.is_lead:
        allowed["tag"] = [tag.hex() for tag in console.own_keys(viewer)]
    allowed |= {"provider": [viewer.account.hex()]} if viewer.account else {}
    if search:
        allowed["id"] = _ID.findall(search.lower())[:1]
    before_ns = visit.number(visit.query("before")) or None
    found = failed_requests.find(console.database, size + 1, before_ns, **allowed)
    charged = None
    if allowed.get("id"):
        console.follower.refresh()
        charged = console.follower.charges().charge_of_hold(
            visible_charges(console, viewer), bytes.fromhex(allowed["id"][0]), is_recent=bool(found)
        )
    if charged and not found:
        return visit.redirect(f"/calls/{charged}")
    accounts = {bytes.fromhex(each.account) for each in found}
    names = console.customer_names(viewer, accounts)
    keys = console.key_names(viewer, accounts, {bytes.fromhex(each.tag) for each in found})
    return visit.render(
        "requests",
        failures=found[:size],
        following=found[size - 1].time_ns if len(found) > size else 0,
        reason=_reason,
        charged=charged,
        keys={tag.hex(): name for tag, name in keys.items()},
        customers={account.hex(): name for account, name in names.items()},
        providers={account.hex(): each.name for account, each in console.providers().items()},
    )


def _reason(failure: failed_requests.FailedRequest) -> str:
    if failure.code == "model_not_found" and failure.model:  # no other name is stored
        return translatable("Paused")
    if known := _REASONS.get(failure.code) or _REASONS.get(failure.status):
        return known
    return (
        translatable("Invalid request")
        if failure.status < 500
        else translatable("Gateway unavailable")
    )
