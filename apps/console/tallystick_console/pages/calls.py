"""The list of calls and corrections, with filters, and the same as CSV."""

import csv
import inspect
import io
import threading
from collections.abc import Callable, Generator, Hashable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import cache
from typing import Final
from weakref import WeakKeyDictionary

from starlette.responses import Response, StreamingResponse

from tallystick.statements import reports
from tallystick.statements.reports import Charge, Dimension, EntryKind, Group, Selection
from tallystick.texts.escaping import for_csv
from tallystick.texts.timestamps import in_zone
from tallystick_console import limits
from tallystick_console.console import ConsoleContext, label_of
from tallystick_console.errors import PageError
from tallystick_console.pages.forms import account_of
from tallystick_console.pages.summaries import (
    BY_PAYER,
    ChargeSummary,
    SummaryRow,
    count_tokens,
    summarize,
    visible_charges,
)
from tallystick_console.reports.projection_sync import BalanceCheck
from tallystick_console.web.site import PageRequest, Pages, Period, Viewer
from tallystick_console.web.text import decimal, translatable
from tallystick_gateway.api_keys import ApiKey
from tallystick_gateway.store.logins import Role
from tallystick_ledger.ids import NS_PER_S

PAGES: Final = Pages[ConsoleContext]()
ROLES: Final = (Role.CUSTOMER, Role.SELLER, Role.PROVIDER)
# An export outlives its request's turn. It leaves this table when its client disconnects.
_EXPORTS: Final = WeakKeyDictionary[Generator[str, None, None], Hashable]()
_EXPORTS_LOCK: Final = threading.Lock()
_FILTERS: Final = ("from", "to", "model", "provider", "key", "member", "customer")
_KINDS: Final = {each: each.name.lower() for each in EntryKind}
_COLUMNS: Final = (
    "time",
    "receipt",
    "kind",
    "corrects",
    "key",
    "customer",
    "customer_account",
    "provider",
    "model",
    "input_tokens",
    "output_tokens",
    "estimated",
    "amount",
    "unit",
    "amount_steps",
)


@dataclass(slots=True)  # not frozen, which would slow an export down
class CallRow:
    """A charge or a correction, with the names that its viewer may know.

    `name` returns the name of a model or a meter.
    """

    charge: Charge
    name: Callable[[bytes | None], str]
    model: str
    provider: str
    customer: str
    key: str
    has_customer_page: bool

    @property
    def row(self) -> SummaryRow:
        return ChargeSummary({Group(self.charge.unit): self.charge.total}, self.name).total()

    @property
    def is_correction(self) -> bool:
        return self.charge.kind is EntryKind.CORRECTION


@PAGES.get("/calls", *ROLES, menu=translatable("Calls"))
def calls(console: ConsoleContext, visit: PageRequest) -> Response:
    period, selection, by_model, agreement = _apply_filters(console, visit)
    before, size = visit.number(visit.query("before")) or None, limits.ROWS_PER_PAGE
    found = console.follower.charges().charges(selection, before, size + 1)
    model, chosen = visit.query("model"), () if visit.who.payer else selection.customers or ()
    keys = {tag: label_of(key) for tag, key in _offered_keys(console, visit.who).items()}
    keys |= console.key_names(visit.who, selection.customers or (), selection.end_users or ())
    return visit.render(
        "calls",
        period=period,
        lines=build_call_rows(console, visit.who, found[:size]),
        following=found[size - 1].sequence if len(found) > size else 0,
        total=by_model.where(lambda x: model in {"", by_model.name(x.model)}).total(),
        filters={name: visit.query(name) for name in _FILTERS},
        models={each: each for each in sorted({*by_model.by_model(), model} - {""})},
        providers={x.name: x.name for x in console.visible_providers(visit.who).values()},
        keys={tag.hex(): name for tag, name in keys.items()},
        customers={x.hex(): name for x, name in console.customer_names(visit.who, chosen).items()},
        customer_field=_customer_field(console, visit) if visit.who.role is Role.SELLER else None,
        members=_member_filter(console, visit, selection),
        agreement=agreement,
    )


