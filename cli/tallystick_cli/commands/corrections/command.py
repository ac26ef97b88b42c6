"""The `refund`, `reprice` and `dispute` commands, which correct past payments."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Annotated

import typer

from tallystick.building.references import key_number
from tallystick.errors import CorrectionTooLate, InvalidArgument, OutcomeUnknown, RecordRefused
from tallystick.keys.keyfile import Signer
from tallystick.prices import parse_usage
from tallystick.reading.whole_calls import call_id
from tallystick.resources._call_search import FoundCall
from tallystick.results import Receipt
from tallystick_cli.commands.card.command import read_card
from tallystick_cli.commands.corrections.call_corrections import (
    LowerBy,
    LowerTo,
    call_to_correct,
    correct_call,
)
from tallystick_cli.commands.corrections.reports import CorrectionReport
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.charge_descriptions import Bills, tier_and_region
from tallystick_cli.support.cited_records import (
    charge_at,
    cited_account,
    find_own_record,
)
from tallystick_cli.support.formatting import counted, span
from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.options import (
    MAX_DAYS,
    AmountArgument,
    Options,
    PaymentOptions,
)
from tallystick_cli.support.output import Report, Table, format_age, json_amounts, json_fields
from tallystick_cli.support.posted_records import amount_posted, read_back, try_read
from tallystick_cli.support.price_options import USED_OPTION, read_served
from tallystick_cli.support.session import Session
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, CardId, NameId
from tallystick_ledger.limits import CORRECTION_WINDOW_NS, MAX_U64
from tallystick_ledger.records import CorrectionReason, Reprice, ServedUsage
from tallystick_ledger.state_rows import DisputeRow, DisputeStatus

refund_app = typer.Typer(help="Refund a payment that you received.")
reprice_app = typer.Typer(help="Recalculate a charge and refund the difference.")
dispute_app = typer.Typer(help="Dispute a payment, or respond to a dispute.", no_args_is_help=True)

_S_PER_DAY = 86_400
# The rejections of somebody who has taken one record for the whole call.
_BEYOND_RECORD = frozenset(
    {Code.CORRECTION_EXCEEDS, Code.PRICE_NOT_LOWER, Code.CITED_NOT_FOUND, Code.CITED_NOT_PRICED}
)
_REFUND_CALL = "To refund from the whole call, add --call."
_REPRICE_CALL = "Add --call, and pass the usage of the whole call."
_WholeCall = Annotated[
    bool,
    typer.Option(
        "--call",
        help="Correct the record's whole call: all captures of its hold, and its claim. Safe to "
        "repeat.",
    ),
]
_Cited = Annotated[
    int,
    typer.Argument(
        min=1, max=MAX_U64, help="Sequence number of the original payment.", metavar="SEQUENCE"
    ),
]
_Payer = Annotated[
    str,
    typer.Option(
        help="Account that should have made the payment, which is checked. Required for 90 days "
        "after a restore, unless the payment is older than the backup's end.",
        metavar="ACCOUNT",
    ),
]
_Reason = Annotated[
    str, typer.Option(help=", ".join(reason.name.lower() for reason in CorrectionReason) + ".")
]


@refund_app.command(cls=AmountCommand)
def refund(
    options: PaymentOptions,
    cited: _Cited,
    amount: Annotated[
        list[str] | None,
        typer.Argument(
            help="Amount with a unit, such as 12.50 USD. "
            "Default with --call: the call's whole cost.",
            metavar="AMOUNT",
        ),
    ] = None,
    reason: _Reason = "other",
    call: _WholeCall = False,
    payer: _Payer = "",
) -> None:
    """Refund all or part of a payment that you received."""
    if not (amount or call):
        raise InvalidArgument("No amount was specified.", advice="Add AMOUNT or --call.")
    if call and options.reference != "0" and options.idempotency_key is None:
        raise InvalidArgument(
            "--call cannot store a --reference, because its refunds need idempotency keys.",
            advice="Omit it: the command is safe to repeat. An --idempotency-key must differ for "
            "each refund, so it cannot name a job.",
        )
    with _session(options, cited, of_payee=True) as opened:
        expected = opened.book.account(payer) if payer else None
        if call:
            key = 0 if options.idempotency_key is None else key_number(options.idempotency_key)
            account = cited_account(opened, cited, of_payee=True)
            found = call_to_correct(opened, cited, account, expected)
            report = _refund_call(opened, cited, found, amount or (), key, _parse_reason(reason))
        else:
            steps, account = _parse_amount(opened, cited, amount or (), of_payee=True)
            with _naming_rest_of_call(opened, cited, account, _REFUND_CALL):
                receipt = opened.client.payments.refund(
                    cited,
                    steps,
                    _parse_reason(reason),
                    payer=expected,
                    reference=options.reference,
                    idempotency_key=options.idempotency_key,
                )
            report = _report_refund(CorrectionReport(opened, cited, account), receipt, steps)
    options.print(report)


def _report_refund(report: CorrectionReport, receipt: Receipt, sent: int) -> Report:
    """Reports a refund. `sent` is the amount to show if its effects cannot be read back."""
    steps = report.add_recipients(read_back(report.opened.client, receipt).effects) or sent
    report.add_cited_call()
    did = f"Refunded {report.money(steps)} of record {report.cited}"
    return report.finish(receipt, did, amount=steps, refunded=steps)


def _refund_call(
    opened: Session,
    cited: int,
    found: FoundCall,
    words: Sequence[str],
    key: int,
    reason: CorrectionReason,
) -> Report:
    """Refunds the amount in `words` from a record's call, or without an amount its whole cost.

    `key` is the user's idempotency key, or 0 if there is none.
    """
    steps = opened.amount(words, found.payee).steps if words else None
    if steps == 0:
        raise InvalidArgument("Cannot refund an amount of zero.", advice="Use a positive amount.")
    return _correct_call(opened, cited, found, LowerBy(steps, key), reason)


def _correct_call(
    opened: Session,
    cited: int,
    found: FoundCall,
    request: LowerTo | LowerBy,
    reason: CorrectionReason,
) -> Report:
    """Corrects a whole call, and reports what this run has refunded and waived.

    A repeated request sends nothing. The report's `amount` is the call's new cost for a reprice,
    and the refunded amount for a refund.
    """
    found, receipts = correct_call(opened, found, request, reason)
    call, sent = found.call, {each.envelope_id for each in receipts}
    report = CorrectionReport(opened, cited, found.payee)
    refunds = [each.entry for each in call.refunds if each.entry.envelope_id in sent]
    refunded = report.add_recipients(effect for each in refunds for effect in each.effects)
    waived = sum(each.amount for each in call.waivers if each.entry.envelope_id in sent)
    report.add_call(found)
    if isinstance(request, LowerTo) and call.cost < request.cost:
        below = report.money(request.cost - call.cost)
        report.warn(f"other corrections leave the call {below} below the price of this usage")
    if receipts:
        did = f"The call now costs {report.money(call.cost)}; {report.money(refunded)} refunded"
        did += f", and its claim of {report.money(waived)} waived" if waived else ""
    else:
        did = f"Nothing changed: the call already costs {report.money(call.cost)}"
        if isinstance(request, LowerBy) and call.cost:
            did += " after this refund. To refund the amount again, pass a new --idempotency-key"
    amount = call.cost if isinstance(request, LowerTo) else refunded
    last = receipts[-1] if receipts else None
    return report.finish(last, did, amount=amount, refunded=refunded, waived=waived)


@reprice_app.command(cls=AmountCommand)
def reprice(
    options: Options,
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
        typer.Option(
            help="Corrected usage of the whole call, such as input=2,output=38.",
            metavar="USAGE",
        ),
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
    call: _WholeCall = False,
    payer: _Payer = "",
) -> None:
    """Recalculate a charge and refund the difference, as its payee.

    With --usage, the new amount is computed for you. A call with several payments or a claim needs
    --call.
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
        account = cited_account(opened, cited, of_payee=True)
        expected = opened.book.account(payer) if payer else None
        if call:
            found = call_to_correct(opened, cited, account, expected)
            account, charge = found.payee, int(found.call.charge.sequence)
        else:
            found, charge = None, cited
        if used:
            steps, account = _parse_amount(opened, charge, amount or (), of_payee=True)
            ids = CardId(parse_id("card", card)), NameId(parse_id("model", model))
            new = _RepricedCharge(steps, *ids, read_served(used, tier, region))
        else:
            new = _reprice_usage(opened, charge, account, usage, (card, model, tier, region), found)
        if found is None:
            report = _reprice_record(opened, cited, account, expected, new)
        else:
            _check_call_price(opened, found, new)
            request = LowerTo(new.amount)
            report = _correct_call(opened, cited, found, request, CorrectionReason.PRICE)
    options.print(report)


