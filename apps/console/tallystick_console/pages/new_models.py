"""The form that puts a server's models on sale, filled in from what is known about them.

A price that the seller leaves empty is the vendor's price plus the markup, in each of the vendor's
length bands. A price that the seller enters rises from band to band as the vendor's does.

In another currency nothing is calculated, because a vendor's bands differ between its regions. The
seller enters thresholds and prices, or confirms one price for all lengths.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Final

from starlette.responses import Response

from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.own_prices import show_when_applied
from tallystick_console.pages.price_fields import (
    METERS,
    band_fields,
    chat_limits,
    default_output,
    main_meters,
    output_hold,
    own_band_fields,
    plain_decimal,
    prompt_limit,
    read_own_bands,
    refresh_lists,
    require_price_changes,
)
from tallystick_console.pages.servers import servers_page
from tallystick_console.web.rejections import rejections
from tallystick_console.web.site import PageRequest, Pages
from tallystick_gateway.facts.costs import Cost, Shortfall, read_rates
from tallystick_gateway.facts.model import ModelFacts, ModelKind
from tallystick_gateway.limits import MAX_AUTO_CAP, MIN_AUTO_CAP
from tallystick_gateway.problems.errors import Rejected
from tallystick_gateway.selling import servers
from tallystick_gateway.selling.models import PRICE_NUMBER, NewModel, version_of
from tallystick_gateway.settings.price_bands import by_band, from_bands, has_bands, split_name
from tallystick_gateway.settings.routes import AUTO
from tallystick_gateway.store.logins import Role
from tallystick_gateway.upstreams.discovery import detect_kinds

PAGES: Final = Pages[ConsoleContext]()
_MARKUP: Final = re.compile(r"[0-9]{1,4}(\.[0-9]{1,4})?")
_FIELDS: Final = (
    *("model", "name", "deployment", "kind", "max_output", "max_input", "image_tokens"),
    *("default_output", "listed_as", "seen", "matches", "accepted", "one_price", *METERS),
)
_OWN_BANDS: Final = 4  # the vendors in the catalog need up to three


@dataclass(slots=True)
class _Row:
    """One model's `fields` in the form, with the `prices` that result from them."""

    facts: ModelFacts
    unit: str
    fields: dict[str, str]
    prices: dict[str, str] = field(default_factory=dict)
    shortfalls: list[Shortfall] = field(default_factory=list)

    @property
    def cost(self) -> Cost | None:
        """The vendor's prices, if the seller confirms that they apply."""
        return self.facts.cost if self.fields["matches"] else None

    @property
    def meters(self) -> list[str]:
        return main_meters(self.facts, [each for each in METERS if self.fields[each]])

    @property
    def bands(self) -> dict[int, dict[str, str]]:
        return band_fields(self.facts, self.unit, (), self.meters)

    @property
    def own_bands(self) -> list[dict[str, str]]:
        """The fields for the seller's own bands, which replace those of another currency."""
        is_foreign = self.facts.cost and not self.facts.cost.is_in(self.unit)
        return [own_band_fields(number) for number in range(_OWN_BANDS if is_foreign else 0)]

    @property
    def needs_band_choice(self) -> bool:
        """Whether the seller must enter bands, or confirm one price."""
        return bool(self.own_bands and self.cost and self.cost.long_prompt)

    @property
    def is_new_match(self) -> bool:
        """Whether the seller has not yet seen this entry of the catalog, or these prices."""
        return self.fields["seen"] != _fingerprint(self.facts)

    @property
    def loss(self) -> str:
        """What the seller accepts by selling below the vendor's prices."""
        return ", ".join(map(str, self.shortfalls))


@PAGES.post("/servers/choose", Role.SELLER, form_page=servers_page)
def choose_models(console: ConsoleContext, visit: PageRequest) -> Response:
    chosen = {visit.field(name) for name in visit.form if name.startswith("model")} - {""}
    _require_count(visit, len(chosen))
    server = servers.get(console.database, visit.field("server"))
    route = servers.authorize(console.database, server.base_route)
    refresh_lists(console, [route])
    known = [console.facts.find(server.address, name) for name in sorted(chosen)]
    rows = [
        _Row(
            x, console.settings.unit, dict.fromkeys(_FIELDS, "") | {"model": x.name, "name": x.name}
        )
        for x in console.run(detect_kinds(route, known))
    ]
    for row in rows:
        row.fields |= _proposal(console, row.facts)
    return _render(console, visit, rows)


