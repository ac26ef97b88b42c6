"""The `issue`, `burn`, `credit` and `transfer` commands."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from tallystick.errors import InvalidArgument
from tallystick_cli.commands import cross_ledger
from tallystick_cli.commands.payout import command as payout
from tallystick_cli.support.amounts import AmountCommand, ParsedAmount
from tallystick_cli.support.open_debts import debt_facts
from tallystick_cli.support.options import (
    MAX_DAYS,
    MAX_SECONDS,
    AmountArgument,
    Options,
    PaymentOptions,
    TransferOptions,
    posted_report,
)
from tallystick_cli.support.output import Report
from tallystick_cli.support.posted_records import amount_posted
from tallystick_cli.support.session import Owns, Session, issuer_matcher
from tallystick_cli.support.several_names import report_each, split_names
from tallystick_ledger.ids import AccountId, UnitId

issue_app = typer.Typer(help="Issue new units.")
burn_app = typer.Typer(help="Destroy units you issued.")
credit_app = typer.Typer(help="Set an account's credit limit.")
transfer_app = typer.Typer(help="Pay from one account to another.")

_Unit = Annotated[
    str, typer.Option(help="Unit symbol or ID. Needed only if the amount has no unit.")
]
_Payee = Annotated[
    str | None,
    typer.Argument(
        help="Account to pay, by name or ID, or NAME@LEDGER for a payee on another ledger."
    ),
]
_AmountUnlessFile = Annotated[
    list[str] | None,
    typer.Argument(
        help="Amount with a unit, such as 12.50 USD.",
        metavar="AMOUNT",
    ),
]
_PayoutFile = Annotated[
    Path | None,
    typer.Option(
        help="CSV file with the columns key, payee and amount, instead of PAYEE and AMOUNT. "
        "Amounts are in whole units, such as 12.50. Running it again pays no row twice."
    ),
]


def _abroad(text: str, *names: str, **more: Any) -> object:  # noqa: ANN401 - typer's arguments
    return typer.Option(*names, help=text, rich_help_panel="To another ledger", **more)


@issue_app.command(cls=AmountCommand)
def issue(
    options: PaymentOptions,
    to: Annotated[str, typer.Argument(help="Account that receives the funds, by name or ID.")],
    amount: AmountArgument,
    unit: _Unit = "",
) -> None:
    """Issue new funds to an account, as the unit's issuer."""
    with options.session(sends=True, owner=_issuer_matcher(to, amount, unit)) as opened:
        account = opened.book.account(to)
        parsed, unit_id = _parse_amount(opened, amount, unit, account)
        receipt = opened.client.units.issue(
            unit_id,
            account,
            parsed.steps,
            reference=options.reference,
            idempotency_key=options.idempotency_key,
        )
        steps = amount_posted(opened.client, receipt, parsed.steps)
        did = (
            f"Issued {opened.format_amount(steps, unit_id)} to {opened.book.account_name(account)}"
        )
    options.posted(receipt, did, to=account, amount=str(steps))


@burn_app.command(cls=AmountCommand)
def burn(
    options: PaymentOptions,
    account: Annotated[
        str, typer.Argument(help="Your account to remove the funds from, by name or ID.")
    ],
    amount: AmountArgument,
) -> None:
    """Destroy funds in one of your accounts, as the unit's issuer."""
    with options.session(sends=True, owner=account) as opened:
        debit = opened.book.account(account)
        parsed, unit_id = _parse_amount(opened, amount, "", debit)
        receipt = opened.client.units.burn(
            unit_id,
            debit,
            parsed.steps,
            reference=options.reference,
            idempotency_key=options.idempotency_key,
        )
        steps = amount_posted(opened.client, receipt, parsed.steps)
        did = f"Burned {opened.format_amount(steps, unit_id)} of {opened.book.account_name(debit)}"
    options.posted(receipt, did, debit=debit, amount=str(steps))


@credit_app.command(cls=AmountCommand)
def credit(
    options: Options,
    account: Annotated[
        str,
        typer.Argument(
            help="Account whose credit limit to set, by name or ID, or several with commas."
        ),
    ],
    limit: AmountArgument,
    unit: _Unit = "",
) -> None:
    """Set how far an account may go below zero, as the unit's issuer.

    A limit of 0 allows no negative balance.
    """
    names = split_names(account, options.book().accounts, limit)
    with options.session(sends=True, owner=_issuer_matcher(names[0], limit, unit)) as opened:
        accounts = {name: opened.book.account(name) for name in names}
        limits = {each: _parse_amount(opened, limit, unit, each) for each in accounts.values()}

        def set_limit(account_id: AccountId) -> Report:
            """Sets one account's credit limit, and reports the limit that the ledger recorded."""
            parsed, unit_id = limits[account_id]
            receipt = opened.client.units.set_credit_limit(unit_id, account_id, parsed.steps)
            steps = amount_posted(opened.client, receipt, parsed.steps, "limit")
            name = opened.book.account_name(account_id)
            did = f"{name} may go {opened.format_amount(steps, unit_id)} below zero"
            return posted_report(receipt, did, account=account_id, amount=str(steps))

        report_each(options, "accounts", accounts, set_limit)


