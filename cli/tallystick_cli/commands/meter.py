"""The `meter` and `mandate` commands."""

import time
from dataclasses import replace
from typing import Annotated

import typer

from tallystick.base.blocking_calls import run
from tallystick.building.references import resolve_reference, tag_id
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger.quotes import Quote
from tallystick.prices import Usage, parse_usage
from tallystick.renewals.mandates import Terms, renew_mandate, replaces
from tallystick.resources._metering import Metering
from tallystick.results import Receipt
from tallystick.texts.hexadecimal import bytes_of
from tallystick.texts.timestamps import parse_instant
from tallystick.transport.retry import NO_DEADLINE
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.formatting import counted, moment, span
from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.mandate_choice import AUTO, choose_mandate
from tallystick_cli.support.options import (
    MAX_DAYS,
    AmountArgument,
    Options,
    PaymentOptions,
    signed_report,
)
from tallystick_cli.support.output import Report, Table, format_age, json_amounts, json_fields
from tallystick_cli.support.posted_records import read_back, try_read
from tallystick_cli.support.price_options import USED_OPTION, TagOption, UsageOption, read_served
from tallystick_cli.support.session import Session
from tallystick_cli.support.several_names import report_each, split_names
from tallystick_ledger.ids import NO_ID, CardId, MandateId, PrincipalId, TimestampNs
from tallystick_ledger.records import Mandate, Meter, ServedUsage
from tallystick_ledger.results import Cause
from tallystick_ledger.state_rows import MandateRow
from tallystick_ledger.time_zones import DAY_NS

app = typer.Typer(help="Pay for usage at rate card or quoted prices.")
mandate_app = typer.Typer(
    help="Authorize a payee to charge one of your accounts, up to a cap.", no_args_is_help=True
)

_S_PER_DAY = 86_400


@app.command(cls=AmountCommand)
def meter(
    options: PaymentOptions,
    payer: Annotated[str, typer.Argument(help="Account that pays, by name or ID.")],
    payee: Annotated[str, typer.Argument(help="Provider's account, by name or ID.")],
    model: Annotated[str, typer.Option(help="Model that was used, by name or ID.")],
    amount: Annotated[
        list[str] | None,
        typer.Argument(
            help="Exact cost of the usage, such as 12.50 USD. Default: computed from the prices.",
            metavar="AMOUNT",
        ),
    ] = None,
    usage: UsageOption = "",
    used: Annotated[list[str] | None, USED_OPTION] = None,
    card: Annotated[
        str, typer.Option(help="ID of the provider's rate card. Default: the one in effect.")
    ] = "",
    quote: Annotated[
        str, typer.Option(help="Signed quote that prices the usage, instead of a rate card.")
    ] = "",
    tier: Annotated[
        str, typer.Option(help="Service tier that was used: its name, or its ID with --used.")
    ] = "",
    region: Annotated[
        str, typer.Option(help="Region that served the request: its name, or its ID with --used.")
    ] = "",
    mandate: Annotated[
        str,
        typer.Option(
            help="ID of the mandate that lets the payee sign this charge, or `auto` for the only "
            "active one."
        ),
    ] = "",
    at: Annotated[
        str,
        typer.Option(
            help="Time of use, up to seven days ago, whose prices apply. UTC unless it has an "
            "offset. Default: now.",
            metavar="TIME",
        ),
    ] = "",
    tag: TagOption = "",
) -> None:
    """Pay for usage at rate card or quoted prices, without a hold.

    Usage is priced as one request, and billed when it is recorded. A repeat with the same
    --idempotency-key charges nothing while the ledger retains the key: by default for 100 days.
    `tallystick status` shows the period.
    """
    if at and amount:
        raise InvalidArgument("--at computes the amount.", advice="Omit AMOUNT.")
    used_ns = parse_instant(at) if at else TimestampNs(0)
    counts = _read_usage(usage, used or [], tier, region)
    if card and quote:
        raise InvalidArgument(
            "Exactly one source of prices is required.", advice="Pass either --card or --quote."
        )
    quoted = Quote.from_hex(quote) if quote else None
    prices = CardId(parse_id("card", card)) if card else quoted
    # Under a mandate the payee signs.
    with options.session(sends=True, owner=payee if mandate else payer) as opened:
        debit, credit = opened.book.account(payer), opened.book.account(payee)
        own = credit if mandate else debit
        given = opened.amount(amount, own).steps if amount else None
        key = options.idempotency_key
        metering = Metering(
            opened.client._connection,  # noqa: SLF001 - the SDK's method returns only a receipt
            *(debit, credit, given, prices, model, counts, tier, region),
            resolve_reference(options.reference, key, replay=False),
            None,
            NO_DEADLINE,
            MandateId(NO_ID),
            used_ns,
            end_user=tag_id(tag),
        )
        charge, receipt = _pay(opened, metering, mandate)
        notes = () if receipt.replayed else _length_notes(opened, charge)
        posted = read_back(opened.client, receipt)
        steps = posted.sum_effects(Cause.METER) or charge.amount
        by_grants = steps - (
            posted.sum_effects(Cause.METER, account=debit) if posted.effects else steps
        )
        sides = [opened.book.account_name(each) for each in (debit, credit)]
        did = f"{sides[0]} paid {sides[1]} {opened.format_for(steps, own)}"
        if by_grants:
            did += f", of which grants paid {opened.format_for(by_grants, own)}"
    if receipt.replayed:
        did = f"Already recorded at {moment(receipt.timestamp_ns)}, and not charged again: {did}"
    for note in notes:
        typer.echo(note, err=True)
    options.posted(
        receipt,
        did,
        payer=debit,
        payee=credit,
        amount=str(steps),
        card=charge.card,
        replayed=receipt.replayed,
    )


