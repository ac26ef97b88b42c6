"""`tallystick market`: compares the published prices of all sellers."""

import time
from dataclasses import replace
from typing import Annotated, Any

import typer

from tallystick.errors import InvalidArgument
from tallystick.prices import STANDARD, Reading, Usage, UsageRefused
from tallystick.reading.price_comparison import Listing, Offer
from tallystick.texts.escaping import for_shell
from tallystick.texts.timestamps import parse_instant
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Report, Table
from tallystick_cli.support.price_options import (
    AnswerOption,
    FreeOption,
    NullsOption,
    ResponseOptions,
    UsageOption,
    check_split,
    format_instant,
    read_used,
    usage_notes,
)
from tallystick_cli.support.price_tables import listed_prices, price_data, price_table
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import PrincipalId, TimestampNs

app = typer.Typer(help="List sellers' offers and compare their prices for a given usage.")


@app.command()
def market(
    options: Options,
    usage: UsageOption = "",
    answer: AnswerOption = None,
    nulls: NullsOption = False,
    free: FreeOption = None,
    model: Annotated[
        list[str] | None, typer.Option(help="List only offers for this model. Repeatable.")
    ] = None,
    provider: Annotated[
        list[str] | None,
        typer.Option(
            help="List only offers from this provider, by provider name or principal. Repeatable."
        ),
    ] = None,
    tier: Annotated[
        str,
        typer.Option(
            help="Service tier to price. Default: the tier in the --answer response, or standard."
        ),
    ] = "",
    region: Annotated[str, typer.Option(help="Region that must serve the request.")] = "",
    unit: Annotated[str, typer.Option(help="List only prices in this unit, by symbol or ID.")] = "",
    at: Annotated[
        str,
        typer.Option(
            help="Time at which the prices apply, such as 2026-07-01 or 2026-07-01T12:00. "
            "Default: now."
        ),
    ] = "",
) -> None:
    """Compare the published prices of all sellers, optionally for a given usage.

    With --usage or --answer, shows the cost under each offer, cheapest first. Offers that cannot
    price the usage come last, with the reason.
    """
    used, reading = None, None
    if usage or answer is not None:
        used, reading = read_used(usage, answer, ResponseOptions(nulls, free or ()))
        tier = tier or (STANDARD if reading is None else reading.tier)
        region = region or ("" if reading is None else reading.region)
    at_ns = TimestampNs(parse_instant(at) if at else time.time_ns())
    with options.session() as opened:
        listing = opened.client.cards.compare(
            used,
            models=model or (),
            providers=[_resolve_provider(opened, each) for each in provider or ()],
            tier=tier or STANDARD,
            region=region,
            at_ns=at_ns,
        )
        if unit:
            wanted = opened.book.unit(unit)
            offers = (each for each in listing.offers if each.card.row.unit == wanted)
            listing = Listing(tuple(offers))
        if reading is not None and reading.unstated:
            listing = _mark_ambiguous_offers(listing, reading)
        report = _offers_report(opened, listing, used, reading)
    options.print(report)


def _mark_ambiguous_offers(listing: Listing, reading: Reading) -> Listing:
    """Marks offers as unpriced if their price depends on a token count that is null in the
    provider's response.
    """
    offers = [_check_offer(offer, reading) for offer in listing.offers]
    return Listing(tuple(sorted(offers, key=lambda offer: offer.amount is None)))


def _check_offer(offer: Offer, reading: Reading) -> Offer:
    try:
        check_split(reading, offer.card.priced_apart(offer.lines))
    except UsageRefused as error:
        return replace(offer, amount=None, why=f"{error.details} {error.advice}")
    return offer


def _offers_report(
    opened: Session, listing: Listing, used: Usage | None, reading: Reading | None
) -> Report:
    if used is None:
        return _price_lines_report(opened, listing)
    usage = str(used)
    rows = [
        (
            each.provider,
            each.model_text,
            _tier(each),
            _region(each),
            "-" if each.amount is None else opened.format_amount(each.amount, each.card.row.unit),
            each.card.row.card.hex(),
            each.why,
        )
        for each in listing.offers
    ]
    priced = [each for each in listing.offers if each.amount is not None]
    facts = usage_notes(reading)
    summary = f"None of {len(listing.offers)} offers has a price for {usage}."
    if priced:
        units = {each.card.row.unit for each in priced}
        first = priced[0]
        facts.append(("to reserve", _reserve_command(opened, first)))
        written = opened.format_amount(first.amount or 0, first.card.row.unit)
        summary = (
            f"{len(priced)} of {len(listing.offers)} offers priced for {usage}; the cheapest is "
            f"{first.model_text} of {first.provider} for {written}."
        )
        if len(units) > 1:
            summary += f" Prices are in {len(units)} units, which are not compared: pass --unit."
    return Report(
        {
            "usage": usage,
            "notes": [] if reading is None else list(reading.notes),
            "offers": [_offer_data(each) for each in listing.offers],
        },
        summary,
        facts,
        Table(("provider", "model", "tier", "region", "price>", "card", "no price because"), rows),
    )


def _price_lines_report(opened: Session, listing: Listing) -> Report:
    by_offer = [listed_prices(each.card, each.lines) for each in listing.offers]
    found = [price for prices in by_offer for price in prices]
    table = price_table(opened, found)
    rows = [
        (card.provider, *cells, format_instant(card.row.effective_from_ns), card.row.card.hex())
        for (card, _), cells in zip(found, table.rows, strict=True)
    ]
    data = [
        {**_offer_data(offer), "prices": [price_data(*each) for each in prices]}
        for offer, prices in zip(listing.offers, by_offer, strict=True)
    ]
    providers = {each.card.row.owner for each in listing.offers}
    return Report(
        {"usage": None, "offers": data},
        f"{len(listing.offers)} offers of {len(providers)} providers, {len(found)} prices.",
        table=Table(("provider", *table.columns, "from", "card"), rows),
    )


def _reserve_command(opened: Session, offer: Offer) -> str:
    """Returns the `tallystick reserve` command line that accepts an offer.

    The payee's account is a placeholder that the provider must supply.
    """
    row = offer.card.row
    tier, region = _tier(offer), _region(offer)
    return " ".join(
        [
            "tallystick reserve PAYER PAYEE",
            opened.format_amount(offer.amount or 0, row.unit).removesuffix(" steps"),
            f"--card {row.card.hex()} --model {for_shell(offer.model_text)}",
            *([f"--tier {for_shell(tier)}"] if tier != "*" else []),
            *([f"--region {for_shell(region)}"] if region != "*" else []),
        ]
    )


def _tier(offer: Offer) -> str:
    return "" if offer.usage is None else offer.card.text(offer.usage.tier)


def _region(offer: Offer) -> str:
    return "" if offer.usage is None else offer.card.text(offer.usage.region)


def _offer_data(offer: Offer) -> dict[str, Any]:
    row = offer.card.row
    return {
        "provider": offer.provider,
        "owner": row.owner.hex(),
        "model": offer.model_text,
        "model_name": offer.model.hex(),
        "card": row.card.hex(),
        "unit": row.unit.hex(),
        "effective_from_ns": row.effective_from_ns,
        "tier": _tier(offer) or None,
        "region": _region(offer) or None,
        "amount": None if offer.amount is None else str(offer.amount),
        "why": offer.why,
    }


def _resolve_provider(opened: Session, text: str) -> str | PrincipalId:
    """Resolves `text` to a principal ID if possible, or keeps it as a provider name."""
    try:
        return opened.book.principal(text)
    except InvalidArgument:
        return text
