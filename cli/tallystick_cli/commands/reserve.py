"""The payer's commands for a hold: `reserve` and `extend`."""

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Annotated

import typer

from tallystick.errors import InvalidArgument
from tallystick.holding.blocking_hold import BlockingHold
from tallystick.off_ledger.quotes import Quote
from tallystick.reading.price_comparison import ListedCard
from tallystick_cli.commands.card.command import read_card
from tallystick_cli.support.amounts import AmountCommand, ParsedAmount
from tallystick_cli.support.holds import (
    HoldArgument,
    fetch_hold,
    hold_party_matcher,
    parse_hold_id,
    refetch_hold,
)
from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.mandate_choice import choose_mandate
from tallystick_cli.support.options import (
    MAX_SECONDS,
    AmountArgument,
    Options,
    PaymentOptions,
    receipt_data,
)
from tallystick_cli.support.price_options import TagOption
from tallystick_cli.support.session import Session
from tallystick_ledger import records
from tallystick_ledger.ids import NO_ID, AccountId, Amount, HoldId, NameId
from tallystick_ledger.records.pricing_terms import UNSTATED

reserve_app = typer.Typer(help="Place a hold on funds for a payee.")
extend_app = typer.Typer(help="Increase a hold or extend its expiry.")


class Overrun(StrEnum):
    """The policy for a charge that exceeds its hold."""

    REJECT = "reject"
    CAP = "cap"
    DEBT = "debt"


@dataclass(frozen=True, slots=True)
class _PricingOptions:
    """The `reserve` options that bind a hold to a rate card or quote."""

    model: str
    tiers: list[str]
    regions: list[str]
    end_user: bytes
    overrun: records.Overrun
    debt_limit: int

    def terms(self, opened: Session, card: str, quote: Quote | None) -> records.CardTerms | None:
        """Returns the hold's pricing terms, or None if it has no rate card or quote.

        Raises:
            InvalidArgument: A name is not on the card, or an unpriced hold has an overrun policy.
        """
        if quote is not None:
            return self.quote_terms(quote)
        if card or self.model:
            return self.card_terms(read_card(opened, card))
        if self.overrun not in {UNSTATED, records.Overrun.REJECT}:
            raise InvalidArgument("--overrun requires --card or --quote.")
        return None

    def card_terms(self, card: ListedCard) -> records.CardTerms:
        return card.terms(
            card.model(self.model),
            tiers=self.tiers,
            regions=self.regions,
            end_user=self.end_user,
            overrun=self.overrun,
            debt_limit=self.debt_limit,
        )

    def quote_terms(self, quote: Quote) -> records.CardTerms:
        """Builds a hold's pricing terms from a quote. Model, tiers and regions must be given as
        IDs.
        """
        return quote.terms(
            NameId(parse_id("model", self.model)),
            tiers=[NameId(parse_id("tier", each)) for each in self.tiers],
            regions=[NameId(parse_id("region", each)) for each in self.regions],
            end_user=self.end_user,
            overrun=self.overrun,
            debt_limit=self.debt_limit,
        )


_Model = Annotated[
    str,
    typer.Option(
        help="Model that the hold pays for: its name with --card, or its ID with --quote."
    ),
]
_Tiers = Annotated[
    list[str] | None,
    typer.Option(
        help="Allowed service tier: its name with --card, or its ID with --quote. Repeatable."
    ),
]
_Regions = Annotated[
    list[str] | None,
    typer.Option(help="Allowed region: its name with --card, or its ID with --quote. Repeatable."),
]


