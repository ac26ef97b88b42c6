"""`tallystick card`: commands that publish, withdraw and inspect rate cards."""

import time
from dataclasses import replace
from typing import Annotated, Any, Final

import typer

from tallystick.errors import InvalidArgument
from tallystick.prices import ANY, ImportPolicy, Seller
from tallystick.reading.price_comparison import SOLD_AS, ListedCard, provider_names
from tallystick.resources.cards import DEFAULT_NOTICE_S
from tallystick.resources.price_lists import NO_CARD, PublishedCard, models_of
from tallystick_cli.commands.card.checks import (
    change_notes,
    check_doubts,
    check_notice_period,
    check_rejections,
    gap_notes,
    unsafe_name_warnings,
)
from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.options import MAX_SECONDS, Options
from tallystick_cli.support.output import CommandFailed, Report, Table, json_fields
from tallystick_cli.support.price_lookup_errors import with_price_advice
from tallystick_cli.support.price_options import (
    BOOK_HELP,
    BUNDLED,
    FreeZerosOption,
    RepairOption,
    SameAsOption,
    format_instant,
    open_source,
)
from tallystick_cli.support.price_tables import listed_prices, price_data, price_table
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import NS_PER_S, CardId
from tallystick_ledger.records import Flags, NameKind
from tallystick_ledger.state_rows import CardRow

_NOTICE_HELP: Final = "Seconds until the price change takes effect. At least 60."

app = typer.Typer(no_args_is_help=True, help="Publish, withdraw and show rate cards.")


@app.command()
def publish(
    options: Options,
    source: Annotated[str, typer.Option("--from", metavar="BOOK", help=BOOK_HELP)],
    provider: Annotated[
        str,
        typer.Option(
            help="Provider name in the price catalog, or your own name for your own price list."
        ),
    ],
    model: Annotated[
        list[str] | None,
        typer.Option(help="Model to publish prices for. Repeatable. Default: all models."),
    ] = None,
    unit: Annotated[
        str, typer.Option(help="Unit of the published prices, by symbol or ID.")
    ] = "USD",
    rate: Annotated[
        str,
        typer.Option(
            help="Exchange rate, if the catalog uses another unit: the amount of --unit per "
            "catalog unit."
        ),
    ] = "",
    called: Annotated[
        str,
        typer.Option("--as", help="Provider name to sell under. Default: the name in the catalog."),
    ] = "",
    names_from: Annotated[
        list[str] | None,
        typer.Option(
            help="Principal whose registered model, meter, tier and region names to use. "
            "Repeatable."
        ),
    ] = None,
    supersedes: Annotated[
        str,
        typer.Option(
            help="ID of your rate card that the new card replaces. Default: detected automatically."
        ),
    ] = "",
    seconds: Annotated[
        float, typer.Option("--in", min=0, max=MAX_SECONDS, help=_NOTICE_HELP)
    ] = DEFAULT_NOTICE_S,
    later: Annotated[
        bool,
        typer.Option(
            "--later", help="Also publish the catalog's scheduled future prices for these models."
        ),
    ] = False,
    doubtful: Annotated[
        bool, typer.Option("--doubtful", help="Publish even if some prices look implausible.")
    ] = False,
    repair: RepairOption = False,
    free_zeros: FreeZerosOption = False,
    same_as_parents: SameAsOption = False,
) -> None:
    """Publish a provider's prices from a price catalog as a rate card, and print them.

    Requires an OWNER or PRICE key. The card uses the catalog's prices for the day it takes effect.

    Missing names are registered, which requires an OWNER key. Prices that do not fit on one card
    are split across several. The command is idempotent: a card with identical prices is not
    published again. If prices changed, the old card expires when the new one takes effect.
    Nothing is published if another card of the provider would still price one of the models.
    """
    is_own = source not in BUNDLED
    policy = ImportPolicy(repair, free_zeros, same_as_parents, round_noise=is_own)
    book = open_source(source, policy, Seller(provider, unit))
    if is_own:
        check_rejections(book, source, provider, model)
    seconds = check_notice_period(seconds)
    with with_price_advice(book, source, provider, ""):
        card = book.card(provider, time.time_ns() + int(seconds * NS_PER_S), book.unit_of(provider))
    models, left_out = models_of(card, model)
    check_doubts(book, card, models, doubtful=doubtful)
    old = CardId(parse_id("card", supersedes)) if supersedes else NO_CARD
    with options.session(sends=True) as opened:
        opened.find_unit(unit)
        made = opened.client.price_lists.publish(
            book,
            provider,
            models=models,
            unit=unit,
            rate=rate,
            sold_as=called,
            names_from=names_from or (),
            supersedes=old,
            effective_in_s=seconds,
            later=later,
            doubtful=True,  # already checked above
        )
        cards = [read_card(opened, each.card.hex()) for each in made]
        prices = [(x, line) for x in cards for line in x.lines if not line.flags & Flags.SAME_AS]
        table = price_table(opened, prices)
    notes = unsafe_name_warnings(models) + gap_notes(book, card, models)
    notes += [] if later else change_notes(card, book.later(card, models), models)
    count = sum(len(listed_prices(each, each.lines)) for each in cards)
    report = _report_published(made, count, called or provider, left_out, notes)
    report.data["prices"] = [price_data(*each) for each in prices]
    if model is None:
        report.data["left_out"] = sum(line.model == ANY for line in card.lines)
    options.print(replace(report, table=table))


