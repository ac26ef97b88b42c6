"""The `refund`, `reprice` and `dispute` commands, which correct past payments."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Annotated

import typer

from tallystick.building.references import resolve_idempotency_key
from tallystick.errors import CorrectionTooLate, InvalidArgument, OutcomeUnknown
from tallystick.keys.keyfile import Signer
from tallystick.prices import parse_usage
from tallystick_cli.commands.card import read_card
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.charge_descriptions import Bills, tier_and_region
from tallystick_cli.support.cited_records import charge_at, cited_account
from tallystick_cli.support.formatting import counted, span
from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.options import (
    MAX_DAYS,
    AmountArgument,
    AmountOptions,
    IdempotencyKeyOption,
    Options,
    ReferenceOption,
    UniqueOption,
)
from tallystick_cli.support.output import Table, format_age, json_amounts, json_fields
from tallystick_cli.support.posted_records import amount_posted, read_back, try_read
from tallystick_cli.support.price_options import USED_OPTION, read_served
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, CardId, NameId
from tallystick_ledger.limits import CORRECTION_WINDOW_NS, MAX_U64
from tallystick_ledger.records import CorrectionReason, Reprice, ServedUsage
from tallystick_ledger.results import Cause
from tallystick_ledger.state_rows import DisputeRow, DisputeStatus

refund_app = typer.Typer(help="Refund a payment that you received.")
reprice_app = typer.Typer(help="Recalculate a charge and refund the difference.")
dispute_app = typer.Typer(help="Dispute a payment, or respond to a dispute.", no_args_is_help=True)

_S_PER_DAY = 86_400
_Cited = Annotated[
    int,
    typer.Argument(
        min=1, max=MAX_U64, help="Sequence number of the original payment.", metavar="SEQUENCE"
    ),
]
_Reason = Annotated[
    str, typer.Option(help=", ".join(reason.name.lower() for reason in CorrectionReason) + ".")
]


@refund_app.command(cls=AmountCommand)
def refund(
    options: AmountOptions,
    cited: _Cited,
    amount: AmountArgument,
    reason: _Reason = "other",
    reference: ReferenceOption = "0",
    unique: UniqueOption = False,
    idempotency_key: IdempotencyKeyOption = None,
) -> None:
    """Refund all or part of a payment that you received."""
    reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
    with _session(options, cited, of_payee=True) as opened:
        steps, account = _parse_amount(opened, cited, amount, of_payee=True)
        receipt = opened.client.payments.refund(
            cited, steps, _parse_reason(reason), reference=reference, unique=unique
        )
        steps = read_back(opened.client, receipt).sum_effects(Cause.REFUND) or steps
        did = f"Refunded {_format_amount(opened, steps, account)} of record {cited}"
    options.posted(receipt, did, cited=cited, amount=str(steps))


@reprice_app.command(cls=AmountCommand)
def reprice(
    options: AmountOptions,
    cited: _Cited,
    amount: Annotated[
        list[str] | None,
        typer.Argument(
            help="Corrected amount of the charge, as priced by --card. Only with --used.",
            metavar="AMOUNT",
        ),
    ] = None,
    usage: Annotated[
        str,
        typer.Option(help="Corrected total usage, such as input=2,output=38.", metavar="USAGE"),
    ] = "",
    card: Annotated[
        str,
        typer.Option(
            help="ID of your rate card with the correct prices. Default: the original charge's "
            "card."
        ),
    ] = "",
    model: Annotated[
        str, typer.Option(help="Model name or ID. Default: the original charge's model.")
    ] = "",
    used: Annotated[list[str] | None, USED_OPTION] = None,
    tier: Annotated[
        str,
        typer.Option(
            help="Service tier name, or its ID with --used. Default: the original charge's tier."
        ),
    ] = "",
    region: Annotated[
        str,
        typer.Option(
            help="Region name, or its ID with --used. Default: the original charge's region."
        ),
    ] = "",
) -> None:
    """Recalculate a charge and refund the difference, as its payee.

    With --usage, the new amount is computed for you.
    """
    if bool(usage) == bool(used) or (usage and amount):
        raise InvalidArgument(
            "Pass exactly one of --usage and --used. AMOUNT is only allowed with --used.",
            advice="Example: --usage input=2,output=38.",
        )
    if used and not (amount and card and model):
        raise InvalidArgument(
            "--used requires AMOUNT, --card and --model.",
            advice="Alternatively, pass --usage, such as --usage input=2,output=38.",
        )
    with _session(options, cited, of_payee=True) as opened:
        if used:
            steps, account = _parse_amount(opened, cited, amount or (), of_payee=True)
            ids = CardId(parse_id("card", card)), NameId(parse_id("model", model))
            new = _RepricedCharge(steps, *ids, read_served(used, tier, region))
        else:
            account = cited_account(opened, cited, of_payee=True)
            new = _reprice_usage(opened, cited, account, usage, (card, model, tier, region))
        receipt = opened.client.payments.reprice(
            cited, new.amount, card=new.card, model=new.model, usage=new.usage
        )
        posted = read_back(opened.client, receipt)
        steps = posted.record.amount if isinstance(posted.record, Reprice) else new.amount
        back = posted.sum_effects(Cause.REPRICE)
        rest = _format_amount(opened, back, account) if back else "the rest"
        did = f"Record {cited} now costs {_format_amount(opened, steps, account)}; {rest} refunded"
    options.posted(receipt, did, cited=cited, amount=str(steps))


@dataclass(frozen=True, slots=True)
class _RepricedCharge:
    amount: int
    card: CardId
    model: NameId
    usage: ServedUsage


def _reprice_usage(
    opened: Session,
    cited: int,
    account: AccountId | None,
    usage: str,
    options: tuple[str, str, str, str],
) -> _RepricedCharge:
    """Prices a charge's corrected usage, by default with the original rate card and model.

    Raises:
        InvalidArgument: The original pricing is unavailable, or the model is not on the card.
        Unpriced: The card has no price for the usage.
    """
    card, model, tier, region = options
    if account is None:
        raise InvalidArgument(
            f"Record {cited} is not a payment to any of this key's accounts in the address book.",
            advice="Add the account (tallystick account add NAME ID), or check -k and the "
            "sequence number.",
        )
    charge, before, entry = charge_at(opened, cited, account)
    bills, at_ns = Bills(opened), entry.timestamp_ns
    bills.load_terms_from_history(account, [entry])
    priced = bills.pricing_basis(charge, at_ns)
    if priced is None:
        raise InvalidArgument(
            f"Cannot look up the pricing of record {cited}: it was priced by a quote, or its hold "
            "is too old.",
            advice="Use --used, and pass the amount and the IDs of the card, model and meters.",
        )
    listed = read_card(opened, card) if card else priced.card
    name = listed.model(model or priced.card.text(priced.model))
    was_tier, was_region = tier_and_region(priced, before)
    served = listed.served(name, parse_usage(usage), tier or was_tier, region or was_region)
    return _RepricedCharge(listed.price(name, served, at_ns), listed.row.card, name, served)


@dispute_app.command("open", cls=AmountCommand)
def open_(
    options: AmountOptions,
    cited: _Cited,
    amount: AmountArgument,
    reason: _Reason = "other",
    days: Annotated[
        float,
        typer.Option(min=0.001, max=MAX_DAYS, help="Number of days the payee has to respond."),
    ] = 7.0,
) -> None:
    """Dispute all or part of a payment that you made. No funds move yet."""
    with _session(options, cited, of_payee=False) as opened:
        steps, account = _parse_amount(opened, cited, amount, of_payee=False)
        receipt = opened.client.disputes.open(
            cited, steps, _parse_reason(reason), answer_within_s=days * _S_PER_DAY
        )
        steps = amount_posted(opened.client, receipt, steps)
        asked = _format_amount(opened, steps, account)
    did = f"Disputed {asked} of record {cited}; the payee has {span(days, 'day')} to respond"
    options.posted(receipt, did, cited=cited, amount=str(steps))


@dispute_app.command(cls=AmountCommand)
def accept(options: AmountOptions, cited: _Cited, amount: AmountArgument) -> None:
    """Accept a dispute as the payee, and refund all or part of the disputed amount."""
    with _session(options, cited, of_payee=True) as opened:
        steps, account = _parse_amount(opened, cited, amount, of_payee=True)
        if steps == 0:
            raise InvalidArgument(
                "Cannot accept a dispute with an amount of zero.",
                advice="To refund nothing, use: tallystick dispute reject.",
            )
        receipt = opened.client.disputes.answer(cited, steps)
        steps = read_back(opened.client, receipt).sum_effects(Cause.DISPUTE) or steps
        did = f"Refunded {_format_amount(opened, steps, account)} of record {cited}"
    options.posted(receipt, did, cited=cited, amount=str(steps))


@dispute_app.command()
def reject(options: Options, cited: _Cited) -> None:
    """Reject a dispute as the payee, without a refund."""
    with _session(options, cited, of_payee=True) as opened:
        receipt = opened.client.disputes.answer(cited, 0)
    options.posted(receipt, f"Rejected the dispute of record {cited}", cited=cited, amount="0")


@dispute_app.command("list")
def list_disputes(
    options: Options,
    every: Annotated[
        bool, typer.Option("--all", help="Include resolved and lapsed disputes.")
    ] = False,
) -> None:
    """List the open disputes in which you are the payer or the payee."""
    with options.session() as opened:
        now_ns = time.time_ns()
        rows = [row for row in opened.client.disputes() if every or row.is_open_at(now_ns)]
        payers = opened.client.accounts.get_many([row.payer_account for row in rows])
        table = []
        for row, payer in zip(rows, payers, strict=True):
            own = row.payee_account if payer is None else row.payer_account
            table.append(
                (
                    str(row.cited),
                    opened.book.account_name(row.payer_account),
                    opened.book.account_name(row.payee_account),
                    opened.format_for(row.disputed, own),
                    row.reason.name.lower(),
                    _dispute_status(row, now_ns),
                    format_age(now_ns - row.opened_at_ns),
                    format_age(row.deadline_ns - now_ns),
                )
            )
    data = [
        {
            **json_fields(row, "cited payer=payer_account payee=payee_account"),
            **json_amounts(row, "amount disputed accepted"),
            "reason": row.reason.name,
            "status": _dispute_status(row, now_ns).upper(),
            **json_fields(row, "opened_at_ns deadline_ns"),
        }
        for row in rows
    ]
    open_ = sum(row.is_open_at(now_ns) for row in rows)
    columns = ("record>", "payer", "payee", "asked>", "reason", "status", "age>", "time left>")
    options.report(
        {"disputes": data},
        f"{counted(open_, 'open dispute')}.",
        table=Table(columns, table),
    )


def _dispute_status(row: DisputeRow, now_ns: int) -> str:
    """Returns the dispute's status, or "lapsed" if it is open past its deadline.

    A missed deadline counts as a rejection, but the stored row is not updated.
    """
    if row.status is DisputeStatus.OPEN and not row.is_open_at(now_ns):
        return "lapsed"
    return row.status.name.lower()


@contextmanager
def _session(options: Options, cited: int, *, of_payee: bool) -> Iterator[Session]:
    """Opens a session for a party to a payment.

    Only the leader knows that it has refused a correction as too old. A receipt of the payment from
    two nodes proves that the refusal is final.
    """

    def account_of(opened: Session, signer: Signer | None = None) -> AccountId | None:
        return cited_account(opened, cited, of_payee=of_payee, signer=signer)

    def is_old() -> bool:
        account = account_of(opened)
        paid = opened.client.proofs.receipt(account, cited, quorum=2) if account else None
        return paid is not None and paid.timestamp_ns + CORRECTION_WINDOW_NS < time.time_ns()

    with options.session(sends=True, owner=lambda *x: account_of(*x) is not None) as opened:
        try:
            yield opened
        except CorrectionTooLate as error:
            if isinstance(error, OutcomeUnknown) and try_read(is_old, otherwise=False):
                raise CorrectionTooLate(error.refusal, error.index, 0, error.receipt) from None
            raise


def _parse_amount(
    opened: Session, cited: int, words: Sequence[str], *, of_payee: bool
) -> tuple[int, AccountId | None]:
    """Parses an amount in the unit of the payment being corrected. Returns the amount and the
    signer's account in that payment.

    The account is the signer's side of the payment. If that is the wrong side for the command, the
    unit is still correct and the ledger rejects the record.

    Raises:
        InvalidArgument: The amount is invalid or not in the record's unit.
    """
    account = cited_account(opened, cited, of_payee=of_payee)
    account = account or cited_account(opened, cited, of_payee=not of_payee)
    unit = None if account is None else opened.unit_of(account)
    parsed = opened.parse_in_unit(words, unit, f"Record {cited} paid")
    if parsed.symbol and unit is None:
        raise InvalidArgument(
            f"Cannot determine the unit of record {cited}: it involves no account in the address "
            "book that this key can read.",
            advice="Add the account (tallystick account add NAME ID), or check -k and the "
            "sequence number.",
        )
    return parsed.steps, account


def _format_amount(opened: Session, steps: int, account: AccountId | None) -> str:
    return (
        opened.format_amount(steps, None) if account is None else opened.format_for(steps, account)
    )


def _parse_reason(text: str) -> CorrectionReason:
    try:
        return CorrectionReason[text.upper()]
    except KeyError:
        names = ", ".join(reason.name.lower() for reason in CorrectionReason)
        raise InvalidArgument(
            f"Invalid reason: {text!r}.", advice=f"Use one of: {names}."
        ) from None