@PAGES.get("/calls.csv", *ROLES)
def calls_csv(console: ConsoleContext, visit: PageRequest) -> Response:
    period, selection, *_ = _apply_filters(console, visit, is_export=True)
    name = f"calls-{period.first}-{period.last}.csv"
    # The first page is read now, so that a failure gets an error page instead of a broken download.
    rows = _csv(console, visit, selection, _export_page(console, selection, None))
    with _EXPORTS_LOCK:
        running = [x for x, whose in _EXPORTS.items() if whose == visit.who.budget]
        if (
            sum(inspect.getgeneratorstate(x) != inspect.GEN_CLOSED for x in running)
            >= limits.MAX_EXPORTS_EACH
        ):
            raise PageError(visit.gettext("Wait until your other downloads have finished."), 429)
        _EXPORTS[rows] = visit.who.budget
    headers = {"content-disposition": f'attachment; filename="{name}"'}
    return StreamingResponse(rows, headers=headers, media_type="text/csv")


def check_exportable(console: ConsoleContext, visit: PageRequest, selection: Selection) -> None:
    """Refuses an export of incomplete or wrong sums, because a file has no badge to say so."""
    if reason := console.follower.incomplete_reason(selection):
        message = visit.gettext("Nothing can be exported until the totals agree with the ledger.")
        raise PageError(message, 503, reason)


def build_call_rows(
    console: ConsoleContext, viewer: Viewer, charges: list[Charge], *, has_links: bool = True
) -> list[CallRow]:
    name = cache(console.names({each for x in charges for each in (x.model, *x.total.used)}))
    customers = console.customer_names(viewer, {each.customer for each in charges})
    providers: dict[bytes, str] = {x: each.name for x, each in console.providers().items()}
    keys = console.key_names(viewer, customers, {each.end_user for each in charges})
    links_customers = has_links and viewer.role is Role.SELLER
    with_page = console.lookup.customer_names(customers) if links_customers else {}
    return [
        CallRow(
            each,
            name,
            name(each.model),
            providers[each.provider],
            customers[each.customer],
            keys.get(each.end_user, ""),
            each.customer in with_page,
        )
        for each in charges
    ]


def _apply_filters(
    console: ConsoleContext, visit: PageRequest, *, is_export: bool = False
) -> tuple[Period, Selection, ChargeSummary, BalanceCheck]:
    """Narrows the viewer's charges by the query. Also returns their sums for all models."""
    first = visit.day(visit.query("from"), visit.today.replace(day=1))
    period = Period(first, visit.day(visit.query("to"), max(first, visit.today)), visit.site.zone)
    if period.last < period.first:
        raise PageError(visit.gettext("The first day is after the last day."))
    console.follower.refresh()
    selection, providers = visible_charges(console, visit.who, period), console.providers()
    if provider := visit.query("provider"):
        accounts = [each for each in selection.accounts if providers[each].name == provider]
        selection = replace(selection, accounts=accounts)
    if key := visit.query("key"):
        allowed = (
            [*filter(None, [account_of(key)])]
            if selection.end_users is None
            else selection.end_users
        )
        selection = replace(selection, end_users=[x for x in allowed if x.hex() == key])
    if (customer := visit.query("customer")) and selection.customers is None:
        matches = _accounts_of(console, visit, customer)
        selection = replace(selection, customers=matches if len(matches) == 1 else [])
    if visit.query("member"):
        tags = [bytes.fromhex(each.tag) for each in _keys_of_member(console, visit, selection)]
        visible = tags if selection.end_users is None else selection.end_users
        selection = replace(selection, end_users=[each for each in tags if each in visible])
    if is_export:
        check_exportable(console, visit, selection)
    by, model = [Dimension.MODEL, Dimension.PROVIDER], visit.query("model")
    if selection.customers is not None:
        by += BY_PAYER
    agreement = console.follower.agreement(selection.accounts)
    sums = console.follower.read(lambda x: reports.sums(x, selection, *by))
    sales = summarize(console, sums).without_commission(console.account)
    if model or len(sales.sums) < len(sums):
        models = {x.model or b"" for x in sales.sums if model in {"", sales.name(x.model)}}
        selection = replace(selection, models=models)
    return period, selection, sales, agreement


