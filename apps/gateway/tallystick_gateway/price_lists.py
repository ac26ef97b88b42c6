"""Reads the prices of the gateway's models from a price catalog, such as `prices.csv`.

A route's prices can depend on a prompt's length, but not on the hour, tier or region. Price lists
that say more are for cards: publish them, and leave `prices` out of the route.
"""

import sys
from pathlib import Path
from typing import Final

from tallystick.environment import MACHINE
from tallystick.prices import ANY, STANDARD, Card, ImportPolicy, PriceCatalog, Seller, open_book
from tallystick.prices._rejections import advice_for, describe, find_rejections
from tallystick.prices.ledger_records import BOOK_EXPONENT
from tallystick.prices.time_windows import ALWAYS
from tallystick.resources.price_lists import doubts_about
from tallystick.texts.amounts import format_amount
from tallystick.texts.escaping import for_terminal
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings import FREE
from tallystick_gateway.settings.price_bands import price_name

_SHOWN: Final = 5


def read_prices(path: Path, unit: str, *, is_restart: bool = False) -> dict[str, dict[str, str]]:
    """Reads one provider's prices from a price catalog, by model and meter, in the format of
    `Route.prices`.

    `unit` is what the gateway sells in. Floating-point noise is rounded, and whatever is left out
    causes a warning on stderr. With `is_restart`, so does a missing token price or band, because a
    service must start again with the file that it has run with.

    Raises:
        BookUnreadable: The file cannot be read, or something in it has two meanings.
        ConfigurationError: It has several providers, another unit, prices that no route has, a
            token price or band that cannot be read, or prices that look like typing errors.
    """
    book = open_book(path, ImportPolicy(round_noise=True), Seller(unit=unit))
    if len(book.providers) != 1:
        raise ConfigurationError(
            f"{path} has the prices of {len(book.providers)} providers. Expected exactly one."
        )
    _check_rejections(book, path, is_restart=is_restart)
    (provider,) = book.providers
    card = book.card(provider, MACHINE.now_ns(), book.unit_of(provider))
    if card.unit != unit:
        raise ConfigurationError(f"The prices in {path} are in {card.unit}, not in {unit}.")
    doubts = doubts_about(book, card, sorted(card.models))
    if doubts:
        raise ConfigurationError(
            f"Some prices in {path} look wrong: {'; '.join(doubts[:_SHOWN])}.",
            advice="Correct them. If they are right, write them into gateway.toml.",
        )
    _check_bands(card, path, is_restart=is_restart)
    return {model: _prices_of(card, model, path) for model in sorted(card.models)}


def _check_rejections(book: PriceCatalog, path: Path, *, is_restart: bool) -> None:
    """Reports the prices that the catalog's import could not read.

    An unreadable token price or band raises `ConfigurationError`, or only warns with `is_restart`.
    Anything else that was left out causes a warning.
    """
    rejections = find_rejections(book, for_routes=True)
    if rejections.blocking:
        problem = f"Some prices in {path} cannot be read: {describe(rejections.blocking)}."
        _refuse(problem, advice_for(rejections.blocking), is_restart=is_restart)
    if rejections.others:
        _warn(f"left out of {path}: {describe(rejections.others)}.")


def _check_bands(card: Card, path: Path, *, is_restart: bool) -> None:
    """Refuses a meter that lacks a price in a band of its model. With `is_restart`, only warns."""
    for line in card.lines:
        # `above` is a band's threshold. `same_as` marks a placeholder that the import has added,
        # because the file does not state that price.
        if line.above and line.same_as:
            problem = (
                f"{path} has prices of {line.model} above {line.above:,} tokens, but none for "
                f"{line.meter.label}."
            )
            advice = "Add it. If it is the same as for shorter prompts, repeat that price."
            _refuse(problem, advice, is_restart=is_restart)


def _refuse(problem: str, advice: str, *, is_restart: bool) -> None:
    if not is_restart:
        raise ConfigurationError(problem, advice=advice)
    _warn(f"{problem} Calls are sold at the remaining prices. {advice}")


def _warn(text: str) -> None:
    sys.stderr.write(f"Warning: {for_terminal(text)}\n")


def _prices_of(card: Card, model: str, path: Path) -> dict[str, str]:
    found = {}
    for line in card.lines_of(model):
        is_plain = (line.tier, line.region, line.window) == (STANDARD, ANY, ALWAYS)
        if not is_plain:
            raise ConfigurationError(
                f"{path} has several prices for {line.meter.label} of {model}, but a route "
                "supports only one price per meter and prompt length.",
                advice="Publish the prices with `tallystick card publish`. The gateway then uses "
                "that rate card.",
            )
        if line.same_as is None:  # a route does without those, too
            price = format_amount(line.price, "", BOOK_EXPONENT) if line.price else FREE
            found[price_name(line.meter.label, line.above)] = price
    return found
