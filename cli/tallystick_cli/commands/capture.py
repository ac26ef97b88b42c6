"""The payee's commands for a hold: `capture` and `release`."""

from dataclasses import dataclass, replace
from typing import Annotated

import typer

from tallystick.errors import InvalidArgument
from tallystick.prices import STANDARD, Reading
from tallystick.prices.adapters.anthropic import PART_NOTE
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.holds import (
    HoldArgument,
    fetch_hold,
    hold_party_matcher,
    parse_hold_id,
    read_destinations,
    refetch_hold,
)
from tallystick_cli.support.options import Options
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.price_options import (
    USED_OPTION,
    AnswerOption,
    FreeOption,
    NullsOption,
    ResponseOptions,
    UsageOption,
    check_split,
    model_notes,
    read_served,
    read_used,
)
from tallystick_cli.support.session import Session
from tallystick_ledger import records
from tallystick_ledger.ids import Amount, ClaimId, HoldId
from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.state_rows import HoldRow

capture_app = typer.Typer(help="Capture funds from a hold, as its payee.")
release_app = typer.Typer(help="Release a hold's remaining funds, as its payee.")

_Delivered = Annotated[
    int,
    typer.Option(
        min=0,
        max=MAX_U64,
        help="For a cross-ledger hold: sequence number of the transfer that paid the payee on "
        "the other ledger. Implies --final.",
    ),
]
_Reason = Annotated[
    int,
    typer.Option(
        min=0,
        max=65_535,
        help="Reason code shown in the payer's history: "
        + ", ".join(f"{each.value} {each.name}" for each in records.ReturnReason if each),
    ),
]


@capture_app.command(cls=AmountCommand)
def capture(
    options: Options,
    hold: HoldArgument,
    amount: Annotated[
        list[str] | None,
        typer.Argument(
            help="Cumulative amount to capture, such as 12.50 USD. Omit it with --usage or "
            "--answer.",
            metavar="AMOUNT",
        ),
    ] = None,
    used: Annotated[list[str] | None, USED_OPTION] = None,
    usage: UsageOption = "",
    answer: AnswerOption = None,
    nulls: NullsOption = False,
    free: FreeOption = None,
    tier: Annotated[
        str, typer.Option(help="Service tier that was used: its name, or its ID with --used.")
    ] = "",
    region: Annotated[
        str, typer.Option(help="Region that served the request: its name, or its ID with --used.")
    ] = "",
    final: Annotated[
        bool, typer.Option("--final", help="Close the hold and release the remaining funds.")
    ] = False,
    cap: Annotated[
        bool,
        typer.Option("--cap", help="If the usage costs more than the hold, charge the whole hold."),
    ] = False,
    delivered: _Delivered = 0,
) -> None:
    """Charge a hold. Give the total cost so far, including earlier captures.

    Requires the payee's key. For an unpriced hold, pass AMOUNT. For a hold with a rate card, pass
    --usage or --answer, and the card determines the cost. For a hold with a quote, pass AMOUNT and
    --used, which must agree.
    """
    hold_id = parse_hold_id(hold)
    if used and not amount:
        raise InvalidArgument(
            "--used requires AMOUNT.", advice="Pass the cost of the usage as AMOUNT."
        )
    served = read_served(used, tier, region) if used else None
    if bool(amount) == (bool(usage) or answer is not None):
        raise InvalidArgument("Pass exactly one of AMOUNT, --usage and --answer.")
    notes: list[str] = []
    with options.session(sends=True, owner=hold_party_matcher(hold_id, of_payer=False)) as opened:
        row = fetch_hold(opened, hold_id)
        to, final = _destination(opened, row) if delivered else None, final or bool(delivered)
        if amount:
            billed = opened.amount(amount, row.payee_account).steps
            receipt = opened.client.holds.capture(
                hold_id,
                billed,
                final=final,
                usage=served,
                destination=to,
                delivered=delivered,
                cap=cap,
            )
        else:
            counted, reading = read_used(usage, answer, ResponseOptions(nulls, free or ()))
            notes = _check_answer(opened, hold_id, reading, tier)
            by_card = opened.client.holds.capture_usage(
                hold_id,
                counted,
                tier=tier or (STANDARD if reading is None else reading.tier),
                region=region or ("" if reading is None else reading.region),
                final=final,
                cap=cap,
            )
            billed, receipt = by_card.amount, by_card.receipt
        charged = _CaptureResult.of(opened, row, billed)
        summary = charged.summary(opened, final=final)
    options.signed(
        receipt,
        summary,
        [("note", note) for note in notes],
        hold=hold_id,
        captured=str(charged.total),
        claimed=str(charged.claimed),
        final=final,
        notes=notes,
    )


