"""The console's process. A gateway starts it, and forwards the requests for `/console` to it."""

import asyncio
import socket
import threading
from functools import partial

import uvloop

from tallystick import AsyncClient, Client, InvalidArgument
from tallystick.texts.timestamps import parse_zone
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages import ALL_PAGES
from tallystick_console.pages.account import explain_closing
from tallystick_console.web import signed_links
from tallystick_console.web.app import ConsoleApp
from tallystick_console.web.site import Site
from tallystick_console.web.text import compile_templates
from tallystick_gateway import background
from tallystick_gateway import settings as gateway_settings
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.billing.ledger_health import follow_profile
from tallystick_gateway.customers.sign_up import open_kinds
from tallystick_gateway.runtime.supervisor import notify_ready, run_child
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import Logins


async def serve(settings: Settings, listening: socket.socket) -> None:
    directory, own = settings.directory, settings.console or gateway_settings.Console()
    keys = ApiKeys(directory, database=Database(directory, settings.database))
    profile, key, deadline_s = (
        settings.profile,
        settings.file(settings.key),
        limits.LEDGER_DEADLINE_S,
    )
    ledger = Client.from_profile(profile, key=key, read_deadline_s=deadline_s)
    async_ledger = AsyncClient.from_profile(profile, key=key, read_deadline_s=deadline_s)
    for client in (ledger, async_ledger):
        follow_profile(client, profile)
    try:
        async_ledger.read_amount(f"1 {settings.unit}")
    except InvalidArgument:  # the address book lacks the unit
        if row := await async_ledger.accounts.get(settings.account):
            await async_ledger.units.load(row.unit)
            await asyncio.to_thread(ledger.units.load, row.unit)
    console = ConsoleContext(settings, keys, ledger, async_ledger)
    site = Site(
        own.title,
        parse_zone(own.time_zone),
        own.url,
        Logins(keys.database),
        console.identify,
        ALL_PAGES,
        own.notice,
        is_forwarded=True,
        values={
            "unit": settings.unit,
            "exponent": console.exponent,
            "oidc": own.oidc,
            "sign_up_kinds": partial(open_kinds, keys.database, settings),
        },
        redeem_signed=partial(signed_links.redeem_link, ledger, keys.database),
        explain_end=partial(explain_closing, console),
    )
    follower = console.follower
    for job in (follower.run, follower.run_backlog, console.balances.run, console.own_accounts.run):
        threading.Thread(target=background.supervise_blocking, args=[job], daemon=True).start()
    threading.Thread(target=compile_templates, daemon=True).start()
    notify_ready()
    await ConsoleApp(site, console).serve(listening)


if __name__ == "__main__":
    run_child(
        lambda message: uvloop.run(serve(message.settings, socket.socket(fileno=message.socket)))
    )