def _report_published(
    made: list[PublishedCard], lines: int, provider: str, left_out: list[str], notes: list[str]
) -> Report:
    new = sum(each.is_new for each in made)
    dates = dict.fromkeys(format_instant(each.effective_from_ns) for each in made)
    facts = [("card", each.card.hex()) for each in made]
    facts += [("supersedes", each.supersedes.hex()) for each in made if each.supersedes != NO_CARD]
    facts += [("left out", each) for each in left_out]
    facts += [("note", each) for each in notes]
    cards = "1 card" if len(made) == 1 else f"{len(made)} cards"
    news = "new" if new == len(made) else f"{new} new" if new else "already published"
    summary = f"{cards} ({news}) with {lines:,} prices of {provider}; from {', '.join(dates)}."
    return Report(
        {
            "provider": provider,
            "cards": [
                {
                    **json_fields(each, "card models lines effective_from_ns new=is_new"),
                    "supersedes": None if each.supersedes == NO_CARD else each.supersedes.hex(),
                }
                for each in made
            ],
            "left_out": 0,
            "notes": [*(f"left out: {each}" for each in left_out), *notes],
        },
        summary,
        facts,
    )


@app.command()
def end(
    options: Options,
    card: Annotated[str, typer.Argument(help="ID of the rate card to withdraw.")],
    seconds: Annotated[
        float, typer.Option("--in", min=0, max=MAX_SECONDS, help=_NOTICE_HELP)
    ] = DEFAULT_NOTICE_S,
) -> None:
    """Withdraw one of your rate cards, so that new holds cannot use it.

    The card stays in effect until the notice period ends. Existing holds keep its prices.
    """
    with options.session(sends=True) as opened:
        row = read_card(opened, card).row
        if row.owner != opened.client.signer.principal:
            raise InvalidArgument(
                f"Rate card {card} belongs to another principal.",
                advice="Pass the owner's key with -k.",
            )
        ends_ns: int = row.superseded_from_ns
        if not ends_ns:
            created = opened.client.cards.end(row.card, effective_in_s=check_notice_period(seconds))
            (ending,) = opened.client.cards.get([created.id])
            ends_ns = 0 if ending is None else ending.effective_from_ns
    options.report(
        {
            "card": row.card.hex(),
            "ends_at_ns": ends_ns,
            "new": not row.superseded_from_ns,
        },
        f"The card ends at {format_instant(ends_ns)}."
        if not row.superseded_from_ns
        else f"Another card already supersedes it, from {format_instant(ends_ns)} on.",
        [("card", row.card.hex())],
    )


