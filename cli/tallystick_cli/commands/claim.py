"""`tallystick claim`: manages claims, the debts left when charges exceed a hold."""

import time
from typing import Annotated

import typer

from tallystick.keys.keyfile import Signer
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import (
    CommandFailed,
    Table,
    format_age,
    json_amounts,
    json_fields,
)
from tallystick_cli.support.posted_records import read_back, try_read
from tallystick_cli.support.session import Owns, Session, party_matcher
from tallystick_ledger.ids import ClaimId
from tallystick_ledger.results import Cause
from tallystick_ledger.state_rows import ClaimRow

app = typer.Typer(no_args_is_help=True, help="List, pay or waive charges that exceeded a hold.")

_Claim = Annotated[
    str, typer.Argument(help="Claim ID, which is the same as the ID of the hold it arose from.")
]


@app.command("list")
def list_claims(
    options: Options,
    every: Annotated[bool, typer.Option("--all", help="Include paid and waived claims.")] = False,
) -> None:
    """List the open claims in which you are the payer or the payee."""
    with options.session() as opened:
        rows = [row for row in opened.client.claims() if every or row.is_open]
        now_ns = time.time_ns()
        table = [
            (
                row.claim.hex(),
                opened.book.account_name(row.payer_account),
                opened.book.account_name(row.payee_account),
                _format_amount(opened, row, row.amount),
                _format_amount(opened, row, row.rest),
                row.status.name.lower(),
                format_age(now_ns - row.opened_at_ns),
            )
            for row in rows
        ]
    data = [
        {
            **json_fields(row, "claim payer=payer_account payee=payee_account"),
            **json_amounts(row, "amount paid waived rest"),
            **json_fields(row, "status opened_at_ns ended_at_ns"),
        }
        for row in rows
    ]
    open_ = sum(row.is_open for row in rows)
    options.report(
        {"claims": data},
        f"{counted(open_, 'open claim')}.",
        table=Table(("claim", "payer", "payee", "amount>", "rest>", "status", "age>"), table),
    )


@app.command(cls=AmountCommand)
def pay(
    options: Options,
    claim: _Claim,
    amount: Annotated[
        list[str] | None,
        typer.Argument(
            help="Amount to pay, such as 12.50 USD. Default: the full outstanding amount.",
            metavar="AMOUNT",
        ),
    ] = None,
    account: Annotated[
        str | None,
        typer.Option("--from", help="Account to pay from. Default: the claim's payer account."),
    ] = None,
) -> None:
    """Pay a claim in full or in part, as its payer."""
    claim_id = _parse_claim_id(claim)
    with options.session(sends=True, owner=_party_matcher(claim_id, of_payer=True)) as opened:
        row = _fetch_claim(opened, claim_id)
        debit = row.payer_account if account is None else opened.book.account(account)
        steps = opened.amount(amount, debit).steps if amount else row.rest
        receipt = opened.client.claims.pay(claim_id, steps, debit)
        steps = read_back(opened.client, receipt).sum_effects(Cause.PAY_CLAIM) or steps
        after = try_read(lambda: _fetch_claim(opened, claim_id), None)
        left = row.rest - steps if after is None else after.rest
        written, rest = opened.format_for(steps, debit), opened.format_for(left, debit)
    options.signed(receipt, f"Paid {written}; {rest} left.", claim=claim_id, amount=str(steps))


@app.command()
def waive(options: Options, claim: _Claim) -> None:
    """Waive the unpaid part of a claim, as its payee."""
    claim_id = _parse_claim_id(claim)
    with options.session(sends=True, owner=_party_matcher(claim_id, of_payer=False)) as opened:
        receipt = opened.client.claims.waive(claim_id)
        after = try_read(lambda: _fetch_claim(opened, claim_id), None)
        waived = "" if after is None else f" {_format_amount(opened, after, after.waived)} of"
    options.signed(receipt, f"Waived{waived} {claim_id.hex()}.", claim=claim_id)


def _party_matcher(claim: ClaimId, *, of_payer: bool) -> Owns:
    def find(opened: Session, signer: Signer) -> ClaimRow | None:
        rows = opened.client.claims(signer.principal, signer=signer)
        return next((row for row in rows if row.claim == claim), None)

    return party_matcher(find, of_payer=of_payer)


def _format_amount(opened: Session, row: ClaimRow, steps: int) -> str:
    """Formats an amount in the claim's unit, read from the payer's or the payee's account."""
    is_payers = opened.fetch_account(row.payer_account) is not None
    return opened.format_for(steps, row.payer_account if is_payers else row.payee_account)


def _parse_claim_id(text: str) -> ClaimId:
    return ClaimId(parse_id("claim", text))


def _fetch_claim(opened: Session, claim: ClaimId) -> ClaimRow:
    for row in opened.client.claims():
        if row.claim == claim:
            return row
    raise CommandFailed(
        f"Claim {claim.hex()} not found, or not visible to this key.",
        advice="Check the ID and -k. Paid claims are eventually pruned.",
    )
