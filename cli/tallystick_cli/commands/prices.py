"""`tallystick prices`: offline lookups in public price catalogs."""

import time
from typing import Annotated, TypeAlias

import typer

from tallystick.errors import InvalidArgument
from tallystick.prices import ALWAYS, METERS, STANDARD, ImportPolicy, PriceLine, Seller
from tallystick.prices._rejections import describe, find_rejections
from tallystick.prices.limits import PRICE_UNITS
from tallystick.prices.rates import Rate
from tallystick.texts.timestamps import parse_instant
from tallystick_cli.support.amounts import format_amount
from tallystick_cli.support.options import JsonOption
from tallystick_cli.support.output import Report, Table
from tallystick_cli.support.price_lookup_errors import with_price_advice
from tallystick_cli.support.price_options import (
    BOOK_HELP,
    BUNDLED,
    AnswerOption,
    AsWrittenOption,
    FreeOption,
    FreeZerosOption,
    NullsOption,
    RepairOption,
    ResponseOptions,
    SameAsOption,
    UsageOption,
    check_split,
    model_notes,
    open_source,
    read_used,
    usage_notes,
)

app = typer.Typer(
    no_args_is_help=True, help="Inspect public price catalogs and price usage, offline."
)

_BookArgument: TypeAlias = Annotated[str, typer.Argument(metavar="BOOK", help=BOOK_HELP)]
_ProviderArgument: TypeAlias = Annotated[
    str, typer.Argument(help="Provider name, as it appears in the price catalog.")
]


@app.command(name="import")
def import_command(
    source: _BookArgument,
    repair: RepairOption = False,
    free_zeros: FreeZerosOption = False,
    same_as_parents: SameAsOption = False,
    as_written: AsWrittenOption = False,
    as_json: JsonOption = False,
) -> None:
    """Parse a price catalog and report rejected, repaired, added and flagged entries."""
    policy = ImportPolicy(repair, free_zeros, same_as_parents, as_written)
    report = open_source(source, policy).report
    rows = [
        (item.action.value, item.reason.name, item.entry, item.what, item.literal)
        for item in report.items
    ]
    Report(
        report.as_json(),
        report.summary(),
        [("sha256", report.source_sha256)],
        Table(("action", "reason", "entry", "what", "literal"), rows),
    ).print(as_json=as_json)


@app.command()
def providers(source: _BookArgument, as_json: JsonOption = False) -> None:
    """List the providers in a price catalog."""
    book = open_source(source, ImportPolicy())
    models: dict[str, set[str]] = {}
    for card in book.cards:
        models.setdefault(card.provider, set()).update(card.models)
    Report(
        {"providers": [{"provider": each, "models": len(of)} for each, of in models.items()]},
        f"{len(models)} providers.",
        table=Table(("provider", "models>"), [(each, str(len(of))) for each, of in models.items()]),
    ).print(as_json=as_json)


@app.command()
def models(
    source: _BookArgument,
    provider: _ProviderArgument,
    model: Annotated[
        str, typer.Option(help="List only models whose name contains this text.")
    ] = "",
    at: Annotated[
        str, typer.Option(help="Date on which the prices apply, such as 2026-07-01. Default: now.")
    ] = "",
    as_json: JsonOption = False,
) -> None:
    """List a provider's models in a price catalog, with their prices."""
    book = open_source(source, ImportPolicy(), Seller(provider))
    with with_price_advice(book, source, provider, model):
        card = book.card(
            provider, parse_instant(at) if at else time.time_ns(), book.unit_of(provider)
        )
    lines = sorted(
        (line for line in card.lines if model.lower() in line.model.lower()),
        key=lambda line: (line.model, line.tier != STANDARD, line.tier, line.meter, line.above),
    )
    per_million = not any(line.rate for line in lines)
    rows = [
        (
            line.model,
            line.meter.label,
            line.tier,
            line.region,
            str(line.above or ""),
            "" if line.window == ALWAYS else str(line.window),
            _format_price(line, card.unit, per_million=per_million),
        )
        for line in lines
    ]
    names = sorted({line.model for line in lines})
    rejections = find_rejections(book, provider)
    left_out = rejections.blocking + rejections.others
    summary = f"{len(names)} models of {provider}, {len(rows)} prices."
    if left_out and source not in BUNDLED:
        summary += f" Left out: {describe(left_out)}."
    elif left_out:
        summary += f" `tallystick prices import {source}` lists those that are left out."
    keys = ("model", "meter", "tier", "region", "above", "window", "price")
    heading = "per million>" if per_million else "price>"
    columns = ("model", "meter", "tier", "region", "above>", "window", heading)
    Report(
        {
            "provider": provider,
            "models": names,
            "prices": [dict(zip(keys, row, strict=True)) for row in rows],
            "left_out": len(left_out),
        },
        summary,
        table=Table(columns, rows),
    ).print(as_json=as_json)


