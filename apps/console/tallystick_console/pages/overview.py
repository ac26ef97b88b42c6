"""The seller's first page: the last 30 days, or the next step of a new shop, and the problems."""

from dataclasses import replace
from typing import Final

from starlette.responses import Response

from tallystick.statements import reports
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.summaries import Sales, build_chart
from tallystick_console.web.site import PageRequest, Pages, Period
from tallystick_console.web.text import translatable
from tallystick_gateway.monitoring.problem_list import dismiss, list_problems
from tallystick_gateway.store import status
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/overview", Role.SELLER, menu=translatable("Overview"))
def overview(console: ConsoleContext, visit: PageRequest) -> Response:
    """Also opens in an outage, if necessary without the sales."""
    if month := visit.query("month"):
        return visit.redirect("/revenue", month=month)
    period = visit.last_30_days()
    console.follower.refresh()
    sales = visit.attempt(lambda: _sales(console, visit, period))
    low = console.balances.low()
    shown_low = [*low][: limits.OVERVIEW_ROWS]
    console.balances.is_wanted.set()
    return visit.render(
        "overview",
        period=period,
        problems=list_problems(console.database),
        is_shop=status.is_in_shop(console.database),
        **sales or {"total": None, "progress": None},
        low_names=console.customer_names(visit.who, shown_low),
        low=low,
        shown_low=shown_low,
        low_days=limits.LOW_DAYS,
        has_swept=console.balances.has_swept,
        has_offers=any(each.prices for each in status.read_offers(console.database)),
    )


def _sales(console: ConsoleContext, visit: PageRequest, period: Period) -> dict[str, object]:
    sales = Sales(console, visit, period)
    largest, everything = sales.top_customers(limits.OVERVIEW_ROWS), sales.by_day_and_model()
    ever = replace(sales.selection, from_ns=0)
    is_new = not (everything.sums or console.follower.read(lambda x: reports.sums(x, ever)))
    summary, customers = everything.without_commission(console.account), largest()
    return {
        "total": summary.total(),
        "chart": build_chart(summary, period),
        "customers": customers,
        "models": dict([*summary.by_model().items()][: limits.OVERVIEW_ROWS]),
        "names": console.customer_names(visit.who, customers),
        "progress": _progress(console) if is_new else None,
        "agreement": sales.agreement,
    }


@PAGES.post("/overview/dismiss", Role.SELLER, form_page=overview)
def dismiss_problem(console: ConsoleContext, visit: PageRequest) -> Response:
    if not dismiss(console.database, visit.field("problem")):
        raise PageError(visit.gettext("This problem is no longer listed, or needs its cure."), 409)
    return visit.redirect("/overview")


def _progress(console: ConsoleContext) -> dict[str, object]:
    """Returns what a shop has of the things that its first paid call needs."""
    offers = [each for each in status.read_offers(console.database) if each.prices]
    offers.sort(key=lambda each: not each.max_output)  # chat models first
    customer = next(iter(console.lookup.search("", 0, 1)), None)
    has_credit = bool(customer and not customer.is_managed)  # it brings its own money
    if console.top_ups and not has_credit:
        has_credit = any(
            each.sequence for each in console.run(console.top_ups.credits(limit=limits.TOP_ROWS))
        )
    return {"offer": next(iter(offers), None), "customer": customer, "has_credit": has_credit}
