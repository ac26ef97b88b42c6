"""The seller's servers and vendors: adds one, lists its models, and puts some of them on sale."""

from typing import Final

from starlette.responses import Response

from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.forms import rejections, showing_rejections
from tallystick_console.pages.own_prices import CHAT_METERS, show_when_applied
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.limits import DISCOVERY_S
from tallystick_gateway.selling import servers
from tallystick_gateway.selling.models import NewModel
from tallystick_gateway.selling.settings_file import saved_settings
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.status import read_upstreams
from tallystick_gateway.upstreams.discovery import ModelKind, detect_kinds, kind_by_name
from tallystick_gateway.upstreams.server_check import read_status

PAGES: Final = Pages[ConsoleContext]()
_MIN_SECRET_CHARACTERS: Final = 12
_MAX_OUTPUT: Final = 10_000_000  # as in the settings


@PAGES.get("/servers", Role.SELLER, menu=translatable("Servers"))
def servers_page(console: ConsoleContext, visit: PageRequest) -> Response:
    """Shows all servers, or the one that the query or the form names."""
    known = {}
    with showing_rejections(visit):
        known = servers.list_servers(console.database, saved_settings(console.settings.directory))
    if server := known.get(visit.field("server") or visit.query("server")):
        return _server_page(console, visit, server)
    is_up = {each.url: each.is_up for each in read_upstreams(console.database)}
    return visit.render("servers", servers=known.values(), is_up=is_up)


def _server_page(console: ConsoleContext, visit: PageRequest, server: servers.Server) -> Response:
    status, listed = None, []
    with showing_rejections(visit):
        route = servers.authorize(console.database, server.base_route)
        status = console.run(read_status(route, DISCOVERY_S))
        listed = sorted(x for x in status.models if not _echoes(x, route.secret))
    search = visit.query("search").casefold()
    found = [each for each in listed if search in each.casefold()]
    return visit.render(
        "server",
        server=server,
        status=status,
        models={each: kind_by_name(each) for each in found[: limits.ROWS_PER_PAGE]},
        count=len(found),
        sold={route.model or name for name, route in server.routes.items()},
    )


@PAGES.post("/servers", Role.SELLER, form_page=servers_page)
def add_server(console: ConsoleContext, visit: PageRequest) -> Response:
    with rejections(visit):
        address = servers.add(console.database, visit.field("address"), visit.field("api_key"))
    return visit.redirect("/servers", server=address)


@PAGES.post("/servers/change", Role.SELLER, form_page=servers_page)
def change_server(console: ConsoleContext, visit: PageRequest) -> Response:
    old, address, key = map(visit.field, ("server", "address", "api_key"))
    with rejections(visit):
        address = servers.change(console.database, old, address, key)
    return visit.redirect("/servers", server=address, done="changed")


@PAGES.post("/servers/remove", Role.SELLER, form_page=servers_page)
def remove_server(console: ConsoleContext, visit: PageRequest) -> Response:
    with rejections(visit):
        servers.remove(console.database, visit.field("server"))
    return visit.redirect("/servers")


@PAGES.post("/servers/choose", Role.SELLER, form_page=servers_page)
def choose_models(console: ConsoleContext, visit: PageRequest) -> Response:
    """Detects the kinds of the chosen models, and asks for their prices."""
    chosen = {visit.field(name) for name in visit.form if name.startswith("model")} - {""}
    _require_count(visit, len(chosen))
    with rejections(visit):
        server = servers.get(console.database, visit.field("server"))
        route = servers.authorize(console.database, server.base_route)
    rows = [
        {"model": model, "name": model, "kind": kind, "max_output": "4096"}
        for model, kind in console.run(detect_kinds(route, sorted(chosen))).items()
    ]
    return visit.render("new_models", rows=rows)


def _price_form(_console: ConsoleContext, visit: PageRequest) -> Response:
    return visit.render("new_models", rows=_rows(visit))


@PAGES.post("/servers/sell", Role.SELLER, form_page=_price_form, has_file=True)
def sell_models(console: ConsoleContext, visit: PageRequest) -> Response:
    models = [_new_model(visit, row) for row in _rows(visit)]
    _require_count(visit, len(models))
    with rejections(visit):
        console.models.add(visit.field("server"), models)
        return show_when_applied(console, visit)


def _rows(visit: PageRequest) -> list[dict[str, str]]:
    """Returns each model's fields in the price form, where they end in the model's index."""
    fields = "model", "name", "kind", "max_output", *CHAT_METERS
    return [
        {name: visit.field(f"{name}-{index}") for name in fields}
        for index in range(limits.MAX_NEW_MODELS)
        if visit.field(f"model-{index}")
    ]


def _new_model(visit: PageRequest, row: dict[str, str]) -> NewModel:
    if row["kind"] == ModelKind.EMBEDDING:
        return NewModel(row["name"], row["model"], 0, {"input": row["input"]})
    max_output = visit.number(row["max_output"], most=_MAX_OUTPUT)
    if not max_output:
        raise PageError(visit.gettext("A chat model needs an output limit above 0."))
    return NewModel(row["name"], row["model"], max_output, {x: row[x] for x in CHAT_METERS})


def _echoes(text: str, key: str) -> bool:
    """A short key is a placeholder, such as "x", which any model's name may contain."""
    return len(key) >= _MIN_SECRET_CHARACTERS and key in text


def _require_count(visit: PageRequest, count: int) -> None:
    if not 0 < count <= limits.MAX_NEW_MODELS:
        raise PageError(visit.gettext("Choose 1 to %(most)s models.", most=limits.MAX_NEW_MODELS))
