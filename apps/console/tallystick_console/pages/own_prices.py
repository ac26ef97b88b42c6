"""The seller's own models: what the workers run, beside forms that edit what is saved."""

import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from starlette.responses import Response

from tallystick.prices.meters import BY_LABEL
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.forms import showing_rejections
from tallystick_console.pages.pending_prices import pending_prices
from tallystick_console.pages.price_fields import (
    METERS,
    band_fields,
    chat_limits,
    cheaper_bands,
    default_output,
    holds_very_much,
    main_meters,
    output_hold,
    own_band_fields,
    plain_decimal,
    prompt_limit,
    read_own_bands,
    refresh_lists,
    require_price_changes,
)
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.facts.costs import Shortfall
from tallystick_gateway.facts.model import ModelFacts
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.selling import servers
from tallystick_gateway.selling.models import is_large_change, version_of
from tallystick_gateway.selling.settings_file import saved_settings, valid_route
from tallystick_gateway.settings import Route, Settings
from tallystick_gateway.settings.price_bands import by_band, split_name
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.directory import is_replica
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.status import RouteStatus, read_routes
from tallystick_gateway.upstreams import discovery

PAGES: Final = Pages[ConsoleContext]()


@dataclass(frozen=True, slots=True)
class _Model:
    """A route as it is `saved`, and each version of it that workers are `running`."""

    name: str
    saved: Route | None
    running: list[RouteStatus]

    @property
    def is_selling(self) -> bool:
        return any(each.is_selling for each in self.running)

    @property
    def errors(self) -> list[str]:
        return sorted({each.error for each in self.running if each.error})

    @property
    def is_pending(self) -> bool:
        """Whether a worker has neither applied nor refused the saved route."""
        wanted = RouteStatus.of(self.saved)
        return not self.running or any(
            (each.is_selling, each.prices) != (wanted.is_selling, wanted.prices) and not each.error
            for each in self.running
        )


@dataclass(frozen=True, slots=True)
class _Comparison:
    facts: ModelFacts
    shortfalls: list[Shortfall]


@PAGES.get("/own-prices", Role.SELLER, menu=translatable("Your models"))
def own_prices(console: ConsoleContext, visit: PageRequest) -> Response:
    return _render(console, visit, samples={})


@PAGES.post("/own-prices", Role.SELLER, form_page=own_prices)
def change_prices(console: ConsoleContext, visit: PageRequest) -> Response:
    model, seen = visit.form.get("model", ""), visit.field("before")
    prices = _typed_prices(visit)
    added = read_own_bands(visit, visit.form, 1)
    if any(prices.get(name) for name in added):
        raise PageError(visit.gettext("That threshold has prices already. Change them in its row."))
    prices |= added
    require_price_changes(visit, prices, added)
    route = valid_route(saved_settings(console.settings.directory), model)
    old, is_confirmed = route.prices or {}, bool(visit.field("confirmed"))
    new = console.models.clean_prices(prices, has_output=route.max_output > 0)
    refresh_lists(console, _own_upstreams(console.settings, route))
    shortfalls = _compare(console, model, route, new).shortfalls
    cheaper = cheaper_bands(new) - cheaper_bands(old)
    if (is_confirmed or not (shortfalls or cheaper)) and console.models.set_prices(
        model, seen, new, is_confirmed=is_confirmed
    ):
        return show_when_applied(console, visit)
    return visit.render(
        "confirm_prices",
        model=model,
        old=old,
        new=new,
        is_large=is_large_change(old, new),
        shortfalls=shortfalls,
        cheaper=cheaper,
    )


def _typed_prices(visit: PageRequest) -> dict[str, str]:
    names = (each for each in visit.form if split_name(each)[0] in BY_LABEL)
    return {name: plain_decimal(visit.field(name)) for name in names}


def _edited_prices(visit: PageRequest) -> dict[str, str]:
    """Returns what a refused form keeps. Its other fields get the prices that apply now."""
    typed = _typed_prices(visit)
    seen = dict(each.partition("=")[::2] for each in visit.field("before").split(","))
    return {x: typed.get(x, "") for x in {*typed, *seen} if typed.get(x) != seen.get(x)}


@PAGES.post("/own-prices/limits", Role.SELLER, form_page=own_prices)
def change_limits(console: ConsoleContext, visit: PageRequest) -> Response:
    max_output, images = chat_limits(visit, visit.field("max_output"), visit.field("image_tokens"))
    max_input = prompt_limit(visit, visit.field("offered") or visit.field("max_input"))
    text = visit.field("moderate") or visit.field("default_output")
    typed = {
        "max_output": max_output,
        "max_input": max_input,
        "image_tokens": images or None,
        "default_output": default_output(visit, text, max_output),
    }
    buttons = {"max_input": visit.field("offered"), "default_output": visit.field("moderate")}
    values = {name: x for name, x in typed.items() if visit.is_edited(name) or buttons.get(name)}
    console.models.set_limits(visit.form.get("model", ""), values)
    return show_when_applied(console, visit)