@reserve_app.command(cls=AmountCommand)
def reserve(
    options: PaymentOptions,
    payer: Annotated[str, typer.Argument(help="Account to hold the funds on, by name or ID.")],
    payee: Annotated[
        str, typer.Argument(help="Account that can capture the funds, by name or ID.")
    ],
    amount: AmountArgument,
    seconds: Annotated[
        float, typer.Option(min=1, max=MAX_SECONDS, help="Seconds until the hold expires.")
    ] = 60.0,
    card: Annotated[str, typer.Option(help="ID of the rate card that prices the hold.")] = "",
    quote: Annotated[
        str, typer.Option(help="Signed quote that prices the hold, instead of a rate card.")
    ] = "",
    model: _Model = "",
    tier: _Tiers = None,
    region: _Regions = None,
    end_user: Annotated[
        str,
        typer.Option(
            help="Salted tag that identifies the end user, as 32 hex digits. Requires --card or "
            "--quote."
        ),
    ] = "",
    tag: TagOption = "",
    overrun: Annotated[
        Overrun | None,
        typer.Option(
            help="How to handle charges that exceed AMOUNT. Requires --card or --quote. Default: "
            "cap, which also allows a late capture."
        ),
    ] = None,
    debt_limit: Annotated[
        str,
        typer.Option(
            help="Maximum debt allowed beyond AMOUNT. Requires --overrun debt.", metavar="AMOUNT"
        ),
    ] = "",
    mandate: Annotated[
        str,
        typer.Option(
            help="ID of the mandate that lets the payee place this hold, or `auto` for the only "
            "active one. Requires --card or --quote."
        ),
    ] = "",
) -> None:
    """Place a hold of AMOUNT on an account, for the payee to capture later.

    A rate card or quote can fix the prices.
    """
    if card and quote:
        raise InvalidArgument(
            "--card and --quote are mutually exclusive.", advice="Pass only one of them."
        )
    if mandate and not (card or quote) and mandate != NO_ID.hex():
        raise InvalidArgument(
            "A hold under a mandate requires prices.",
            advice="Add --card and --model, or --quote. `tallystick card list` shows the cards.",
        )
    quoted = Quote.from_hex(quote) if quote else None
    with options.session(sends=True, owner=payee if mandate else payer) as opened:
        debit, credit = opened.book.account(payer), opened.book.account(payee)
        own = credit if mandate else debit  # the signer cannot read the other side's account
        parsed = opened.amount(amount, own)
        bound = _PricingOptions(
            model,
            tier or [],
            region or [],
            parse_id("tag", end_user) if end_user else NO_ID,
            UNSTATED if overrun is None else records.Overrun[overrun.name],
            _debt_limit(opened, overrun, debt_limit, parsed, debit),
        )
        terms = bound.terms(opened, card, quoted)
        hold = opened.client.holds.reserve(
            debit,
            credit,
            parsed.steps,
            expires_in_s=seconds,
            reference=options.reference,
            idempotency_key=options.idempotency_key,
            terms=terms,
            quote=quoted,
            tag=tag,
            mandate=choose_mandate(opened, mandate, debit),
        )
        maximum = _maximum(opened, hold.id, parsed.steps)
        names = [opened.book.account_name(each) for each in (debit, credit)]
        did = f"{names[1]} may capture up to {opened.format_for(maximum, own)} of {names[0]}"
    data = _reserved_data(hold, (debit, credit), maximum, terms)
    summary = f"{did} within {seconds:g} s."
    options.report(data, summary, [("hold", hold.id.hex())])


def _reserved_data(
    hold: BlockingHold,
    sides: tuple[AccountId, AccountId],
    maximum: int,
    terms: records.CardTerms | None,
) -> dict[str, object]:
    return {
        "hold": hold.id.hex(),
        "payer": sides[0].hex(),
        "payee": sides[1].hex(),
        "maximum": str(maximum),
        "expires_at_ns": hold.expires_at_ns,
        "card": None if terms is None else terms.priced_by.hex(),
        "receipt": receipt_data(hold.receipt),
    }


@extend_app.command(cls=AmountCommand)
def extend(
    options: Options,
    hold: HoldArgument,
    amount: Annotated[
        list[str] | None,
        typer.Argument(
            help="Amount to add to the hold, such as 12.50 USD. Omit it to extend only the expiry.",
            metavar="AMOUNT",
        ),
    ] = None,
    seconds: Annotated[
        float | None,
        typer.Option(min=1, max=MAX_SECONDS, help="New expiry of the hold, in seconds from now."),
    ] = None,
    under_mandate: Annotated[
        bool,
        typer.Option(
            "--under-mandate", help="Sign as the payee, for a hold that was placed under a mandate."
        ),
    ] = False,
) -> None:
    """Increase a hold by AMOUNT, extend its expiry, or both. Requires the payer's key."""
    hold_id = parse_hold_id(hold)
    with options.session(
        sends=True, owner=hold_party_matcher(hold_id, of_payer=not under_mandate)
    ) as opened:
        row = fetch_hold(opened, hold_id)
        own = row.payee_account if under_mandate else row.payer_account
        steps = opened.amount(amount, own).steps if amount else 0
        receipt = opened.client.holds.extend(
            hold_id, steps, expires_in_s=seconds, under_mandate=under_mandate
        )
        row = refetch_hold(opened, hold_id) or replace(row, maximum=Amount(row.maximum + steps))
        written = opened.format_for(row.maximum, own)
    options.signed(
        receipt,
        f"Up to {written} may be captured from hold {hold_id.hex()}.",
        hold=hold_id,
        maximum=str(row.maximum),
        expires_at_ns=row.expires_at_ns,
    )


def _maximum(opened: Session, hold: HoldId, sent: int) -> int:
    row = refetch_hold(opened, hold)
    return sent if row is None else row.maximum


def _debt_limit(
    opened: Session, overrun: Overrun | None, text: str, amount: ParsedAmount, debit: AccountId
) -> int:
    if (overrun is Overrun.DEBT) != bool(text):
        raise InvalidArgument(
            "--overrun debt and --debt-limit must be used together.", advice="Pass both or neither."
        )
    return opened.parse_option_amount("--debt-limit", text, amount, debit).steps if text else 0