@app.command(name="list")
def list_cards(
    options: Options,
    owner: Annotated[
        str, typer.Option(help="List only the cards of this principal, by name or ID.")
    ] = "",
    every: Annotated[
        bool, typer.Option("--all", help="Include superseded cards and your drafts.")
    ] = False,
) -> None:
    """List the rate cards of all providers."""
    with options.session() as opened:
        whose = opened.book.principal(owner) if owner else None
        rows = opened.client.cards(owner=whose)
        now_ns = time.time_ns()
        names = opened.client.names(NameKind.PROVIDER)
        names += opened.client.names(NameKind.METER, SOLD_AS)
        states = {row.card: _status_label(row, now_ns, is_end=_is_end(opened, row)) for row in rows}
        shown = [row for row in rows if every or states[row.card] in {"in force", "later"}]
        providers = {row.card: " or ".join(provider_names(row, names)) for row in shown}
        table = [
            (
                row.card.hex(),
                providers[row.card] or row.owner.hex(),
                opened.book.symbol(row.unit) or row.unit.hex(),
                str(row.line_count),
                states[row.card],
                format_instant(row.effective_from_ns),
                format_instant(row.superseded_from_ns) if row.superseded_from_ns else "",
            )
            for row in shown
        ]
    options.report(
        {
            "cards": [
                {
                    **_card_data(row, now_ns),
                    "state": states[row.card],
                    "provider": providers[row.card],
                }
                for row in shown
            ]
        },
        f"{len(shown)} card{'' if len(shown) == 1 else 's'}.",
        table=Table(("card", "provider", "unit", "lines>", "state", "from", "until"), table),
    )


def _is_end(opened: Session, row: CardRow) -> bool:
    """Returns whether a rate card exists only to withdraw an earlier rate card."""
    listed = (
        opened.client.cards.read(row.card) if row.line_count == 1 and any(row.supersedes) else None
    )
    return listed is not None and listed.is_end


@app.command()
def show(
    options: Options,
    card: Annotated[str, typer.Argument(help="ID of the rate card.")],
    model: Annotated[str, typer.Option(help="Show only the prices for this model.")] = "",
) -> None:
    """Show a rate card and its prices."""
    with options.session() as opened:
        listed = read_card(opened, card)
        every = listed_prices(listed, listed.lines)
        prices = [(x, line) for x, line in every if model in ("", x.text(line.model))]
        table = price_table(opened, prices)
    now_ns = time.time_ns()
    options.report(
        {
            **_card_data(listed.row, now_ns),
            "provider": listed.provider,
            "prices": [price_data(*each) for each in prices],
        },
        f"{len(prices)} of {len(every)} lines of {listed.provider}, "
        f"{_status_label(listed.row, now_ns)}.",
        [
            ("card", listed.row.card.hex()),
            ("owner", listed.row.owner.hex()),
            ("from", format_instant(listed.row.effective_from_ns)),
        ],
        table,
    )


def read_card(opened: Session, card: str) -> ListedCard:
    """Fetches a rate card by ID, or raises `CommandFailed` if it is not found."""
    listed = opened.client.cards.read(CardId(parse_id("card", card)))
    if listed is None:
        raise CommandFailed(
            f"Rate card {card} not found, or not visible to this key.",
            advice="Run `tallystick card list` to see the published cards.",
        )
    return listed


def _card_data(row: CardRow, now_ns: int) -> dict[str, Any]:
    return {
        **json_fields(row, "card owner unit lines=line_count"),
        "state": _status_label(row, now_ns),
        **json_fields(row, "effective_from_ns superseded_from_ns supersedes lines_root"),
    }


def _status_label(row: CardRow, now_ns: int, *, is_end: bool = False) -> str:
    if not row.is_published:
        return "draft"
    if row.superseded_from_ns and row.superseded_from_ns <= now_ns:
        return "superseded"
    if is_end:
        return "ends another"
    return "in force" if row.effective_from_ns <= now_ns else "later"
