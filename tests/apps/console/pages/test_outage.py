"""While the ledger is down, each page shows true figures, or none."""

import re

import pytest
from tests.apps.console.browsing import text
from tests.apps.console.busy_hub import busy
from tests.apps.console.in_process import ledger_web
from tests.apps.gateway.conftest import place
from tests.apps.gateway.customers.conftest import seller
from tests.apps.gateway.routing.routed_calls import hub
from tests.tiers import first_in_ci

from tallystick_console import limits
from tallystick_console.pages import ALL_PAGES
from tallystick_gateway.store.logins import Role

__all__ = ["busy", "hub", "ledger_web", "place", "seller"]  # fixtures
pytestmark = pytest.mark.thorough
VISITORS = {
    "seller": Role.SELLER,
    "lead": Role.CUSTOMER,
    "lab-a": Role.PROVIDER,
    "operator": Role.OPERATOR,
}
# These have the forms that stop a leak, and the list of problems.
STAY_OPEN = {"/overview", "/customers/{account}", "/keys", "/team/member", "/health"}


def figures(page: str) -> set[str]:
    """Returns each number on a page with what it stands for: its tile, heading, row and column."""
    tiles = re.findall(r"<div><dt>.*?</div>", page, re.DOTALL)
    found = {*re.findall(r"<h2>.*?</h2>", page)}
    for tile in tiles:
        label, *values = re.findall(r"<d[td]\b.*?</d[td]>", tile, re.DOTALL)
        found |= {label + each for each in values}
    for row in re.findall(r"<tr\b.*?</tr>", page, re.DOTALL):
        cells = re.findall(r"<td\b.*?</td>", row, re.DOTALL)
        numbers = (x for x in enumerate(cells) if x[1].startswith('<td class="number'))
        found |= {f"{re.sub('[0-9]', '', cells[0])} {'|' * at} {cell}" for at, cell in numbers}
    return {text(each) for each in found if re.search("[0-9]", text(each))}


@pytest.mark.parametrize("who", first_in_ci(VISITORS))
async def test_each_figure_that_is_shown_after_a_restart_is_true(busy, who, monkeypatch):
    monkeypatch.setattr(limits, "LEDGER_DEADLINE_S", 0.02)
    browser, account = await busy.visit(who), busy.team.account
    calls = await busy.make_calls()
    amy = await busy.seller.service.key_of(busy.team, "amy")

    async def open_page(path):
        query = {"customer": account} if who == "seller" else {}
        query |= {"key": amy.tag} if path == "/team/member" else {}
        status = await browser.get(path.format(account=account, sequence=calls[2]), **query)
        return status, browser.response.text

    paths = [x.path for x in ALL_PAGES if x.method == "GET" and VISITORS[who] in x.roles]
    truth = {path: await open_page(path) for path in paths}
    assert {truth[path][0] for path in paths if not path.endswith("/receipt")} == {200}
    by_hand = {
        "seller": ("/revenue", {"Revenue in the last 30 days0.149 TOKEN", "Charges36 tokens"}),
        "lead": ("/account", {"Available9.851 TOKEN", "Charges3"}),
        "lab-a": ("/earnings", {"Earned in the last 30 days0.041 TOKEN", "Charges12 tokens"}),
        "operator": ("/lost-calls", set()),
    }
    assert by_hand[who][1] <= figures(truth[by_hand[who][0]][1])

    async with busy.outage():
        busy.restart(browser)
        for path in paths:
            status, page = await open_page(path)
            assert status in ({200} if path in STAY_OPEN else {200, 503}), path
            if status == 200 and "." in path:  # a download is whole
                assert page == truth[path][1], path
            assert figures(page) - figures(truth[path][1]) == set(), path
