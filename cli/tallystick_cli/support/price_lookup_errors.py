"""Adds actionable advice to errors from price catalog lookups."""

from collections.abc import Iterator
from contextlib import contextmanager

from tallystick.errors import TallystickError
from tallystick.prices import Action, Item, Meter, PriceCatalog, Reason, UnknownModel, Unpriced
from tallystick.prices.catalog import Found
from tallystick.prices.errors import UnpricedReason
from tallystick.prices.genai_prices_import import meter_of
from tallystick.prices.import_helpers import nearest_priced
from tallystick.prices.litellm_fields import Field, classify
from tallystick.prices.meters import BY_LABEL
from tallystick.prices.price_lines import ANY
from tallystick.texts.escaping import for_shell
from tallystick_ledger.config.toml_json_parsing import did_you_mean


@contextmanager
def with_price_advice(book: PriceCatalog, source: str, provider: str, model: str) -> Iterator[None]:
    """Adds advice to `UnknownModel` and `Unpriced` errors raised inside the `with` statement.

    `source` is the catalog's name as given on the command line.
    """
    try:
        yield
    except UnknownModel as error:
        raise _unknown_model_error(book, source, provider, model) from error
    except Unpriced as error:
        if error.advice == error.default_advice:
            _add_advice(error, book, source)
        raise


def _unknown_model_error(
    book: PriceCatalog, source: str, provider: str, model: str
) -> TallystickError:
    refused = [
        item for item in book.items_of(Found(provider, model)) if item.action is Action.REFUSED
    ]
    if refused:
        first = refused[0]
        return UnknownModel(
            f"Price catalog {source} has no valid price for {model}: {first.what} is "
            f"{first.literal!r}, and {first.reason.value}.",
            advice=f"Run `tallystick prices import {for_shell(source)}` to list all rejected "
            "entries.",
        )
    if provider not in book.providers:
        near = did_you_mean(provider, book.providers) or "."
        return UnknownModel(
            f"Price catalog {source} has no prices for provider {provider}{near}",
            advice=f"Run `tallystick prices providers {for_shell(source)}` to list its providers.",
        )
    models = {model for card in book.cards if card.provider == provider for model in card.models}
    near = did_you_mean(model, models) or "."
    command = f"tallystick prices models {for_shell(source)} {for_shell(provider)}"
    return UnknownModel(
        f"Price catalog {source} has no prices of {provider} for {model}{near}",
        advice=f"Run `{command}` to list the models.",
    )


def _add_advice(error: Unpriced, book: PriceCatalog, source: str) -> None:
    lines = [
        line
        for card in book.cards
        if card.provider == error.provider
        for line in card.lines_of(error.model)
    ]
    tiers = sorted({line.tier for line in lines} - {ANY})
    regions = sorted({line.region for line in lines} - {ANY})
    priced = frozenset(line.meter for line in lines if line.same_as is None)
    meter = BY_LABEL.get(error.meter)
    lost = [
        item
        for item in book.items_of(Found(error.provider, error.model))
        if item.action is Action.REFUSED and meter is not None and _item_meter(item) is meter
    ]
    if error.reason is UnpricedReason.NO_REGION:
        known = f"only for {', '.join(regions)}" if regions else "for no region"
        error.advice = (
            f"The catalog has regional prices {known}; pass --region '' for the default prices."
        )
    elif lost:
        item = lost[0]
        why = f"{item.what} is {item.literal}: {item.reason.value}"
        error.advice = f"The catalog's price for this meter was rejected on import. {why}."
    elif meter is not None and (parent := nearest_priced(meter, priced)):
        error.advice = (
            f"Pass --same-as-parents to bill {meter.label} at the price of {parent.label}."
        )
    elif unknown := _unknown_field(book, error):
        error.advice = f"The model's price field {unknown} matches no known meter. Is it misspelt?"
    else:
        words = [for_shell(each) for each in (source, error.provider, error.model)]
        error.advice = (
            f"Run `tallystick prices models {words[0]} {words[1]} --model {words[2]}` to see the "
            f"model's prices. Its tiers are {', '.join(tiers) or 'none'}."
        )


def _unknown_field(book: PriceCatalog, error: Unpriced) -> str:
    """Returns a price field of the model that maps to no known meter, or ""."""
    items = book.items_of(Found(error.provider, error.model))
    return next((item.what for item in items if item.reason is Reason.NO_METER), "")


def _item_meter(item: Item) -> Meter | None:
    what = item.what.partition(" ")[0]
    field = classify(what, "")
    return field.meter if isinstance(field, Field) else meter_of(what)