def _read_usage(usage: str, used: list[str], tier: str, region: str) -> Usage | ServedUsage:
    """Parses `--usage` or `--used`. The result is a `ServedUsage` if it was given by IDs.

    If `--used` starts with a meter's name instead of its ID, it is read like `--usage`.
    """
    if bool(usage) == bool(used):
        raise InvalidArgument(
            "Pass exactly one of --usage and --used.",
            advice="For example: --usage input=1200,output=80.",
        )
    if usage or len(bytes_of(used[0].partition("=")[0])) != len(NO_ID):
        return parse_usage(usage or ",".join(used))
    return read_served(used, tier, region)


def _pay(opened: Session, metering: Metering, mandate: str) -> tuple[Meter, Receipt]:
    """Pays, unless the charge was recorded before, perhaps under another mandate or price."""
    may_differ = mandate == AUTO or metering.as_given() is None
    if may_differ and (earlier := run(metering.earlier_charge())):
        return earlier
    chosen = replace(metering, mandate=choose_mandate(opened, mandate, metering.payer))
    charge = chosen.as_given() or run(chosen.priced())
    return charge, run(chosen.send(charge))


def _length_notes(opened: Session, charge: Meter) -> tuple[str, ...]:
    """Returns a warning if the usage reaches a price band for long requests, or else nothing.

    A request's length is the sum of the card's `length_meters`. A price line applies to requests
    that are longer than its `above`, which is 0 for the ordinary price.
    """
    card = (
        None
        if charge.by_quote
        else try_read(lambda: opened.client.cards.read(charge.card, model=charge.model), None)
    )
    if card is None:
        return ()
    length = sum(count for meter, count in charge.usage.lines if meter in card.row.length_meters)
    if not any(line.model == charge.model and 0 < line.above < length for line in card.lines):
        return ()
    note = (
        f"Priced as one long request of {length:,} tokens. If this is a sum of shorter requests, "
        "refund it, and record each request separately."
    )
    return (note,)


@mandate_app.command("give", cls=AmountCommand)
def give(
    options: Options,
    payer: Annotated[str, typer.Argument(help="Your account to be charged, by name or ID.")],
    payee: Annotated[
        str,
        typer.Argument(
            help="Principal that may charge the account, by name or ID. Several, with commas, "
            "get a mandate each."
        ),
    ],
    amount: AmountArgument,
    each: Annotated[
        str,
        typer.Option(help="Maximum amount of a single charge. Default: AMOUNT.", metavar="AMOUNT"),
    ] = "",
    days: Annotated[
        float,
        typer.Option(min=0.001, max=MAX_DAYS, help="Number of days until the mandate expires."),
    ] = 30.0,
    card: Annotated[
        str, typer.Option(help="ID of the only rate card that charges may use. Default: any card.")
    ] = "",
) -> None:
    """Create a mandate that lets a payee charge your account, up to AMOUNT in total.

    Requires an OWNER key.
    """
    with options.session(sends=True, owner=payer) as opened:
        debit = opened.book.account(payer)
        names = split_names(payee, opened.book.principals, amount)
        parties = {name: opened.book.principal(name) for name in names}
        parsed = opened.amount(amount, debit)
        cap = parsed.steps
        cap_each = opened.parse_option_amount("--each", each, parsed, debit).steps if each else cap
        only_card = CardId(parse_id("card", card) if card else NO_ID)

        def give_to(party: PrincipalId) -> Report:
            return _give(opened, Terms(debit, party, cap, cap_each, only_card), days)

        report_each(options, "mandates", parties, give_to)


def _give(opened: Session, terms: Terms, days: float) -> Report:
    """Creates a mandate that expires after `days`, and reports the caps that the ledger recorded.

    If the record cannot be read back, the report has the caps in `terms`.
    """
    debit, party, cap, cap_each, card = terms
    created = opened.client.mandates.give(
        debit, party, cap, expires_in_s=days * _S_PER_DAY, cap_each=cap_each, card=card
    )
    record = read_back(opened.client, created.receipt).record
    if isinstance(record, Mandate):
        cap, cap_each = record.cap, record.cap_each
    return signed_report(
        created.receipt,
        f"{opened.book.principal_name(party)} may charge {opened.book.account_name(debit)} up to "
        f"{opened.format_for(cap, debit)} in total and {opened.format_for(cap_each, debit)} per "
        f"charge, for {span(days, 'day')}.",
        [("mandate", created.hex)],
        mandate=created.hex,
        payer=debit,
        payee=party,
        cap=str(cap),
        cap_each=str(cap_each),
    )


