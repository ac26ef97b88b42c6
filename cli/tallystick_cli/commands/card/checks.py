"""Checks and warnings for publishing a rate card."""

from collections.abc import Sequence
from typing import Final

import typer

from tallystick.errors import InvalidArgument
from tallystick.prices import Card, PriceCatalog, Reason
from tallystick.prices._rejections import advice_for, describe, describe_for_card, find_rejections
from tallystick.prices.catalog import Found
from tallystick.resources.price_lists import doubts_about
from tallystick.texts.escaping import for_csv, for_terminal
from tallystick_cli.support.output import can_ask
from tallystick_cli.support.price_options import format_instant
from tallystick_ledger import limits
from tallystick_ledger.ids import NS_PER_S

# The notice period starts when the ledger receives the card, so a request for the minimum notice is
# padded by this allowance for the delay.
_SUBMIT_DELAY_S: Final = 10.0


def check_notice_period(seconds: float) -> float:
    """Validates the notice period before a rate card takes effect, and adds time for network delay.

    Raises:
        InvalidArgument: The notice period is shorter than the ledger's minimum.
    """
    least = limits.MIN_NOTICE_NS / NS_PER_S
    if seconds < least:
        raise InvalidArgument(
            f"Notice period too short: a rate card takes effect at least {least:g} seconds after "
            "publication.",
            advice=f"Pass --in {least:g}, or omit the option.",
        )
    return max(seconds, least + _SUBMIT_DELAY_S)


def check_rejections(
    book: PriceCatalog, source: str, provider: str, models: Sequence[str] | None
) -> None:
    """Warns of what the import of a seller's own price list has left out.

    `source` names the list in messages. If `models` is None, all of the provider's are checked.

    Raises:
        InvalidArgument: A token price or band of one of the models cannot be read.
    """
    rejections = find_rejections(book, provider, models)
    if rejections.blocking:
        raise InvalidArgument(
            f"Some prices in {source} cannot be read: {describe(rejections.blocking)}.",
            advice=f"{advice_for(rejections.blocking)} Or choose other models with --model.",
        )
    if rejections.others:
        warning = f"Warning: left out of {source}: {describe_for_card(rejections.others)}"
        typer.echo(for_terminal(warning), err=True)


def check_doubts(book: PriceCatalog, card: Card, models: Sequence[str], *, doubtful: bool) -> None:
    """Requires confirmation or `--doubtful` if any price looks implausible.

    Raises:
        InvalidArgument: There is no terminal to ask on, and `--doubtful` was not given.
        typer.Abort: The user declined.
    """
    found = doubts_about(book, card, models)
    if not found or doubtful:
        return
    listed = "\n  ".join(found[:5] + ([f"and {len(found) - 5} more"] if len(found) > 5 else []))
    if can_ask():
        typer.confirm(f"  {listed}\nPublish these prices?", abort=True, err=True)
        return
    raise InvalidArgument(
        f"Some prices look implausible.\n  {listed}", advice="If they are correct, add --doubtful."
    )


def change_notes(card: Card, changes: Sequence[Card], models: Sequence[str]) -> list[str]:
    """Returns a warning for each scheduled price change in the catalog."""
    notes = []
    for later in changes:
        changed = [each for each in models if set(card.lines_of(each)) != set(later.lines_of(each))]
        listed = ", ".join(changed[:3]) + (f" and {len(changed) - 3} more" if changed[3:] else "")
        date = format_instant(later.effective_from_ns).partition("T")[0]
        notes.append(
            f"the catalog changes these prices on {date}: {listed}. Run this again then, or add "
            "--later to publish them now"
        )
        card = later
    return notes


def gap_notes(book: PriceCatalog, card: Card, models: Sequence[str]) -> list[str]:
    """Returns a warning if long-context requests have no price and cannot be billed."""
    found = [
        f"{model} {item.what}"
        for model in models
        for item in book.items_of(Found(card.provider, model))
        if item.reason is Reason.NO_BAND
    ]
    if not found:
        return []
    listed = ", ".join(found[:3]) + (f" and {len(found) - 3} more" if found[3:] else "")
    return [f"the catalog has no price for some long requests, so they cannot be billed: {listed}"]


def unsafe_name_warnings(models: Sequence[str]) -> list[str]:
    """Returns a warning for each model name that a spreadsheet would read as a formula."""
    return [
        f"a spreadsheet would read the name {model!r} as a formula; exports escape it with a prefix"
        for model in models
        if for_csv(model) != model
    ]