@dataclass(frozen=True, slots=True)
class _CaptureResult:
    """A hold's state after a capture, with the total charged and the amount left owing as a
    claim.
    """

    row: HoldRow
    total: int
    claimed: int

    @classmethod
    def of(cls, opened: Session, before: HoldRow, billed: int) -> "_CaptureResult":
        """Reads a hold's state after a capture, or uses the amount `billed` if the hold cannot be
        read.
        """
        row = refetch_hold(opened, before.hold)
        if row is None:
            return cls(replace(before, captured=Amount(min(billed, before.maximum))), billed, 0)
        beyond = try_read(lambda: _overrun_amount(opened, row), 0)
        claimed = try_read(lambda: _claimed_amount(opened, row), 0) if beyond else 0
        return cls(row, row.captured + beyond, claimed)

    def summary(self, opened: Session, *, final: bool) -> str:
        account = self.row.payee_account
        written = opened.format_for(self.total, account)
        if self.claimed:
            owed = opened.format_for(self.claimed, account)
            return f"Charged {written} so far, of which {owed} became a claim."
        if self.row.has_expired:
            return f"Captured {written} in all, after the hold's expiry."
        rest = opened.format_for(self.row.rest, account)
        return f"Captured {written} so far; {rest} {'released' if final else 'left'}."


@release_app.command()
def release(options: Options, hold: HoldArgument, reason: _Reason = 0) -> None:
    """Release a hold's remaining funds to the payer. Requires the payee's key.

    Amounts that were already captured are not affected.
    """
    hold_id = parse_hold_id(hold)
    with options.session(sends=True, owner=hold_party_matcher(hold_id, of_payer=False)) as opened:
        receipt = opened.client.holds.release(hold_id, reason=reason)
        row = refetch_hold(opened, hold_id)
        back = (
            "" if row is None or row.has_expired else opened.format_for(row.rest, row.payee_account)
        )
    options.signed(
        receipt,
        f"Released {hold_id.hex()}" + (f"; {back} returned." if back else "."),
        hold=hold_id,
    )


def _destination(opened: Session, row: HoldRow) -> records.Destination:
    """Returns a hold's cross-ledger destination, or raises `InvalidArgument`."""
    destination = read_destinations(opened, [row]).get(row.hold)
    if destination is None:
        raise InvalidArgument(
            "--delivered does not apply: this hold has no cross-ledger destination.",
            advice="Omit --delivered.",
        )
    return destination


def _claimed_amount(opened: Session, row: HoldRow) -> int:
    claim = ClaimId(row.hold)
    return next((each.amount for each in opened.client.claims() if each.claim == claim), 0)


def _check_answer(opened: Session, hold: HoldId, reading: Reading | None, tier: str) -> list[str]:
    """Checks a provider response against the hold's rate card and returns warnings.

    Raises:
        UsageRefused: A null count in the response could hide separately priced usage.
        InvalidArgument: The price depends on a tier that neither the response nor `tier` names.
    """
    (terms,) = opened.client.holds.get_terms([hold]) if reading is not None else (None,)
    card = None if terms is None else opened.client.cards.read(terms.card, model=terms.model)
    if reading is None or terms is None or card is None:
        return []
    check_split(reading, card.priced_apart(card.lines))
    if PART_NOTE in reading.notes and not tier and len({line.tier for line in card.lines}) > 1:
        raise InvalidArgument(
            f"The price depends on the tier, but {PART_NOTE}.",
            advice="Pass the whole stream as --answer, or add --tier.",
        )
    return [*reading.notes, *model_notes(reading, card.text(terms.model))]


def _overrun_amount(opened: Session, row: HoldRow) -> int:
    """Returns the amount charged in excess of the hold's maximum."""
    if row.mode is records.ReserveMode.FLAT:
        return 0
    (terms,) = opened.client.holds.get_terms([row.hold])
    return 0 if terms is None else terms.beyond
