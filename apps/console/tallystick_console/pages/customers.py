"""The seller's list of customers, and those who are running low."""

from dataclasses import replace
from typing import Final

from starlette.responses import Response

from tallystick.statements import reports
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.customer import show_customer
from tallystick_console.pages.forms import rejections
from tallystick_console.pages.summaries import BY_PAYER, summarize, visible_charges
from tallystick_console.pages.team import budget_fields
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.customers.managed import CustomerDetails
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/customers", Role.SELLER, menu=translatable("Customers"))
def customers(console: ConsoleContext, visit: PageRequest) -> Response:
    text, start = visit.query("search").replace("\0", ""), visit.number(visit.query("start"))
    size = limits.ROWS_PER_PAGE
    found = console.lookup.search(text, start, size + 1)
    page, balances, period = [x.id for x in found[:size]], console.balances, visit.month()
    suspects = [*balances.low()][: limits.TOP_ROWS]
    rows = visit.attempt(lambda: balances.read({*page, *suspects}))
    low = balances.low()
    balances.is_wanted.set()
    console.follower.refresh()
    selection = replace(visible_charges(console, visit.who, period), customers=page)
    agreement = console.follower.agreement(selection.accounts)
    sums = console.follower.read(lambda x: reports.sums(x, selection, *BY_PAYER))
    return visit.render(
        "customers",
        period=period,
        customers=found[:size],
        can_add=console.settings.register_key is not None,
        following=start + size if len(found) > size else 0,
        names=console.customer_names(visit.who, {*page, *suspects}),
        rows=rows or {},
        spent=summarize(console, sums).by(lambda group: group.customer),
        low=low,
        shown_low=[each for each in low if each in suspects],
        low_days=limits.LOW_DAYS,
        has_swept=balances.has_swept,
        agreement=agreement,
    )


@PAGES.post("/customers", Role.SELLER, form_page=customers)
def add(console: ConsoleContext, visit: PageRequest) -> Response:
    with rejections(visit):
        limit = {x: y for x, y in budget_fields(console, visit).items() if y is not None}
        details = CustomerDetails(visit.field("name"), contact=visit.field("contact"), limit=limit)
        customer, secret = console.run(console.customers.create(details))
    console.customers.add_to_address_book(customer)
    return show_customer(console, visit, customer, secret)