@mandate_app.command("renew")
def renew(
    options: Options,
    mandate: Annotated[str, typer.Argument(help="Mandate ID, as printed by `mandate list`.")],
    cap: Annotated[str, typer.Option(help="New total. Default: as before.", metavar="AMOUNT")] = "",
    days: Annotated[
        float | None,
        typer.Option(min=0.001, max=MAX_DAYS, help="New lifetime. Default: as before."),
    ] = None,
) -> None:
    """Replace a mandate with an unused one. Its API keys keep working. Requires an OWNER key."""
    mandate_id = parse_id("mandate", mandate)

    def find(opened: Session, signer: Signer) -> MandateRow | None:
        (row,) = opened.client.rows.get(MandateRow, [mandate_id], signer=signer)
        account = row and opened.client.accounts.get(row.payer_account, signer=signer)
        return row if account and account.owner == signer.principal else None

    with options.session(sends=True, owner=lambda *each: bool(find(*each))) as opened:
        old = find(opened, opened.client.signer)
        if (
            old is None
            or old.ended_at_ns
            or any(replaces(x, old.mandate) for x in opened.client.mandates())
        ):
            raise InvalidArgument(
                f"The mandate {mandate_id.hex()} is not yours, was cancelled or renewed, or "
                "expired too long ago.",
                advice="See `tallystick mandate list`, or use `tallystick mandate give`.",
            )
        total = opened.amount([cap], old.payer_account).steps if cap else old.cap
        terms = Terms(old.payer_account, old.payee, total, min(total, old.cap_each), old.card)
        lifetime_ns = int(days * DAY_NS) if days else old.expires_at_ns - old.created_at_ns
        new = renew_mandate(opened.client, [old], terms, lifetime_ns, opened.client.signer)
        written = opened.format_for(total, old.payer_account)
    summary = f"Renewed for {written}, until {moment(new.receipt.timestamp_ns + lifetime_ns)}."
    options.signed(new.receipt, summary, [("mandate", new.hex)], mandate=new.hex, cap=str(total))


@mandate_app.command("end")
def end(
    options: Options,
    mandate: Annotated[str, typer.Argument(help="Mandate ID, as printed by `mandate give`.")],
) -> None:
    """Revoke a mandate. Requires an OWNER key of the payer or the payee."""
    mandate_id = MandateId(parse_id("mandate", mandate))

    def owns(opened: Session, signer: Signer) -> bool:
        rows = opened.client.mandates(signer.principal, signer=signer)
        return any(row.mandate == mandate_id for row in rows)

    with options.session(sends=True, owner=owns) as opened:
        receipt = opened.client.mandates.end(mandate_id)
    options.signed(receipt, f"Ended the mandate {mandate_id.hex()}.", mandate=mandate_id)


@mandate_app.command("list")
def list_mandates(
    options: Options,
    every: Annotated[
        bool, typer.Option("--all", help="Include mandates that are no longer in force.")
    ] = False,
) -> None:
    """List the mandates in which you are the payer or the payee."""
    with options.session() as opened:
        now_ns = time.time_ns()
        rows = [row for row in opened.client.mandates() if every or not row.is_over(now_ns)]
        table = [_mandate_row(opened, row, now_ns) for row in rows]
    data = [
        {
            **json_fields(row, "mandate payer=payer_account payee card"),
            **json_amounts(row, "cap cap_each used"),
            "state": _status_label(row, now_ns).upper(),
            **json_fields(row, "expires_at_ns created_at_ns ended_at_ns"),
        }
        for row in rows
    ]
    given = sum(not row.is_over(now_ns) for row in rows)
    columns = ("mandate", "payer", "payee", "card", "used>", "cap>", "each>", "state", "time left>")
    options.report(
        {"mandates": data},
        f"{counted(given, 'mandate')} in force.",
        table=Table(columns, table),
    )


def _mandate_row(opened: Session, row: MandateRow, now_ns: int) -> tuple[str, ...]:
    def written(steps: int) -> str:
        return opened.format_for(steps, row.payer_account)

    return (
        row.mandate.hex(),
        opened.book.account_name(row.payer_account),
        opened.book.principal_name(row.payee),
        row.card.hex() if any(row.card) else "any",
        written(row.used),
        written(row.cap),
        written(row.cap_each),
        _status_label(row, now_ns),
        format_age(row.over_at_ns - now_ns),
    )


def _status_label(row: MandateRow, now_ns: int) -> str:
    if row.ended_at_ns:
        return "ended"
    return "expired" if row.is_over(now_ns) else "in force"
