"""The `reserve`, `extend`, `capture`, `release` and `hold list` commands."""

import time
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Annotated

import typer

from tallystick.building.references import resolve_idempotency_key
from tallystick.cli.commands.card import read_card
from tallystick.cli.support.amounts import AmountCommand, ParsedAmount
from tallystick.cli.support.formatting import counted
from tallystick.cli.support.ids import parse_id
from tallystick.cli.support.options import (
    MAX_SECONDS,
    AmountArgument,
    AmountOptions,
    IdempotencyKeyOption,
    Options,
    ReferenceOption,
    UniqueOption,
    receipt_data,
)
from tallystick.cli.support.output import (
    CommandFailed,
    Table,
    format_age,
    json_amounts,
    json_fields,
)
from tallystick.cli.support.posted_records import try_read
from tallystick.cli.support.price_options import (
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
from tallystick.cli.support.record_descriptions import Names
from tallystick.cli.support.record_fields import record_json
from tallystick.cli.support.session import Owns, Session, party_matcher
from tallystick.errors import InvalidArgument
from tallystick.holding.blocking_hold import BlockingHold
from tallystick.off_ledger.quotes import Quote
from tallystick.prices import STANDARD, Reading
from tallystick.reading.price_comparison import ListedCard
from tallystick_ledger import records
from tallystick_ledger.ids import NO_ID, AccountId, Amount, ClaimId, HoldId, MandateId, NameId
from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.state_rows import DestinationRow, HoldRow

reserve_app = typer.Typer(help="Place a hold on funds for a payee.")
extend_app = typer.Typer(help="Increase a hold or extend its expiry.")
capture_app = typer.Typer(help="Capture funds from a hold, as its payee.")
release_app = typer.Typer(help="Release a hold's remaining funds, as its payee.")
list_app = typer.Typer(no_args_is_help=True, help="List the open holds of an account.")

_NS_PER_S = 1_000_000_000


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
        if self.overrun is not records.Overrun.REJECT:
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
_Hold = Annotated[str, typer.Argument(help="Hold ID, as printed by `tallystick reserve`.")]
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


@reserve_app.command(cls=AmountCommand)
def reserve(
    options: AmountOptions,
    payer: Annotated[str, typer.Argument(help="Account to hold the funds on, by name or ID.")],
    payee: Annotated[
        str, typer.Argument(help="Account that can capture the funds, by name or ID.")
    ],
    amount: AmountArgument,
    seconds: Annotated[
        float, typer.Option(min=1, max=MAX_SECONDS, help="Seconds until the hold expires.")
    ] = 60.0,
    reference: ReferenceOption = "0",
    unique: UniqueOption = False,
    idempotency_key: IdempotencyKeyOption = None,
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
    overrun: Annotated[
        Overrun,
        typer.Option(help="How to handle charges that exceed AMOUNT. Requires --card or --quote."),
    ] = Overrun.REJECT,
    debt_limit: Annotated[
        str,
        typer.Option(
            help="Maximum debt allowed beyond AMOUNT. Requires --overrun debt.", metavar="AMOUNT"
        ),
    ] = "",
    mandate: Annotated[
        str,
        typer.Option(
            help="ID of the mandate that lets the payee place this hold. Requires --card or "
            "--quote."
        ),
    ] = "",
) -> None:
    """Place a hold of AMOUNT on an account, for the payee to capture later.

    A rate card or quote can fix the prices.
    """
    reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
    if card and quote:
        raise InvalidArgument(
            "--card and --quote are mutually exclusive.", advice="Pass only one of them."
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
            records.Overrun[overrun.name],
            _debt_limit(opened, overrun, debt_limit, parsed, debit),
        )
        terms = bound.terms(opened, card, quoted)
        hold = opened.client.holds.reserve(
            debit,
            credit,
            parsed.steps,
            expires_in_s=seconds,
            reference=reference,
            unique=unique,
            terms=terms,
            quote=quoted,
            mandate=MandateId(parse_id("mandate", mandate) if mandate else NO_ID),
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
    options: AmountOptions,
    hold: _Hold,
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
    hold_id = _parse_hold_id(hold)
    with options.session(
        sends=True, owner=_party_matcher(hold_id, of_payer=not under_mandate)
    ) as opened:
        row = _fetch_hold(opened, hold_id)
        own = row.payee_account if under_mandate else row.payer_account
        steps = opened.amount(amount, own).steps if amount else 0
        receipt = opened.client.holds.extend(
            hold_id, steps, expires_in_s=seconds, under_mandate=under_mandate
        )
        row = _refetch_hold(opened, hold_id) or replace(row, maximum=Amount(row.maximum + steps))
        written = opened.format_for(row.maximum, own)
    options.signed(
        receipt,
        f"Up to {written} may be captured from hold {hold_id.hex()}.",
        hold=hold_id,
        maximum=str(row.maximum),
        expires_at_ns=row.expires_at_ns,
    )


@capture_app.command(cls=AmountCommand)
def capture(
    options: AmountOptions,
    hold: _Hold,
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
    delivered: _Delivered = 0,
) -> None:
    """Charge a hold. Give the total cost so far, including earlier captures.

    Requires the payee's key. For an unpriced hold, pass AMOUNT. For a hold with a rate card, pass
    --usage or --answer, and the card determines the cost. For a hold with a quote, pass AMOUNT and
    --used, which must agree.
    """
    hold_id = _parse_hold_id(hold)
    if used and not amount:
        raise InvalidArgument(
            "--used requires AMOUNT.", advice="Pass the cost of the usage as AMOUNT."
        )
    served = read_served(used, tier, region) if used else None
    if bool(amount) == (bool(usage) or answer is not None):
        raise InvalidArgument("Pass exactly one of AMOUNT, --usage and --answer.")
    notes: list[str] = []
    with options.session(sends=True, owner=_party_matcher(hold_id, of_payer=False)) as opened:
        row = _fetch_hold(opened, hold_id)
        to, final = _destination(opened, row) if delivered else None, final or bool(delivered)
        if amount:
            billed = opened.amount(amount, row.payee_account).steps
            receipt = opened.client.holds.capture(
                hold_id, billed, final=final, usage=served, destination=to, delivered=delivered
            )
        else:
            counted, reading = read_used(usage, answer, ResponseOptions(nulls, free or ()))
            notes = _check_answer(opened, hold_id, reading)
            by_card = opened.client.holds.capture_usage(
                hold_id,
                counted,
                tier=tier or (STANDARD if reading is None else reading.tier),
                region=region or ("" if reading is None else reading.region),
                final=final,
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
        row = _refetch_hold(opened, before.hold)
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
        rest = opened.format_for(self.row.rest, account)
        return f"Captured {written} so far; {rest} {'released' if final else 'left'}."


@release_app.command()
def release(options: Options, hold: _Hold, reason: _Reason = 0) -> None:
    """Release a hold's remaining funds to the payer. Requires the payee's key.

    Amounts that were already captured are not affected.
    """
    hold_id = _parse_hold_id(hold)
    with options.session(sends=True, owner=_party_matcher(hold_id, of_payer=False)) as opened:
        receipt = opened.client.holds.release(hold_id, reason=reason)
        row = _refetch_hold(opened, hold_id)
        back = "" if row is None else opened.format_for(row.rest, row.payee_account)
    options.signed(
        receipt,
        f"Released {hold_id.hex()}" + (f"; {back} returned." if back else "."),
        hold=hold_id,
    )


@list_app.callback()
def _holds() -> None:
    """List the open holds of an account."""


@list_app.command("list")
def list_holds(
    options: Options,
    account: Annotated[str, typer.Argument(help="Account whose holds to list, by name or ID.")],
) -> None:
    """List the open holds in which an account is the payer or payee, oldest first."""
    with options.session(owner=account) as opened:
        account_id = opened.book.account(account)
        try:
            rows = opened.client.holds.list_open(account_id)
        except LookupError as error:
            raise CommandFailed(
                f"{error}.", advice="Pass a key of the account's owner with -k."
            ) from error
        now_ns = time.time_ns()
        table = [
            (
                row.hold.hex(),
                opened.book.account_name(row.payer_account),
                opened.book.account_name(row.payee_account),
                opened.format_for(row.rest, account_id),
                opened.format_for(row.captured, account_id),
                format_age(now_ns - row.created_at_ns),
                format_age(row.expires_at_ns - now_ns),
            )
            for row in rows
        ]
        columns = ("hold", "payer", "payee", "rest>", "captured>", "age>", "expires in>")
        listed = Table(columns, table)
        destinations = _destinations(opened, rows)
        if destinations:
            names = Names.of(opened)
            said = [
                names.destination(destinations[row.hold]) if row.hold in destinations else ""
                for row in rows
            ]
            table_rows = [(*cells, text) for cells, text in zip(table, said, strict=True)]
            listed = Table((*columns, "to pay"), table_rows)
        rest = opened.format_for(sum(row.rest for row in rows), account_id)
    data = [
        {
            **json_fields(row, "hold payer=payer_account payee=payee_account"),
            **json_amounts(row, "maximum captured rest"),
            **json_fields(row, "created_at_ns expires_at_ns"),
            "age_s": (now_ns - row.created_at_ns) // _NS_PER_S,
            "expires_in_s": (row.expires_at_ns - now_ns) // _NS_PER_S,
            "destination": record_json(destinations.get(row.hold)) or None,
        }
        for row in rows
    ]
    options.report(
        {"holds": data},
        f"{counted(len(rows), 'open hold')} on {account}: {rest}.",
        table=listed,
    )


def _destinations(opened: Session, rows: list[HoldRow]) -> dict[HoldId, records.Destination]:
    """Returns the destination of each given hold that funds a cross-ledger payment.

    Nodes that run an older release report no destinations.
    """
    flat = [row.hold for row in rows if row.mode is records.ReserveMode.FLAT]
    found = try_read(lambda: opened.client.rows.get(DestinationRow, flat), ())
    return {row.hold: row.destination for row in found if row is not None}


def _destination(opened: Session, row: HoldRow) -> records.Destination:
    """Returns a hold's cross-ledger destination, or raises `InvalidArgument`."""
    destination = _destinations(opened, [row]).get(row.hold)
    if destination is None:
        raise InvalidArgument(
            "--delivered does not apply: this hold has no cross-ledger destination.",
            advice="Omit --delivered.",
        )
    return destination


def _claimed_amount(opened: Session, row: HoldRow) -> int:
    claim = ClaimId(row.hold)
    return next((each.amount for each in opened.client.claims() if each.claim == claim), 0)


def _party_matcher(hold: HoldId, *, of_payer: bool) -> Owns:
    return party_matcher(
        lambda opened, signer: opened.client.holds.get([hold], signer=signer)[0], of_payer=of_payer
    )


def _check_answer(opened: Session, hold: HoldId, reading: Reading | None) -> list[str]:
    """Checks a provider response against the hold's rate card and returns warnings.

    Raises:
        UsageRefused: A null count in the response could hide separately priced usage.
    """
    (terms,) = opened.client.holds.get_terms([hold]) if reading is not None else (None,)
    card = None if terms is None else opened.client.cards.read(terms.card, model=terms.model)
    if reading is None or terms is None or card is None:
        return []
    check_split(reading, card.priced_apart(card.lines))
    return [*reading.notes, *model_notes(reading, card.text(terms.model))]


def _parse_hold_id(text: str) -> HoldId:
    return HoldId(parse_id("hold", text))


def _fetch_hold(opened: Session, hold: HoldId) -> HoldRow:
    (row,) = opened.client.holds.get([hold])
    if row is None:
        raise CommandFailed(
            f"Hold {hold.hex()} not found, or not visible to this key.",
            advice="Check the ID and -k. Closed holds are eventually pruned.",
        )
    return row


def _refetch_hold(opened: Session, hold: HoldId) -> HoldRow | None:
    """Re-reads a hold after a write. Returns None if the read fails."""
    return try_read(lambda: opened.client.holds.get([hold])[0], None)


def _maximum(opened: Session, hold: HoldId, sent: int) -> int:
    row = _refetch_hold(opened, hold)
    return sent if row is None else row.maximum


def _overrun_amount(opened: Session, row: HoldRow) -> int:
    """Returns the amount charged in excess of the hold's maximum."""
    if row.mode is records.ReserveMode.FLAT:
        return 0
    (terms,) = opened.client.holds.get_terms([row.hold])
    return 0 if terms is None else terms.beyond


def _debt_limit(
    opened: Session, overrun: Overrun, text: str, amount: ParsedAmount, debit: AccountId
) -> int:
    if (overrun is Overrun.DEBT) != bool(text):
        raise InvalidArgument(
            "--overrun debt and --debt-limit must be used together.", advice="Pass both or neither."
        )
    return opened.parse_option_amount("--debt-limit", text, amount, debit).steps if text else 0
