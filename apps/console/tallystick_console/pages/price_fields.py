"""What the price forms of new and of existing models share."""

import re
import unicodedata
from collections.abc import Iterable, Mapping, Sequence
from decimal import ROUND_CEILING, Context, Decimal
from typing import Final

from tallystick import Meter
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.forms import marking
from tallystick_console.web.site import PageRequest
from tallystick_gateway.facts.costs import CHARGEABLE, rate_of, read_rates
from tallystick_gateway.facts.model import MAX_OUTPUT, ModelFacts
from tallystick_gateway.limits import MIN_AUTO_CAP
from tallystick_gateway.problems.errors import Rejected
from tallystick_gateway.selling import servers
from tallystick_gateway.selling.models import PRICE_NUMBER
from tallystick_gateway.settings import Route
from tallystick_gateway.settings.price_bands import by_band, price_name, prices_above, split_name
from tallystick_gateway.settings.routes import AUTO, DefaultOutput
from tallystick_gateway.upstreams.server_check import read_lists

METERS: Final = tuple(each.label for each in CHARGEABLE)
_LARGE_HOLD: Final = 1  # in whole units
_LARGE_OUTPUT: Final = 32_768  # for a route whose prices are on a rate card
_MIN_THRESHOLD: Final = 1_000  # so that 128 is not taken for 128K
_COMMA_DECIMAL: Final = re.compile(r"[0-9]+,([0-9]{1,2}|[0-9]{4,})|0,[0-9]+")  # not 1,500
_TOKENS: Final = re.compile(r"([0-9]{1,12}|[1-9][0-9]{0,2}(?:,[0-9]{3}){1,3}) ?([kK]?)")
# As in the settings.
_MAX_INPUT: Final = 10**9
_MAX_IMAGE_TOKENS: Final = 10**6


def main_meters(facts: ModelFacts, priced: Iterable[str], *, is_chat: bool = True) -> list[str]:
    """Returns the meters that a form shows at first: the usual ones, and all that have a price."""
    usual = ("input", "output", "cache_read") if is_chat else ("input",)
    listed = [each.label for each in facts.cost.meters] if facts.cost and is_chat else []
    return [*dict.fromkeys((*usual, *listed, *(split_name(name)[0] for name in priced)))]


def band_fields(
    facts: ModelFacts, unit: str, priced: Iterable[str], meters: Sequence[str]
) -> dict[int, dict[str, str]]:
    """Returns the names of the prices for long prompts, by threshold and meter.

    A vendor's thresholds count only if it bills in `unit`, because they differ between regions.
    """
    thresholds = {split_name(name)[1] for name in priced}
    if facts.cost and facts.cost.is_in(unit) and facts.cost.long_prompt:
        thresholds |= facts.cost.bands.keys()
    return {above: {x: price_name(x, above) for x in meters} for above in sorted(thresholds - {0})}


def own_band_fields(number: int) -> dict[str, str]:
    """Returns the names of the fields for the seller's own band: `above`, and each meter."""
    return {each: f"band{number}_{each}" for each in ("above", *METERS)}


def read_own_bands(visit: PageRequest, fields: Mapping[str, str], count: int) -> dict[str, str]:
    """Returns the prices that the seller has entered for its own length bands.

    The form has `count` rows, each with a threshold and its prices. Empty rows are skipped. The
    keys of the result are a route's price names, such as `input_above_128000`.
    """
    bands: dict[int, dict[str, str]] = {}
    for number in range(count):
        typed = {x: fields.get(name, "").strip() for x, name in own_band_fields(number).items()}
        field = own_band_fields(number)["above"]
        above = _token_count(visit, typed.pop("above"), _MAX_INPUT - 1, field)
        prices = {meter: plain_decimal(text) for meter, text in typed.items() if text}
        if not (above or prices):
            continue
        if above < _MIN_THRESHOLD or not prices or above in bands:
            message = visit.gettext(
                "Each row for long prompts needs a price, and its own threshold of at least 1,000 "
                "tokens, such as 128000."
            )
            raise PageError(message, field=field)
        bands[above] = prices
    return {price_name(x, above): band[x] for above, band in sorted(bands.items()) for x in band}


