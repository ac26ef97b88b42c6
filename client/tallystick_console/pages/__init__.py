"""The pages of a gateway's console, in the order of its menu."""

from typing import Final

from tallystick_console.pages import (
    account,
    audit_log,
    call,
    calls,
    customers,
    invoice,
    keys,
    lost_calls,
    operator_page,
    prices,
    revenue,
    top_up,
)

_MODULES: Final = (account, revenue, invoice, calls, call, customers, keys, top_up, operator_page)
_LAST: Final = (lost_calls, audit_log, prices)
ALL_PAGES: Final = [page for module in (*_MODULES, *_LAST) for page in module.PAGES]
