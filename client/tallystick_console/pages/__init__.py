"""The pages of a gateway's console, in the order of its menu."""

from typing import Final

from tallystick_console import operator_page
from tallystick_console.pages import account, call, calls, customers, keys, prices, revenue, top_up

ALL_PAGES: Final = [
    page
    for module in (account, revenue, calls, call, customers, keys, top_up, operator_page, prices)
    for page in module.PAGES
]