@PAGES.post("/own-prices/change", Role.SELLER, form_page=own_prices)
def change_model(console: ConsoleContext, visit: PageRequest) -> Response:
    models = console.models
    actions = {"pause": models.pause, "resume": models.resume, "remove": models.remove}
    if (action := actions.get(visit.field("action"))) is None:
        raise PageError(visit.gettext("Choose what to do with the model."))
    action(visit.form.get("model", ""))
    return show_when_applied(console, visit)


@PAGES.post("/own-prices/test", Role.SELLER, form_page=own_prices)
def call_model(console: ConsoleContext, visit: PageRequest) -> Response:
    model = visit.form.get("model", "")
    settings = saved_settings(console.settings.directory)
    own = _own_upstreams(settings, valid_route(settings, model))
    routes = [servers.authorize(console.database, each) for each in own]
    refresh_lists(console, routes)
    samples = {}
    for route in routes:
        api = console.facts.of_route(model, route).api
        try:
            samples[route.upstream] = console.run(discovery.sample(route, model, api))
        except ApiError as error:
            message = visit.gettext(
                "The test call to %(server)s failed: %(reason)s",
                server=route.upstream,
                reason=error.message,
            )
            raise PageError(message, 409) from None
    audit_log.notify(console.database, "model.tested", model, "")
    return _render(console, visit, samples)


def show_when_applied(console: ConsoleContext, visit: PageRequest) -> Response:
    """Gives the workers a moment to apply a change, and redirects to its model or to the list."""
    settings = saved_settings(console.settings.directory)
    deadline = time.monotonic() + limits.APPLY_WAIT_S
    while time.monotonic() < deadline and any(x.is_pending for x in _models(console, settings)):
        time.sleep(limits.APPLY_POLL_S)
    model, after = visit.form.get("model"), visit.field("after")
    return visit.redirect("/own-prices", done="changed", model=model, after=after)


def _render(
    console: ConsoleContext, visit: PageRequest, samples: Mapping[str, discovery.Sample]
) -> Response:
    """Shows the model that the form or the query names. If there is none, shows the table."""
    settings, after = None, visit.query("after") or visit.field("after")
    with showing_rejections(visit):
        settings = saved_settings(console.settings.directory)
    models = _models(console, settings)
    wanted = visit.form.get("model") or visit.request.query_params.get("model")
    chosen = next((each for each in models if each.name == wanted), None)
    remaining = [chosen] if chosen else [each for each in models if each.name > after]
    shown = remaining[: limits.ROWS_PER_PAGE]
    saved = {each.name: each.saved for each in shown if each.saved}
    refresh_lists(console, (y for x in saved.values() for y in _own_upstreams(console.settings, x)))
    waiting = pending_prices(console, saved)
    checked = shown if chosen else models
    return visit.render(
        "own_model" if chosen else "own_prices",
        model=chosen,
        comparisons={name: _compare(console, name, x, x.prices) for name, x in saved.items()},
        main_meters=main_meters,
        band_fields=band_fields,
        new_band=own_band_fields(0),
        by_band=by_band,
        waiting=waiting,
        output_hold=output_hold,
        holds_very_much=holds_very_much,
        all_meters=METERS,
        models=shown,
        is_applied=not waiting and not any(each.is_pending or each.errors for each in checked),
        samples=samples,
        version_of=version_of,
        edited_prices=_edited_prices(visit),
        after=after,
        following=shown[-1].name if len(remaining) > len(shown) else "",
        is_replica=is_replica(console.settings.directory),
    )


def _compare(
    console: ConsoleContext, model: str, route: Route, prices: Mapping[str, str] | None
) -> _Comparison:
    """Compares `prices` at each of a route's servers, and returns the first with a loss, if any."""
    found = []
    for each in _own_upstreams(console.settings, route):
        facts, unit = console.facts.of_route(model, each), console.settings.unit
        charged = prices if each.prices == route.prices else each.prices
        shortfalls = facts.shortfalls(unit, charged, each.max_input) if charged else []
        found.append(_Comparison(facts, shortfalls))
    return max(found, key=lambda x: bool(x.shortfalls), default=_Comparison(ModelFacts(model), []))


def _models(console: ConsoleContext, settings: Settings | None) -> list[_Model]:
    """Returns the seller's saved models, and those that only a worker still has."""
    workers, saved = read_routes(console.database), settings.routes if settings else {}
    names = {
        x for x, route in saved.items() if route.error or _own_upstreams(console.settings, route)
    }
    for routes in workers:
        names |= {
            x for x, each in routes.items() if each.error or (each.servers and x not in saved)
        }
    models = [_Model(name, saved.get(name), []) for name in sorted(names)]
    for model in models:
        for routes in workers:
            if (status := routes.get(model.name, RouteStatus.of(None))) not in model.running:
                model.running.append(status)
    return models


def _own_upstreams(settings: Settings, route: Route) -> list[Route]:
    upstreams = (each for each in (route, *route.upstreams) if each.upstream)
    return [each for each in upstreams if each.provider in {None, settings.name}]
