"""The calls that restores of the ledger have lost."""

from itertools import islice
from typing import Final

from starlette.responses import Response

from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.lost_calls import read_lost_calls

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/lost-calls", Role.OPERATOR, menu=translatable("Lost calls"))
def lost_calls(console: ConsoleContext, visit: PageRequest) -> Response:
    start, size = visit.number(visit.query("start"), most=2**32), limits.ROWS_PER_PAGE
    calls = [*islice(read_lost_calls(console.database), start, start + size + 1)]
    following = start + size if calls[size:] else 0
    total = sum(each.amount for each in read_lost_calls(console.database))
    return visit.render("lost_calls", calls=calls[:size], following=following, total=total)