@transfer_app.command(cls=AmountCommand)
def transfer(
    options: TransferOptions,
    payer: Annotated[str, typer.Argument(help="Your account to pay from, by name or ID.")],
    payee: _Payee = None,
    amount: _AmountUnlessFile = None,
    file: _PayoutFile = None,
    at_most: Annotated[
        str | None,
        _abroad(
            "Maximum total price with the fee, such as '13 USD'. A script needs it.",
            metavar="AMOUNT",
        ),
    ] = None,
    via: Annotated[
        str | None, _abroad("Relayer to pay through. Default: the cheapest.", metavar="RELAYER")
    ] = None,
    held_days: Annotated[
        int | None,
        _abroad(
            "Maximum number of days that the funds may stay on hold. Default: 7.",
            min=1,
            max=MAX_DAYS,
        ),
    ] = None,
    wait_s: Annotated[
        int | None,
        _abroad(
            "Seconds to wait for the relayer to deliver the payment. Default: 60.",
            min=0,
            max=MAX_SECONDS,
        ),
    ] = None,
    out: Annotated[
        Path | None,
        _abroad(
            "Directory for the receipts from both ledgers. Default: the current directory.",
            "--out",
            "-o",
        ),
    ] = None,
    dry_run: Annotated[
        bool,
        typer.Option("--dry-run", help="Check a file, or show a relayer's terms, without paying."),
    ] = False,
) -> None:
    """Transfer AMOUNT to another account of the same unit, or to another ledger.

    A payment to a payee on another ledger, such as provider@north, goes through a relayer.

    An amount in the payee's unit is the amount delivered. An amount in your own unit is the maximum
    that you spend.
    """
    terms = cross_ledger.CrossLedgerOptions(at_most, via, held_days, wait_s, out, dry_run)
    if file is not None:
        _require_only_file(options, payee, terms)
        payout.pay_file(options, payer, file, dry_run=dry_run)
        return
    if payee is None or not amount:
        raise InvalidArgument(
            f"Missing argument {'AMOUNT' if payee else 'PAYEE'}. Nothing was paid.",
            advice="Write: tallystick transfer PAYER PAYEE 12.50 USD. To pay the rows of a file, "
            "write: tallystick transfer PAYER --file FILE.",
        )
    if "@" in payee and payee not in options.book().accounts:
        cross_ledger.transfer(options, (payer, payee), amount, terms)
        return
    if terms != cross_ledger.CrossLedgerOptions():
        raise InvalidArgument(
            f"Cross-ledger options do not apply: {payee} is on this ledger. Nothing was paid.",
            advice="--at-most, --via, --held-days, --wait-s, --out and --dry-run are for payees "
            "such as provider@north.",
        )
    _transfer_here(options, (payer, payee), amount)


def _transfer_here(
    options: PaymentOptions, accounts: tuple[str, str], amount: Sequence[str]
) -> None:
    payer, payee = accounts
    with options.session(sends=True, owner=payer) as opened:
        debit, credit = opened.book.account(payer), opened.book.account(payee)
        parsed = opened.amount(amount, debit)
        receipt = opened.client.payments.transfer(
            debit,
            credit,
            parsed.steps,
            reference=options.reference,
            idempotency_key=options.idempotency_key,
        )
        steps = amount_posted(opened.client, receipt, parsed.steps)
        sides = [opened.book.account_name(each) for each in (debit, credit)]
        written = opened.format_for(steps, debit)
        did = f"Paid {written} from {sides[0]} to {sides[1]}"
        undo = f"tallystick refund {receipt.sequence} {written}"
        facts = debt_facts(opened, debit, credit, undo)
    report = posted_report(receipt, did, facts, debit=debit, credit=credit, amount=str(steps))
    if facts:
        report.data["notes"] = [text for _, text in facts]
    options.print(report)


def _require_only_file(
    options: PaymentOptions, payee: str | None, terms: cross_ledger.CrossLedgerOptions
) -> None:
    if payee is not None or options.reference != "0" or options.idempotency_key is not None:
        raise InvalidArgument(
            "--file has the payees, amounts and keys. Nothing was paid.",
            advice="Omit PAYEE, AMOUNT, --reference and --idempotency-key.",
        )
    if replace(terms, dry_run=False) != cross_ledger.CrossLedgerOptions():
        raise InvalidArgument("Cross-ledger options do not apply to --file. Nothing was paid.")


def _parse_amount(
    opened: Session, words: Sequence[str], unit: str, account: AccountId
) -> tuple[ParsedAmount, UnitId]:
    """Parses an amount, taking its unit from `unit`, the account, or the symbol in the amount's
    text.

    Raises:
        InvalidArgument: The account's unit is unknown or does not match.
    """
    held = opened.unit_of(account)
    named = opened.book.unit(unit) if unit else held
    name = opened.book.account_name(account)
    if None not in (held, named) and held != named:
        raise InvalidArgument(f"Account {name} is not denominated in {unit}.")
    parsed = opened.parse_in_unit(words, named, f"The account {name} holds")
    if named is not None:
        return parsed, named
    if not parsed.symbol:
        raise InvalidArgument(
            f"This key cannot read account {name}, so its unit is unknown.",
            advice="Specify the unit, as in 12.50 USD or --unit USD.",
        )
    return parsed, opened.book.unit(parsed.symbol)


def _issuer_matcher(account: str, words: Sequence[str], unit: str) -> Owns:
    def find_unit(opened: Session) -> UnitId | None:
        typed = [opened.book.units[word].id for word in words if word in opened.book.units]
        noted = opened.cached_unit(opened.book.account(account))
        return opened.book.unit(unit) if unit else next(iter(typed), noted)

    return issuer_matcher(find_unit)