@dataclass(frozen=True, slots=True)
class _RepricedCharge:
    amount: int
    card: CardId
    model: NameId
    usage: ServedUsage


def _reprice_record(
    opened: Session,
    cited: int,
    account: AccountId | None,
    payer: AccountId | None,
    new: _RepricedCharge,
) -> Report:
    """Sends a REPRICE for one record, and reports its new cost and the refunded difference.

    `account` is the payee's account in that record, or None if it was not found.
    """
    report = CorrectionReport(opened, cited, account)
    with _naming_rest_of_call(opened, cited, account, _REPRICE_CALL):
        receipt = opened.client.payments.reprice(
            cited, new.amount, card=new.card, model=new.model, usage=new.usage, payer=payer
        )
    posted = read_back(opened.client, receipt)
    steps = posted.record.amount if isinstance(posted.record, Reprice) else new.amount
    # None if the effects cannot be read back, so that the refunded amount is unknown.
    refunded = report.add_recipients(posted.effects) or None
    report.add_cited_call()
    did = f"Record {cited} now costs {report.money(steps)}"
    did += f"; {report.money(refunded) if refunded else 'the rest'} refunded"
    return report.finish(receipt, did, amount=steps, refunded=refunded)


def _check_call_price(opened: Session, found: FoundCall, new: _RepricedCharge) -> None:
    """Checks a call's new price as the ledger would check a REPRICE.

    A whole call is corrected with REFUND records, whose amounts the ledger does not compare with
    any rate card.
    """
    card, money = read_card(opened, new.card.hex()), partial(opened.format_for, account=found.payee)
    own = opened.client.signer.principal, opened.unit_of(found.payee)
    if (card.row.owner, card.row.unit) != own:
        raise InvalidArgument(
            f"Rate card {new.card.hex()} is not yours, or not in the call's unit.",
            advice="Pass another --card.",
        )
    price = card.price(new.model, new.usage, found.priced_at_ns)
    if price != new.amount:
        raise InvalidArgument(
            f"This usage cost {money(price)} at the call's start, not {money(new.amount)}."
        )
    if price > found.call.charged:
        raise InvalidArgument(
            f"This usage costs {money(price)}, but the call was charged only "
            f"{money(found.call.charged)}.",
            advice="Check the usage. Repricing never raises a charge.",
        )


