"""Writes the seller's /calls.csv for the newest calls, in a console without its web server."""

import asyncio
import sys
from datetime import UTC
from itertools import islice
from pathlib import Path
from types import SimpleNamespace

from tests.apps.gateway.store.sample_teams import settings_of
from tests.cli.benchmark.baselines import connect, timed

from tallystick import AsyncClient
from tallystick.statements.reports import Selection
from tallystick.texts.address_book import load_book
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages import calls
from tallystick_console.web.site import Viewer
from tallystick_gateway import ApiKeys
from tallystick_gateway.store.logins import Login, Role


def download(console, count):
    follower, selection = console.follower, Selection([console.account])
    follower.read(lambda _: follower.sync_all_accounts())
    while follower._backlog:
        follower.read(lambda _: follower.read_backlog_page())
    visit = SimpleNamespace(who=Viewer(Login(Role.SELLER)), site=SimpleNamespace(zone=UTC))
    with timed(), Path("calls.csv").open("w", newline="") as file:
        pages = calls._csv(console, visit, selection, calls._export_page(console, selection, None))
        file.writelines(islice(pages, 1 + count // limits.EXPORT_PAGE_ROWS))


async def main(keys, account, count):
    async with AsyncClient.from_profile(".", key="provider") as client:
        settings = settings_of(keys, unit=account.unit, account=account.id.hex())
        ledger = await asyncio.to_thread(connect)
        await asyncio.to_thread(download, ConsoleContext(settings, keys, ledger, client), count)
        await asyncio.to_thread(ledger.close)


if __name__ == "__main__":
    entry, home = load_book(Path()).accounts[sys.argv[1]], Path("gateway")
    home.mkdir(exist_ok=True)
    opened = ApiKeys(home)
    opened.database.bind(entry.id.hex())
    asyncio.run(main(opened, entry, int(sys.argv[2])))
