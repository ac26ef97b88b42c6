"""Cross-ledger payments: the `transfer` command for a remote payee, and the `outcome` command."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from decimal import Context
from pathlib import Path
from typing import Annotated, Any, Final, TypeAlias

import typer

from tallystick import limits
from tallystick.cross_ledger.address_book import RemoteAddressBook
from tallystick.cross_ledger.introductions import Introduction
from tallystick.cross_ledger.payments import BegunPayment, BridgedPayment, Route, key_conflict
from tallystick.cross_ledger.routing import amount_formatter
from tallystick.errors import (
    ConfigurationError,
    InvalidArgument,
    PaymentUnderWay,
    PaymentUnproved,
)
from tallystick.texts.amounts import ParsedAmount, parse_amount
from tallystick.texts.escaping import for_shell, for_terminal
from tallystick.texts.text_files import write_text
from tallystick_cli.support.options import MAX_SECONDS, Options, PaymentOptions
from tallystick_cli.support.output import Report
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId
from tallystick_ledger.proofs.cross_ledger import check_crossing
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Destination

app = typer.Typer(help="Show the outcome of a cross-ledger payment.")

_RATE_DIGITS: Final = 6
_DAY_S: Final = 86_400
_OutOption: TypeAlias = Annotated[
    Path,
    typer.Option(
        "--out", "-o", help="Directory in which to save the signed receipts from both ledgers."
    ),
]


@dataclass(frozen=True, slots=True)
class CrossLedgerOptions:
    """The cross-ledger options of `transfer`. None means that an option was omitted."""

    at_most: str | None = None
    via: str | None = None
    held_days: int | None = None
    wait_s: int | None = None
    out: Path | None = None
    dry_run: bool = False


def transfer(
    options: PaymentOptions, sides: tuple[str, str], words: Sequence[str], terms: CrossLedgerOptions
) -> None:
    """Pays an account on another ledger through a relayer and saves the receipts."""
    (payer, name), out = sides, _output_directory(terms.out or Path())
    with options.session(sends=True, owner=payer) as opened:
        account, payee = opened.book.account(payer), RemoteAddressBook(opened.directory).get(name)
        amount, at_most = _parse_amounts(opened, account, payee, words, terms.at_most)
        bridges, spend = opened.client.bridges, amount.symbol != payee.symbol
        key = options.idempotency_key
        if key is not None and (begun := bridges.find(account, key)):
            _require_same(begun, payee, amount.steps, key, spend=spend)
            _print_note(
                options,
                f"A payment with reference {key} was already started; it is not repeated.",
            )
        else:
            held_s = terms.held_days * _DAY_S if terms.held_days else limits.DEFAULT_MOST_HELD_S
            route, *_ = bridges.routes(
                name,
                amount.steps,
                account,
                spend=spend,
                at_most=at_most,
                via=terms.via or "",
                most_held_s=held_s,
            )
            offer = _offer_report(opened, account, payee, route)
            if terms.dry_run:
                options.print(offer)
                return
            if at_most is None and not spend and not opened.will_ask:
                raise InvalidArgument(
                    f"Missing --at-most: nobody confirms the relayer's price. {offer.summary}",
                    advice="Nothing was paid. Pass the most that you will pay as --at-most.",
                )
            if not options.as_json:
                options.print(offer)
            opened.confirm(f"Pay {opened.format_for(route.price, account)}?")
            # Do not pass `route=`: its offer may have expired during the confirmation prompt.
            begun = bridges.begin(
                name,
                route.amount,
                from_account=account,
                reference=options.reference,
                idempotency_key=key,
                at_most=route.price,
                via=route.agent,
                most_held_s=route.held_s,
            )
            _print_note(options, f"Reserved as hold {begun.hold.hex()}; waiting for the relayer.")
        with _with_error_advice(payer, can_repeat=key is not None):
            paid = bridges.outcome(begun, deadline_s=0 if terms.dry_run else terms.wait_s)
        report = _payment_report(opened, paid, None if terms.dry_run else out, name)
    options.print(report)


@app.command()
def outcome(
    options: Options,
    account: Annotated[
        str, typer.Argument(help="Account that the payment was made from, by name or ID.")
    ],
    hold: Annotated[
        str, typer.Argument(help="ID of the payment's hold, as printed by `transfer`.")
    ],
    wait_s: Annotated[
        int,
        typer.Option(
            min=0, max=MAX_SECONDS, help="Seconds to wait if the payment is still in progress."
        ),
    ] = 0,
    out: _OutOption = Path(),
) -> None:
    """Show the outcome of a cross-ledger payment and save its signed receipts.

    Receipts are saved only if the payment arrived. Exits with code 3 if the funds were returned, or
    4 if the payment is in progress or its delivery is unproven.
    """
    out = _output_directory(out)
    with options.session(owner=account) as opened, _with_error_advice(account):
        paid = opened.client.bridges.outcome(hold, account, deadline_s=wait_s)
        report = _payment_report(opened, paid, out)
    options.print(report)


def _output_directory(out: Path) -> Path:
    if not out.is_dir():
        raise InvalidArgument(
            f"Not a directory: {out}.", advice="Pass an existing directory for the receipts."
        )
    return out


def _parse_amounts(
    opened: Session,
    account: AccountId,
    payee: Introduction,
    words: Sequence[str],
    at_most: str | None,
) -> tuple[ParsedAmount, int | None]:
    """Parses the payment amount and the `--at-most` limit, which may be None.

    The amount may be in the payee's unit or the payer's; the payee's takes precedence.
    """
    unit = opened.unit_of(account)
    own = None if unit is None else opened.unit_format(unit)
    units = {} if own is None else {own.symbol: own.exponent}
    if at_most and len(words) > 2 and words[-1] in units:  # `90 CNY --at-most 13 USD`
        words, at_most = words[:-1], f"{at_most} {words[-1]}"
    units[payee.symbol] = payee.exponent
    amount = parse_amount(" ".join(words), {**opened.book.exponents, **units}, example=payee.symbol)
    if amount.symbol not in units:
        raise InvalidArgument(
            f"The payee's account is in {payee.symbol}, but the amount has "
            f"{amount.symbol or 'no unit'}.",
            advice=f"Give the amount in {' or '.join(units)}.",
        )
    return amount, None if at_most is None else opened.amount([at_most], account).steps


def _require_same(
    first: BegunPayment, payee: Introduction, steps: int, key: str, *, spend: bool
) -> None:
    """Raises if the idempotency key was already used for a different payment."""
    amount = first.destination.amount
    # A spend amount covers the price, and exceeds it by less than the cost of one more minor unit.
    fits = 0 <= steps - first.price <= first.price // amount + 2 if spend else steps == amount
    if not fits or first.destination != Destination.of(payee.ledger_id, payee.account, amount):
        raise key_conflict(key, first)


def _offer_report(opened: Session, account: AccountId, payee: Introduction, route: Route) -> Report:
    offer, gets = route.offer, amount_formatter(payee)(route.amount)
    price, own = opened.format_for(route.price, account), opened.unit_format(offer.from_unit)
    exponent = 0 if own is None else own.exponent
    rate = Context(_RATE_DIGITS).divide(offer.gets * 10**exponent, offer.pays * 10**payee.exponent)
    one = "minor unit" if own is None else own.symbol
    facts = [
        ("relayer", route.agent),
        ("payee gets", gets),
        ("rate", f"1 {one} = {rate.normalize():f} {payee.symbol}"),
        ("fee", opened.format_for(route.fee, account)),
        ("total", price),
        ("arrival", f"usually within {_format_duration(route.arrival_ms / 1_000)}"),
        ("on hold", f"at most {_format_duration(route.held_s)}, if the relayer does nothing"),
    ]
    data = {
        "agent": route.agent,
        "payee": route.payee,
        "amount": str(route.amount),
        "price": str(route.price),
        "fee": str(route.fee),
        "pays": str(offer.pays),
        "gets": str(offer.gets),
        "arrival_ms": route.arrival_ms,
        "held_s": int(route.held_s),
    }
    return Report(data, f"{gets} for {route.payee} cost {price}.", facts)


def _format_duration(seconds: float) -> str:
    for name, length_s in (("days", _DAY_S), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length_s:
            return f"{-(-seconds * 10 // length_s) / 10:g} {name}"
    return f"{seconds:g} s"


def _print_note(options: Options, text: str) -> None:
    if not options.as_json:
        typer.echo(for_terminal(text), err=True)


@contextmanager
def _with_error_advice(account: str, *, can_repeat: bool = True) -> Iterator[None]:
    try:
        yield
    except (PaymentUnderWay, PaymentUnproved) as error:
        command = f"tallystick outcome {for_shell(account)} {error.hold.hex()}"
        error.advice = f"Do not pay again. Check later with: {command}"
        error.retryable = can_repeat
        raise


def _payment_report(
    opened: Session, paid: BridgedPayment, out: Path | None, name: str = ""
) -> Report:
    """Builds the report for a completed payment, saving receipts if `out` is set."""
    crossing, known = (
        check_crossing(paid.capture, paid.transfer),
        RemoteAddressBook(opened.directory),
    )
    there = crossing.delivered.ledger_id
    for each in () if name else known.names():
        # a corrupt file must not hide that the payment succeeded
        with suppress(ConfigurationError):
            if (known.get(each).ledger_id, known.get(each).account) == (there, crossing.payee):
                name = each
                break
    gets = (
        amount_formatter(known.get(name))(paid.amount)
        if name
        else opened.format_amount(paid.amount, None)
    )
    ledger_name = name.partition("@")[2] or there.hex()[:8]
    data: dict[str, Any] = {
        "hold": paid.hold.hex(),
        "debit": crossing.payer.hex(),
        "credit": crossing.payee.hex(),
        "ledger": there.hex(),
        "amount": str(paid.amount),
        "price": str(paid.price),
        "fee": None if paid.fee is None else str(paid.fee),
        "sequence": paid.sequence,
    }
    facts = []
    for part, receipt, at in (
        ("capture", paid.capture, ""),
        ("transfer", paid.transfer, ledger_name),
    ):
        file = f"{receipt.sequence}{at and '@'}{at}.tlog-proof"
        path, said = (None, "") if out is None else _save_receipt(out / file, receipt)
        data[part] = {"sequence": receipt.sequence, "file": path}
        facts.append((part, f"record {receipt.sequence} {f'on {at}' if at else 'here'}{said}"))
    price = opened.format_for(paid.price, crossing.payer)
    payer, payee = opened.book.account_name(crossing.payer), name or crossing.payee.hex()
    return Report(data, f"Paid {gets} to {payee}, for {price} from {payer}.", facts)


def _save_receipt(path: Path, receipt: SignedReceipt) -> tuple[str | None, str]:
    """Saves a receipt and returns its path (None on failure) and a note for the user.

    Does not raise, because a write error must not look like a failed payment.
    """
    try:
        write_text(path, receipt.encode())
    except OSError as error:
        return None, (f"; failed to write {path} ({error.strerror}): see `tallystick outcome`")
    return str(path), f", receipt in {path}"
