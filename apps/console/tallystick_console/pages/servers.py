"""The seller's servers and vendors: adds, changes or removes one, and lists its models."""

from typing import Final

from starlette.responses import Response

from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.forms import showing_rejections
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.limits import DISCOVERY_S
from tallystick_gateway.selling import servers
from tallystick_gateway.selling.settings_file import saved_settings
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.status import read_upstreams
from tallystick_gateway.upstreams.server_check import read_status

PAGES: Final = Pages[ConsoleContext]()
_MIN_SECRET_CHARACTERS: Final = 12


@PAGES.get("/servers", Role.SELLER, menu=translatable("Servers"))
def servers_page(console: ConsoleContext, visit: PageRequest) -> Response:
    """Shows all servers, or the one that the query or the form names."""
    known = {}
    with showing_rejections(visit):
        known = servers.list_servers(console.database, saved_settings(console.settings.directory))
    if server := known.get(visit.field("server") or visit.query("server")):
        return _server_page(console, visit, server)
    statuses = {each.url: each for each in read_upstreams(console.database)}
    return visit.render("servers", servers=known.values(), statuses=statuses)


def _server_page(console: ConsoleContext, visit: PageRequest, server: servers.Server) -> Response:
    status, listed = None, []
    with showing_rejections(visit):
        route = servers.authorize(console.database, server.base_route)
        status = console.run(read_status(route, DISCOVERY_S))
        console.facts.remember(server.address, status.entries)
        listed = sorted(x for x in status.models if not _echoes(x, route.secret))
    search = visit.query("search").casefold()
    found = [each for each in listed if search in each.casefold()]
    return visit.render(
        "server",
        server=server,
        status=status,
        models={
            each: console.facts.find(server.address, each) for each in found[: limits.ROWS_PER_PAGE]
        },
        count=len(found),
        sold={route.model or name for name, route in server.routes.items()},
    )


@PAGES.post("/servers", Role.SELLER, form_page=servers_page)
def add_server(console: ConsoleContext, visit: PageRequest) -> Response:
    address = servers.add(console.database, visit.field("address"), visit.field("api_key"))
    return visit.redirect("/servers", server=address)


@PAGES.post("/servers/change", Role.SELLER, form_page=servers_page)
def change_server(console: ConsoleContext, visit: PageRequest) -> Response:
    old, address, key = map(visit.field, ("server", "address", "api_key"))
    address = servers.change(console.database, old, address, key)
    return visit.redirect("/servers", server=address, done="changed")


@PAGES.post("/servers/remove", Role.SELLER, form_page=servers_page)
def remove_server(console: ConsoleContext, visit: PageRequest) -> Response:
    servers.remove(console.database, visit.field("server"))
    return visit.redirect("/servers", done="removed")


def _echoes(text: str, key: str) -> bool:
    """A short key is a placeholder, such as "x", which any model's name may contain."""
    return len(key) >= _MIN_SECRET_CHARACTERS and key in text