def _offered_keys(console: ConsoleContext, viewer: Viewer) -> dict[bytes, ApiKey]:
    """Returns the API keys for a customer's filter, by tag. A lead gets those of its whole team."""
    team = viewer.key and viewer.is_lead and console.lookup.customer(viewer.key.account)
    if not team:
        return console.own_keys(viewer)
    return {bytes.fromhex(tag): key for tag, key in console.lookup.keys_of(team).items()}


def _keys_of_member(
    console: ConsoleContext, visit: PageRequest, selection: Selection
) -> list[ApiKey]:
    """Returns all keys of the query's member, for the seller and for the member's leads."""
    if not (visit.who.role is Role.SELLER or visit.who.is_lead):
        return []
    teams = (console.lookup.customer(each.hex()) for each in selection.customers or ())
    keys = (key for team in teams if team for key in console.lookup.keys_of(team).values())
    return [each for each in keys if each.member_id == visit.query("member")]


def _member_filter(
    console: ConsoleContext, visit: PageRequest, selection: Selection
) -> dict[str, str]:
    keys = _keys_of_member(console, visit, selection) if visit.query("member") else []
    return {each.member_id: label_of(each) for each in keys[:1]}


def _accounts_of(console: ConsoleContext, visit: PageRequest, customer: str) -> list[bytes]:
    """Returns the account with this ID. For the seller, also those that match it as a name."""
    if account := account_of(customer):
        return [account]
    if visit.who.role is not Role.SELLER:
        return []
    return [*console.lookup.accounts_matching(customer, limits.SUGGESTED_CUSTOMERS)]


def _customer_field(console: ConsoleContext, visit: PageRequest) -> dict[str, object]:
    """Returns the seller's filter by customer: its `text`, some names as `suggestions`, and the
    `choices` if several customers match.
    """
    text = visit.query("customer")
    accounts = _accounts_of(console, visit, text)
    if text and not accounts:
        message = visit.gettext("No customer is named %(name)s.", name=text[:100])
        visit.error = visit.error or message
    names = console.lookup.customer_names(accounts)
    # A link has the account's ID. The name is shown instead, unless it would select others too.
    for name in names.values() if len(accounts) == 1 else ():
        text = name if _accounts_of(console, visit, name) == accounts else text
    first = console.lookup.search("", 0, limits.SUGGESTED_CUSTOMERS)
    return {
        "text": text,
        "suggestions": [*dict.fromkeys(each.title for each in first)],
        "choices": {each.hex(): names[each] for each in accounts} if len(accounts) > 1 else {},
    }


def _export_page(console: ConsoleContext, selection: Selection, before: int | None) -> list[Charge]:
    reader = console.follower.charges(is_export=True)
    return reader.charges(selection, before, limits.EXPORT_PAGE_ROWS)


def _csv(
    console: ConsoleContext, visit: PageRequest, selection: Selection, found: list[Charge]
) -> Generator[str, None, None]:
    yield f"\N{BYTE ORDER MARK}{','.join(_COLUMNS)}\r\n"  # Excel needs the mark for UTF-8
    while found:
        page = io.StringIO()
        lines = build_call_rows(console, visit.who, found, has_links=False)
        csv.writer(page).writerows(_csv_rows(console, visit, lines))
        yield page.getvalue()
        found = _export_page(console, selection, found[-1].sequence)


def _csv_rows(
    console: ConsoleContext, visit: PageRequest, lines: Iterable[CallRow]
) -> Iterator[tuple[object, ...]]:
    escaped, unit = cache(for_csv), for_csv(console.settings.unit)  # most names repeat
    time_of = cache(lambda second: in_zone(second * NS_PER_S, visit.site.zone).isoformat())
    for line in lines:
        charge, total = line.charge, line.charge.total
        names = line.key, line.customer, charge.customer.hex(), line.provider, line.model
        net = total.charged - total.given_back
        yield (
            time_of(charge.timestamp_ns // NS_PER_S),
            charge.sequence,
            _KINDS[charge.kind],
            charge.cited or "",
            *map(escaped, names),
            *count_tokens(total, line.name),
            "yes" if total.estimates else "no",
            decimal(net, console.exponent),
            unit,
            net,
        )