def _format_price(line: PriceLine, unit: str, *, per_million: bool) -> str:
    if line.same_as:
        return "none"
    if per_million:
        return format_amount(line.price, unit, 9)
    return (line.rate or Rate(line.price * PRICE_UNITS, PRICE_UNITS)).format(unit)


@app.command()
def meters(as_json: JsonOption = False) -> None:
    """List the standard meters. A price list can also name meters of your own."""
    rows = [(meter.label, each.unit, each.meaning) for meter, each in METERS.items()]
    Report(
        {"meters": [{"meter": name, "unit": unit, "meaning": text} for name, unit, text in rows]},
        f"{len(rows)} meters.",
        table=Table(("meter", "unit", "meaning"), rows),
    ).print(as_json=as_json)


@app.command()
def charge(
    source: _BookArgument,
    provider: _ProviderArgument,
    at: Annotated[
        str,
        typer.Option(help="Time of the request in UTC, such as 2026-07-01 or 2026-07-01T12:00."),
    ],
    usage: UsageOption = "",
    answer: AnswerOption = None,
    model: Annotated[
        str, typer.Option(help="Model to price. Default: the model in the --answer response.")
    ] = "",
    tier: Annotated[
        str | None,
        typer.Option(
            help="Service tier, such as batch or flex. Default: the tier in the --answer response."
        ),
    ] = None,
    region: Annotated[
        str | None, typer.Option(help="Region that served the request, if prices vary by region.")
    ] = None,
    nulls: NullsOption = False,
    free: FreeOption = None,
    repair: RepairOption = False,
    free_zeros: FreeZerosOption = False,
    same_as_parents: SameAsOption = False,
    as_written: AsWrittenOption = False,
    as_json: JsonOption = False,
) -> None:
    """Calculate the cost of a request from a price catalog."""
    at_ns = parse_instant(at)
    used, reading = read_used(usage, answer, ResponseOptions(nulls, free or ()))
    served = model or (reading.model if reading is not None else "")
    if not served:
        raise InvalidArgument("Missing model name.", advice="Give --model.")
    policy = ImportPolicy(repair, free_zeros, same_as_parents, as_written)
    book = open_source(source, policy, Seller(provider))
    if tier is None:
        tier = STANDARD if reading is None else reading.tier
    if region is None:
        region = "" if reading is None else reading.region
    with with_price_advice(book, source, provider, served):
        found = book.find(provider, served)
        unit = book.unit_of(found.provider)
        lines = book.card(found.provider, at_ns, unit).lines_of(found.model)
        check_split(reading, {line.meter.label for line in lines if line.same_as is None})
        made = book.price(provider, served, used, at_ns, tier=tier, region=region, unit=unit)
    rows = [
        (part.meter.label, f"{part.count:,}", f"{part.priced_by.price:,}", part.priced_by.model)
        for part in made.parts
    ]
    notes = [note for _, note in usage_notes(reading)]
    notes += book.doubts(found, made.unit)
    notes += [
        f"{part.count} of {part.meter.label} are billed as {part.billed}, the minimum per request"
        for part in made.parts
        if part.billed > part.count
    ]
    notes += model_notes(reading, served)
    Report(
        {"usage": str(used), "notes": notes, **made.as_json()},
        f"{format_amount(made.amount_nano, made.unit, 9)} for {used}.",
        [*(("note", note) for note in notes), ("card", made.card.hex())],
        Table(("meter", "count>", "nano per million>", "model"), rows),
    ).print(as_json=as_json)
