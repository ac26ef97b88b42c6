"""The pages of a gateway's console, in the order of its menu."""

from typing import Final

from tallystick_console.pages import (
    account,
    audit_log,
    call,
    calls,
    customer,
    customers,
    invoice,
    keys,
    lost_calls,
    operator_page,
    own_prices,
    prices,
    providers,
    requests,
    revenue,
    sign_up,
    single_sign_on,
    statement,
    team,
    top_up,
)

_MODULES: Final = (
    *(account, revenue, invoice, statement, calls, call, requests, customers, customer, keys),
    *(team, top_up, sign_up, single_sign_on, providers, own_prices),
    *(operator_page, lost_calls, audit_log, prices),
)
ALL_PAGES: Final = [page for module in _MODULES for page in module.PAGES]