def _price_form(console: ConsoleContext, visit: PageRequest) -> Response:
    rows = _read_rows(console, visit)
    for row in rows:
        if row.is_new_match:
            row.fields |= _proposal(console, row.facts)
        with suppress(PageError):  # `sell_models` reports it
            _new_model(console, visit, row)
    return _render(console, visit, rows)


@PAGES.post("/servers/sell", Role.SELLER, form_page=_price_form, has_file=True)
def sell_models(console: ConsoleContext, visit: PageRequest) -> Response:
    refresh_lists(console, [servers.get(console.database, visit.field("server")).base_route])
    rows = _read_rows(console, visit)
    _require_count(visit, len(rows))
    for row in rows:
        if (entry := row.fields["listed_as"]) and not row.facts.listed_as:
            message = visit.gettext(
                "The price catalog has no entry %(entry)s. Expected a name such as azure/gpt-4o.",
                entry=entry[:100],
            )
            raise PageError(message)
    if visit.field("preview"):
        _markup(visit)
        return _price_form(console, visit)
    if any(row.is_new_match for row in rows):
        raise PageError(visit.gettext("The vendor's prices below are new. Check them first."), 409)
    _markup(visit)
    models = []
    for index, row in enumerate(rows):
        try:
            models.append(_new_model(console, visit, row))
        except PageError as error:
            message, field = f"{row.fields['model']}: {error.message}", f"{error.field}-{index}"
            raise PageError(message, error.status, field=field) from None
    for row in rows:
        _require_complete(visit, row)
    console.models.add(visit.field("server"), models)
    return show_when_applied(console, visit)


def _render(console: ConsoleContext, visit: PageRequest, rows: list[_Row]) -> Response:
    has_costs = any(x.facts.cost and x.facts.cost.is_in(console.settings.unit) for x in rows)
    holds = [_hold_of(console, visit, row) for row in rows]
    return visit.render(
        "new_models", rows=rows, holds=holds, has_costs=has_costs, all_meters=METERS
    )


def _hold_of(console: ConsoleContext, visit: PageRequest, row: _Row) -> tuple[Decimal, int] | None:
    """Returns what a call without a cap holds, and the output limit. The vendor's prices apply
    until the row has its own.
    """
    try:
        if not row.prices and row.cost and row.cost.is_in(console.settings.unit):
            max_input = prompt_limit(visit, row.fields["max_input"])
            prices = row.cost.marked_up(Decimal(0), max_input, console.exponent)
        else:
            prices = console.models.clean_prices(row.prices, has_output=True)
        ceiling, _ = chat_limits(visit, row.fields["max_output"], "")
        default = default_output(visit, row.fields["default_output"], ceiling)
        cap = min(ceiling, MIN_AUTO_CAP if default == AUTO else default or ceiling)
    except (PageError, Rejected):  # `sell_models` reports it
        return None
    return output_hold(prices, cap), ceiling


def _proposal(console: ConsoleContext, facts: ModelFacts) -> dict[str, str]:
    """Returns the initial values of a model's fields in the form, which follow from its facts."""
    max_output = facts.max_output or MAX_AUTO_CAP  # an unknown model may need room to reason
    # Length bands need a published rate card. Without one, `max_input` limits prompts to the length
    # above which the vendor's price changes.
    needs_limit = console.settings.publish_prices is False
    return {
        "kind": facts.kind or ModelKind.CHAT,
        "max_output": str(max_output),
        "default_output": AUTO,
        "max_input": str((needs_limit and facts.cost and facts.cost.long_prompt) or ""),
        "image_tokens": str(facts.image_tokens),
        # This ticks the checkbox that confirms that the vendor's prices are for this model.
        "matches": "yes",
        # This hidden field reveals whether the facts have changed since the form was shown.
        "seen": _fingerprint(facts),
    }


def _fingerprint(facts: ModelFacts) -> str:
    bands = facts.cost.bands.items() if facts.cost else ()
    prices = {f"{x.label}>{above}": str(rates[x]) for above, rates in bands for x in rates}
    return f"{facts.listed_as} {version_of(prices)}".strip()


def _read_rows(console: ConsoleContext, visit: PageRequest) -> list[_Row]:
    """Returns each model's fields, whose names in the form end in the model's index."""
    rows = []
    for index in range(limits.MAX_NEW_MODELS):
        fields = {name: visit.field(f"{name}-{index}") for name in _FIELDS}
        if fields["model"]:
            facts = console.facts.find(visit.field("server"), fields["model"], fields["listed_as"])
            row = _Row(facts, console.settings.unit, fields)
            for names in (*band_fields(facts, row.unit, (), METERS).values(), *row.own_bands):
                fields |= {name: visit.field(f"{name}-{index}") for name in names.values()}
            fields |= {x: plain_decimal(y) for x, y in fields.items() if split_name(x)[0] in METERS}
            rows.append(row)
    return rows


