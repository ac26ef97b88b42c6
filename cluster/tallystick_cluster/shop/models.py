"""Chooses the models of a new shop, and their prices, before anything is created."""

import asyncio
import time
from pathlib import Path
from typing import Final

import typer

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.amounts import parse_amount
from tallystick.texts.escaping import for_terminal
from tallystick.texts.settings_files import validate_settings
from tallystick_cli.support.output import can_ask
from tallystick_cluster.dev.directory import DECIMALS
from tallystick_gateway import Route
from tallystick_gateway.cli.shared import routes_of
from tallystick_gateway.facts.lookup import FactLookup
from tallystick_gateway.facts.model import ModelFacts, ModelKind
from tallystick_gateway.limits import DISCOVERY_S, MAX_AUTO_CAP
from tallystick_gateway.settings import FREE
from tallystick_gateway.settings.routes import AUTO
from tallystick_gateway.upstreams.server_check import read_status, warnings_of

MAX_MODELS: Final = 8  # more need a price list


def server_of(upstream: str, secret_variable: str, max_output: int | None) -> Route:
    """Returns the settings that a new shop's routes share."""
    given = {"upstream": upstream, "secret_variable": secret_variable, "max_output": max_output}
    if max_output is None:
        given |= {"max_output": MAX_AUTO_CAP, "default_output": AUTO}
    return validate_settings(Route, given, "The options")


def choose_routes(
    server: Route, model: str, price: str, price_list: Path | None, unit: str
) -> dict[str, Route]:
    """Returns the routes for the command's options. `server` has the settings that they share.

    If its `default_output` is "auto", each model's own output limit replaces its `max_output`.
    """
    lookup = FactLookup(time.time_ns)
    models = _list_models(server, model, lookup, has_list=price_list is not None)
    if price_list:
        routes = routes_of(server.upstream, model, price, price_list, unit, server.max_output)
        known = [lookup.find(server.upstream, name) for name in routes]
    else:
        known = [lookup.find(server.upstream, name) for name in models]
        known, routes = _sellable(server, known, is_chosen=bool(model)), {}
        for each in known:
            is_chat = each.kind is not ModelKind.EMBEDDING and server.max_output > 0
            routes[each.name] = _priced_route(server, each.name, price, unit, is_chat=is_chat)
    for name, route in routes.items():
        for meter, text in (route.prices or {}).items():
            _check_price(name, meter, text, unit)
    for each in known:
        route = routes[each.name]
        if shortfalls := each.shortfalls(unit, route.prices or {}, None):
            when = f" for prompts above {above:,} tokens" if (above := shortfalls[0].above) else ""
            prices = ", ".join(map(str, shortfalls))
            _warn(f"{each.name} is sold below its vendor's list prices{when}: {prices}.")
        image_tokens = each.image_tokens if route.max_output else 0
        changes = {"secret_variable": server.secret_variable, "image_tokens": image_tokens}
        if route.max_output and server.default_output == AUTO:
            changes |= {"max_output": each.max_output or server.max_output, "default_output": AUTO}
        routes[each.name] = route.model_copy(update=changes)
    return routes


def read_amount(text: str, unit: str, what: str) -> int:
    try:
        if amount := parse_amount(text, {unit: DECIMALS}, unit=unit).steps:
            return amount
    except InvalidArgument:
        pass
    raise InvalidArgument(f"Invalid {what}: {text}. Expected a number above 0.")


def _list_models(server: Route, model: str, lookup: FactLookup, *, has_list: bool) -> list[str]:
    status = asyncio.run(read_status(server, DISCOVERY_S))
    lookup.remember(server.upstream, status.entries)
    models = [model] if model or has_list else sorted(status.models)
    warnings = warnings_of(server, status, filter(None, models))
    if not (status.is_up and models) or status.status in {401, 403}:
        advice = "Check the URL, or pass --secret-variable or --model."
        raise ConfigurationError(" ".join(warnings), advice=advice)
    if len(models) > MAX_MODELS:
        raise InvalidArgument(
            f"The server has {len(models)} models. Pass --model or --prices.",
            advice="You can add more models in the console.",
        )
    for warning in warnings:
        _warn(warning)
    return models


def _sellable(server: Route, models: list[ModelFacts], *, is_chosen: bool) -> list[ModelFacts]:
    """Returns the models that can be sold, with their kinds."""
    from tallystick_gateway.upstreams import discovery  # noqa: PLC0415 - slow to import

    found = []
    for each in asyncio.run(discovery.detect_kinds(server, models)):
        if each.kind is ModelKind.UNSUPPORTED and not is_chosen:
            _warn(f"{each.name} is not sold, because it is neither a chat nor an embedding model.")
        else:
            found.append(each)
    if not found:
        raise ConfigurationError("The server lists no text model.", advice="Pass --model.")
    return found


def _priced_route(server: Route, model: str, price: str, unit: str, *, is_chat: bool) -> Route:
    if not price:
        if not can_ask():
            raise InvalidArgument(
                f"Missing the price of {model}, and there is no terminal to ask for it.",
                advice=f"Pass --price input=AMOUNT,output=AMOUNT in {unit} per million tokens, or "
                "--prices with a price list.",
            )
        meters = ("input", "output") if is_chat else ("input",)
        price = ",".join(f"{meter}={_ask_price(model, meter, unit)}" for meter in meters)
    route = routes_of(server.upstream, model, price, None, unit, server.max_output)[model]
    if not is_chat:
        prices = {x: text for x, text in (route.prices or {}).items() if x in {"input", "request"}}
        return route.model_copy(update={"max_output": 0, "prices": prices})
    if not route.max_output:
        _warn(f"{model} is sold only for embeddings, because --price has no price for output.")
    return route


def _ask_price(model: str, meter: str, unit: str) -> str:
    while True:
        question = f"Price of {for_terminal(model)} in {unit} per million {meter} tokens"
        text = str(typer.prompt(question, err=True)).strip().removesuffix(unit).strip()
        try:
            _check_price(model, meter, text, unit)
        except InvalidArgument as error:
            typer.echo(for_terminal(error.message), err=True)
        else:
            return text


def _check_price(model: str, meter: str, text: str, unit: str) -> None:
    what = f"price of {model} for {meter}"
    if "," in text or unit in text:
        raise InvalidArgument(f"Invalid {what}: {text}. Expected a plain number such as 0.15.")
    if text != FREE:
        read_amount(text, unit, what)


def _warn(text: str) -> None:
    typer.echo(f"Warning: {for_terminal(text)}", err=True)
