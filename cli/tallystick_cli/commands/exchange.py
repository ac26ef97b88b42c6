"""`tallystick exchange`: converts one unit to another at a quoted rate."""

from typing import Annotated

import typer

from tallystick.off_ledger.exchange_quotes import ExchangeQuote
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.options import (
    AmountArgument,
    PaymentOptions,
)
from tallystick_cli.support.posted_records import read_back
from tallystick_ledger.records import Transfer
from tallystick_ledger.results import Cause

app = typer.Typer(help="Exchange one unit for another at a market maker's quoted rate.")


@app.command(cls=AmountCommand)
def exchange(
    options: PaymentOptions,
    payer: Annotated[
        str, typer.Argument(help="Your account that pays the market maker, by name or ID.")
    ],
    receiver: Annotated[
        str, typer.Argument(help="Your account that receives the other unit, by name or ID.")
    ],
    amount: AmountArgument,
    quote: Annotated[
        str, typer.Option(help="Signed exchange quote, as printed by `quote exchange`.")
    ],
) -> None:
    """Atomically exchange AMOUNT for another unit at a market maker's quoted rate."""
    read = ExchangeQuote.from_hex(quote)
    read.verify()
    with options.session(sends=True, owner=payer) as opened:
        debit, receiving = opened.book.account(payer), opened.book.account(receiver)
        parsed = opened.amount(amount, debit)
        output = read.output_of(parsed.steps)
        receipt = opened.client.payments.exchange(
            debit,
            receiving,
            parsed.steps,
            quote=read,
            reference=options.reference,
            idempotency_key=options.idempotency_key,
        )
        posted = read_back(opened.client, receipt)
        steps = posted.record.amount if isinstance(posted.record, Transfer) else parsed.steps
        output = posted.sum_effects(Cause.EXCHANGE) or output
        paid, got = opened.format_for(steps, debit), opened.format_for(output, receiving)
        sides = [opened.book.account_name(each) for each in (debit, receiving)]
    options.posted(
        receipt,
        f"Paid {paid} from {sides[0]}, got {got} in {sides[1]}",
        debit=debit,
        receiving=receiving,
        quote=read.id,
        amount=str(steps),
        output=str(output),
    )