def _new_model(console: ConsoleContext, visit: PageRequest, row: _Row) -> NewModel:
    """Returns the model to sell for a row of the form, or raises `PageError`.

    Prices that the seller has typed override the proposed ones. The resulting prices and
    shortfalls are also stored in the row.
    """
    fields, unit = row.fields, console.settings.unit
    is_chat = fields["kind"] != ModelKind.EMBEDDING
    max_input = prompt_limit(visit, fields["max_input"])
    meters = METERS if is_chat else ("input", "request")
    own_bands = read_own_bands(visit, fields, len(row.own_bands))
    entered = fields | own_bands
    typed = {x: text for x, text in entered.items() if text and split_name(x)[0] in meters}
    proposed = _proposed_prices(console, row, _markup(visit), max_input)
    prices = {x: price for x, price in proposed.items() if split_name(x)[0] in meters}
    row.prices = from_bands(by_band(prices | typed))
    if row.cost and not row.prices and row.cost.is_in(unit):
        raise PageError(visit.gettext("Enter a markup, or your own prices."), field="input")
    with rejections(visit):
        console.models.clean_prices(row.prices, has_output=is_chat)
    require_price_changes(visit, prices | typed, own_bands.keys() & typed.keys())
    row.shortfalls = row.facts.shortfalls(unit, row.prices, max_input) if row.cost else []
    model = NewModel(
        fields["name"],
        fields["deployment"] or fields["model"],
        0,
        row.prices,
        max_input=max_input,
        # "" turns the comparison off, because the seller says that the vendor's prices don't apply.
        listed_as="" if row.facts.cost and not row.cost else row.facts.listed_as or None,
    )
    if not is_chat:
        return model
    max_output, image_tokens = chat_limits(visit, fields["max_output"], fields["image_tokens"])
    return replace(
        model,
        max_output=max_output,
        image_tokens=image_tokens,
        default_output=default_output(visit, fields["default_output"], max_output),
    )


def _proposed_prices(
    console: ConsoleContext, row: _Row, markup: Decimal | None, max_input: int | None
) -> dict[str, str]:
    """Returns the prices for the fields that the seller leaves empty.

    A meter with a typed price gets bands that rise in proportion to the vendor's. Any other meter
    gets the vendor's price plus `markup`, if there is one. Nothing is proposed unless the vendor's
    prices apply and are in the seller's unit.
    """
    if row.cost is None or not row.cost.is_in(row.unit):
        return {}
    prices = {}
    if markup is not None:
        prices = row.cost.marked_up(markup, max_input, console.exponent)
    # The markup applies only to meters whose field is empty. `x` names a meter or one of its bands.
    prices = {x: price for x, price in prices.items() if not row.fields[split_name(x)[0]]}
    typed = read_rates({x: row.fields[x] for x in METERS if PRICE_NUMBER.fullmatch(row.fields[x])})
    return row.cost.scaled(typed, max_input, console.exponent) | prices


def _require_complete(visit: PageRequest, row: _Row) -> None:
    """Raises `PageError` if a row still needs a deployment name or a decision by the seller."""
    if row.facts.needs_deployment and not row.fields["deployment"]:
        raise PageError(visit.gettext("Azure serves a model only under its deployment's name."))
    if row.needs_band_choice and has_bands(row.prices) == bool(row.fields["one_price"]):
        message = visit.gettext(
            "%(model)s: either enter prices for long prompts, or confirm one price for all "
            "lengths.",
            model=row.fields["model"],
        )
        raise PageError(message, 409)
    # The checkbox submits the shortfalls that were shown, so other ones must be accepted again.
    if row.loss not in {"", row.fields["accepted"]}:
        message = visit.gettext("Nothing is saved yet, because a price is below the vendor's.")
        raise PageError(message, 409)


def _markup(visit: PageRequest) -> Decimal | None:
    text = plain_decimal(visit.field("markup").rstrip("%\N{FULLWIDTH PERCENT SIGN} "))
    if text and not _MARKUP.fullmatch(text):
        message = visit.gettext(
            "Invalid markup: %(value)s. Expected a percentage such as 10.", value=text[:40]
        )
        raise PageError(message, field="markup")
    return Decimal(text) if text else None


def _require_count(visit: PageRequest, count: int) -> None:
    if not 0 < count <= limits.MAX_NEW_MODELS:
        raise PageError(visit.gettext("Choose 1 to %(most)s models.", most=limits.MAX_NEW_MODELS))