def plain_decimal(text: str) -> str:
    """Rewrites `3,5` and `.5` as `3.5` and `0.5`, and leaves any other text as it is."""
    if _COMMA_DECIMAL.fullmatch(text):
        return text.replace(",", ".")
    return f"0{text}" if text.startswith(".") else text


def _token_count(visit: PageRequest, text: str, most: int, field: str) -> int:
    """Parses `128000`, `128,000` or `128K`, also in full width. An empty field is 0."""
    found = _TOKENS.fullmatch(unicodedata.normalize("NFKC", text) or "0")
    if found is None:
        message = visit.gettext(
            "Invalid number of tokens: %(value)s. Expected one such as 128000, 128,000 or 128K.",
            value=text[:40],
        )
        raise PageError(message, field=field)
    with marking(field):
        return visit.number(found[1].replace(",", "") + ("000" if found[2] else ""), most=most)


def require_price_changes(
    visit: PageRequest, prices: Mapping[str, str], own_bands: Iterable[str]
) -> None:
    """Refuses a row of the seller's `own_bands` that repeats the prices of shorter prompts.

    That is the sign of a vendor's row that was entered under its upper limit, with which every band
    would start one step late. `prices` has all prices, including those rows.
    """

    def values_above(length: int) -> dict[str, Decimal | str]:
        texts = prices_above({name: text for name, text in prices.items() if text}, length)
        return {x: Decimal(y) if PRICE_NUMBER.fullmatch(y) else y for x, y in texts.items()}

    for above in sorted({split_name(name)[1] for name in own_bands}):
        if values_above(above) == values_above(above - 1):
            message = visit.gettext(
                "The row for prompts above %(tokens)s tokens changes no price. Enter the length at "
                "which a row's prices begin, not the length at which they end.",
                tokens=f"{above:,}",
            )
            raise PageError(message)


def cheaper_bands(prices: Mapping[str, str]) -> set[str]:
    """Returns the names of the prices for long prompts that are below those for shorter ones."""
    return {
        price_name(meter.label, above)
        for above in by_band(prices).keys() - {0}
        for meter, rate in read_rates(prices, above + 1).items()
        if rate < read_rates(prices, above).get(meter, 0)
    }


def prompt_limit(visit: PageRequest, text: str) -> int | None:
    return _token_count(visit, text, _MAX_INPUT, "max_input") or None


def default_output(visit: PageRequest, text: str, max_output: int) -> DefaultOutput | None:
    if text.strip('"').casefold() == AUTO:
        return AUTO
    if (default := _token_count(visit, text, MAX_OUTPUT, "default_output")) > max_output:
        message = visit.gettext("The default output limit cannot be above the output limit.")
        raise PageError(message, field="default_output")
    return default or None


def output_hold(prices: Mapping[str, str], cap: int) -> Decimal:
    """Returns what a call holds apart from its prompt, rounded up to three digits."""
    rates = read_rates(prices)
    highest = max(rate_of(rates, x) for x in (Meter.OUTPUT, Meter.REASONING, Meter.OUTPUT_IMAGE))
    return Context(3, ROUND_CEILING).divide(highest * cap + rate_of(rates, Meter.REQUEST), 10**6)


def holds_very_much(route: Route) -> bool:
    """Whether the seller should lower the cap of calls that name none."""
    cap = route.base_cap
    if route.prices is None:
        return cap >= _LARGE_OUTPUT
    return cap > MIN_AUTO_CAP and output_hold(route.prices, cap) >= _LARGE_HOLD


def chat_limits(visit: PageRequest, max_output: str, image_tokens: str) -> tuple[int, int]:
    if not (output := _token_count(visit, max_output, MAX_OUTPUT, "max_output")):
        raise PageError(
            visit.gettext("A chat model needs an output limit above 0."), field="max_output"
        )
    return output, _token_count(visit, image_tokens, _MAX_IMAGE_TOKENS, "image_tokens")


def refresh_lists(console: ConsoleContext, routes: Iterable[Route]) -> None:
    """Reads the servers' lists of models, unless they are recent."""
    authorized = []
    for address, route in {each.upstream: each for each in routes}.items():
        if console.facts.needs_list(address):
            try:
                authorized.append(servers.authorize(console.database, route))
            except Rejected:  # the server's page shows why
                console.facts.remember(address, {})
    console.run(read_lists(console.facts, authorized, limits.MODEL_LIST_WAIT_S))
