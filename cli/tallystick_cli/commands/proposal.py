"""`tallystick proposal`: lists and signs proposals that need several operators."""

from typing import Annotated, Final

import typer

from tallystick.errors import InvalidArgument
from tallystick.resources.proposals import Order
from tallystick.texts.escaping import for_terminal
from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.operators.consequences import warn
from tallystick_cli.support.operators.pending_votes import replaced_key_warnings
from tallystick_cli.support.operators.proposals import describe
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Table, can_ask

_TYPED_DIGITS: Final = 6  # A short prefix is enough: the record is on screen and cannot change.

app = typer.Typer(
    no_args_is_help=True, help="List and sign proposals that need more operator signatures."
)


@app.command(name="list")
def list_orders(options: Options) -> None:
    """List proposals awaiting operator signatures, with their signers and deadlines."""
    with options.session() as opened:
        waiting, providers = opened.client.orders(), Providers.read(opened)
        rows = [
            (
                str(order.number),
                describe(providers, order.record),
                ", ".join(map(providers.label, order.signers)) or "-",
                str(order.missing),
                moment(order.until_ns),
                order.fingerprint,
            )
            for order in waiting
        ]
        warnings = [x for order in waiting for x in replaced_key_warnings(providers, order)]
    options.report(
        {
            "orders": [
                {
                    "number": order.number,
                    "kind": type(order.record).__name__.upper(),
                    "what": row[1],
                    "signers": [each.hex() for each in order.signers],
                    "missing": order.missing,
                    "until_ns": order.until_ns,
                    "fingerprint": order.fingerprint,
                }
                for order, row in zip(waiting, rows, strict=True)
            ],
            "warnings": warnings,
        },
        f"{counted(len(rows), 'proposal')} waiting for more signatures.",
        [("warning", each) for each in warnings],
        table=Table(("proposal>", "what", "signed by", "missing>", "until", "fingerprint"), rows),
    )


@app.command()
def sign(
    options: Options,
    order: Annotated[
        str,
        typer.Argument(
            help="Proposal number from `proposal list`, preferably followed by a hyphen and its "
            "fingerprint.",
            metavar="NUMBER[-FINGERPRINT]",
        ),
    ],
) -> None:
    """Sign a pending proposal as an operator.

    The proposal takes effect with the last required signature. On a terminal, the command shows the
    proposal and asks you to confirm its fingerprint.
    """
    with options.session(sends=True) as opened:
        number, _, fingerprint = order.strip().partition("-")
        found = next((each for each in opened.client.orders() if str(each.number) == number), None)
        what = ""
        if found is not None:
            providers = Providers.read(opened)
            what = describe(providers, found.record)
            warn(providers, [found.record], asks=bool(fingerprint))
            if not fingerprint:
                _confirm_fingerprint(found, what, as_json=options.as_json)
        receipt = opened.client.orders.sign(order if found is None or fingerprint else found)
    options.signed(receipt, f"Proposal {number} is done: {what}.", number=int(number), what=what)


@app.command()
def withdraw(
    options: Options,
    order: Annotated[
        str, typer.Argument(help="Proposal number from `proposal list`.", metavar="NUMBER")
    ],
) -> None:
    """Take back your signature from a pending proposal.

    A proposal without signers is deleted.
    """
    with options.session(sends=True) as opened:
        receipt = opened.client.orders.withdraw(order)
    number = int(order.partition("-")[0])
    options.signed(
        receipt, f"Your signature no longer counts for proposal {number}.", number=number
    )


def _confirm_fingerprint(order: Order, what: str, *, as_json: bool) -> None:
    """Asks the operator to confirm a proposal by typing the start of its fingerprint.

    Without a terminal, a second node must have confirmed the proposal instead.

    Raises:
        InvalidArgument: The fingerprint does not match, or only one node reports the proposal.
    """
    if can_ask() and not as_json:
        typer.echo(for_terminal(f"Proposal {order.number}: {what}."), err=True)
        typer.echo(f"Fingerprint: {order.fingerprint}", err=True)
        question = f"To sign it, type at least {_TYPED_DIGITS} digits of the fingerprint"
        typed = typer.prompt(question, err=True).strip().lower()
        if len(typed) < _TYPED_DIGITS or not order.fingerprint.startswith(typed):
            raise InvalidArgument(
                "The fingerprint does not match; nothing was signed.",
                advice="Confirm the fingerprint with the other operators.",
            )
    elif not order.is_confirmed:
        raise InvalidArgument(
            f"Proposal {order.number} is reported by only one node, so its content is unconfirmed.",
            advice=f"To sign it anyway, pass it with its fingerprint: {order.name}.",
        )
