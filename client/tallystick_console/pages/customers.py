"""The seller's list of customers, and those who are running low."""

from dataclasses import replace
from typing import Final

from sqlalchemy import or_, select
from starlette.responses import Response

from tallystick.statements import reports
from tallystick.statements.reports import Dimension
from tallystick_console import limits
from tallystick_console.console import Console
from tallystick_console.pages.summaries import selection_of, summarize
from tallystick_console.web.site import Pages, Visit
from tallystick_console.web.text import translatable
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.schema import CUSTOMERS

PAGES: Final = Pages[Console]()


@PAGES.get("/customers", Role.SELLER, menu=translatable("Customers"))
def customers(console: Console, visit: Visit) -> Response:
    search, start = visit.query("search").replace("\0", ""), visit.number(visit.query("start"))
    name, account, size = CUSTOMERS.c.name, CUSTOMERS.c.account, limits.ROWS_PER_PAGE
    query = select(account).order_by(name, account).offset(start).limit(size + 1)
    if search:
        query = query.where(or_(*(x.icontains(search, autoescape=True) for x in (name, account))))
    with console.database.connect() as connection:
        found = [bytes.fromhex(each) for each in connection.scalars(query)]
    page, balances, period = found[:size], console.balances, visit.month()
    suspects = [*balances.low()][: limits.TOP_ROWS]
    rows = visit.attempt(lambda: balances.read({*page, *suspects}))
    low = balances.low()
    balances.is_wanted.set()
    console.follower.refresh()
    selection = replace(selection_of(console, visit.who, period), customers=page)
    sums = console.follower.read(lambda x: reports.sums(x, selection, Dimension.CUSTOMER))
    return visit.render(
        "customers",
        period=period,
        accounts=page,
        following=start + size if len(found) > size else 0,
        names=console.customer_names(visit.who, {*page, *suspects}),
        rows=rows or {},
        spent=summarize(console, sums).by(lambda group: group.customer),
        low=low,
        shown_low=[each for each in low if each in suspects],
        low_days=limits.LOW_DAYS,
        has_swept=balances.has_swept,
        agreement=console.follower.agreement(selection.accounts),
    )