def _reprice_usage(
    opened: Session,
    cited: int,
    account: AccountId | None,
    usage: str,
    options: tuple[str, str, str, str],
    found: FoundCall | None,
) -> _RepricedCharge:
    """Prices a charge's corrected usage, by default with the original rate card and model.

    `found` is the whole call with `--call`, and otherwise None.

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
    bills.load_terms_from_history(account, [found.start, entry] if found else [entry])
    priced = bills.pricing_basis(charge, at_ns)
    if priced is None:
        raise InvalidArgument(
            f"Cannot look up the pricing of record {cited}: it was priced by a quote, or its hold "
            "is too old.",
            advice="Use --used, and pass the amount and the IDs of the card, model and meters. "
            "Or refund the difference: tallystick refund SEQUENCE AMOUNT --call.",
        )
    listed = read_card(opened, card) if card else priced.card
    name = listed.model(model or priced.card.text(priced.model))
    was_tier, was_region = tier_and_region(priced, before)
    served = listed.served(name, parse_usage(usage), tier or was_tier, region or was_region)
    return _RepricedCharge(listed.price(name, served, priced.at_ns), listed.row.card, name, served)


@dispute_app.command("open", cls=AmountCommand)
def open_(
    options: Options,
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
        advice = "Dispute each record separately, for at most its unrefunded amount."
        with _naming_rest_of_call(opened, cited, account, advice):
            receipt = opened.client.disputes.open(
                cited, steps, _parse_reason(reason), answer_within_s=days * _S_PER_DAY
            )
        steps = amount_posted(opened.client, receipt, steps)
        report = CorrectionReport(opened, cited, account)
        report.add_disputed_shares(steps)
        report.add_cited_call()
        asked = report.money(steps)
    did = f"Disputed {asked} of record {cited}; the payee has {span(days, 'day')} to respond"
    options.print(report.finish(receipt, did, amount=steps))


@dispute_app.command(cls=AmountCommand)
def accept(options: Options, cited: _Cited, amount: AmountArgument) -> None:
    """Accept a dispute as the payee, and refund all or part of the disputed amount."""
    with _session(options, cited, of_payee=True) as opened:
        steps, account = _parse_amount(opened, cited, amount, of_payee=True)
        if steps == 0:
            raise InvalidArgument(
                "Cannot accept a dispute with an amount of zero.",
                advice="To refund nothing, use: tallystick dispute reject.",
            )
        receipt = opened.client.disputes.answer(cited, steps)
        report = _report_refund(CorrectionReport(opened, cited, account), receipt, steps)
    options.print(report)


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

    party = f"the {'payee' if of_payee else 'payer'} of record {cited}"
    with options.session(
        sends=True, owner=lambda *x: account_of(*x) is not None, party=party
    ) as opened:
        try:
            yield opened
        except CorrectionTooLate as error:
            if isinstance(error, OutcomeUnknown) and try_read(is_old, otherwise=False):
                raise CorrectionTooLate(error.refusal, error.index, 0, error.receipt) from None
            raise


@contextmanager
def _naming_rest_of_call(
    opened: Session, cited: int, account: AccountId | None, advice: str
) -> Iterator[None]:
    """Explains a rejection that may be due to correcting only one record of a call.

    If the call has other payments or a claim, the error describes those and gets `advice`. The
    error for a rate card that was not found always gets `advice`.
    """
    try:
        yield
    except RecordRefused as error:
        if error.refusal is Code.CARD_NOT_FOUND:
            error.advice = f"If the card ID is right, the ledger has pruned the card. {advice}"
        elif error.refusal in _BEYOND_RECORD:
            report = CorrectionReport(opened, cited, account)
            report.add_cited_call()
            if report.rest_of_call:
                error.details += f" {report.rest_of_call}"
                error.advice = advice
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
    if account is None and (own := find_own_record(opened, cited)) and call_id(own[1]):
        account = own[0]  # such as a final capture that had nothing left to charge or release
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


def _parse_reason(text: str) -> CorrectionReason:
    try:
        return CorrectionReason[text.upper()]
    except KeyError:
        names = ", ".join(reason.name.lower() for reason in CorrectionReason)
        raise InvalidArgument(
            f"Invalid reason: {text!r}.", advice=f"Use one of: {names}."
        ) from None
