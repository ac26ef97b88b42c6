"""`tallystick proposal`: lists and signs proposals that need several operators."""

import sys
from typing import Annotated, Final

import typer

from tallystick.cli.support.formatting import counted, format_duration, moment
from tallystick.cli.support.keyring import key_name
from tallystick.cli.support.options import Options
from tallystick.cli.support.output import Table
from tallystick.cli.support.record_descriptions import Names, record_phrase
from tallystick.cli.support.session import Session
from tallystick.errors import InvalidArgument
from tallystick.resources.proposals import Order
from tallystick.texts.escaping import for_terminal
from tallystick_ledger.ids import PrincipalId, operator_principal
from tallystick_ledger.records import (
    Authority,
    AuthorityOperation,
    Key,
    KeyOperation,
    Node,
    NodeOperation,
    NodeRole,
    Principal,
    Quorum,
    Raw,
    Record,
    ReferenceWindow,
    Suspend,
    Zone,
)

_TYPED_DIGITS: Final = 6  # A short prefix is enough: the record is on screen and cannot change.

app = typer.Typer(
    no_args_is_help=True, help="List and sign proposals that need more operator signatures."
)


@app.command(name="list")
def list_orders(options: Options) -> None:
    """List proposals awaiting operator signatures, with their signers and deadlines."""
    with options.session() as opened:
        waiting = opened.client.orders()
        rows = [
            (
                str(order.number),
                describe(opened, order),
                ", ".join(_operator_name(opened, each) for each in order.signers) or "-",
                str(order.missing),
                moment(order.until_ns),
                order.fingerprint,
            )
            for order in waiting
        ]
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
            ]
        },
        f"{counted(len(rows), 'proposal')} waiting for more signatures.",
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
        what = "" if found is None else describe(opened, found)
        if found is not None and not fingerprint:
            _confirm_fingerprint(found, what, as_json=options.as_json)
        receipt = opened.client.orders.sign(order if found is None or fingerprint else found)
    options.signed(receipt, f"Proposal {number} is done: {what}.", number=int(number), what=what)


def _confirm_fingerprint(order: Order, what: str, *, as_json: bool) -> None:
    """Asks the operator to confirm a proposal by typing the start of its fingerprint.

    Without a terminal, a second node must have confirmed the proposal instead.

    Raises:
        InvalidArgument: The fingerprint does not match, or only one node reports the proposal.
    """
    if sys.stdin.isatty() and sys.stdout.isatty() and not as_json:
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


def describe(opened: Session, order: Order) -> str:
    """Returns a one-line description of what a proposal would do.

    Keys without a local name are printed in full, so that operators can compare them.
    """
    record = order.record
    if isinstance(record, Key):
        name, whose = (
            key_name(opened.directory, record.key),
            _operator_name(opened, record.principal),
        )
        adds = record.operation is KeyOperation.ADD and record.scope is not None
        scope = "" if record.scope is None else record.scope.name
        return (
            f"add the {scope} key {name} to {whose}"
            if adds
            else f"revoke the key {name} of {whose}"
        )
    if isinstance(record, Principal):
        return f"make {key_name(opened.directory, record.key)} an operator"
    if isinstance(record, Suspend):
        account = opened.book.account_name(record.account)
        return f"{record.operation.name.lower()} the account {account}, order {record.reference}"
    if isinstance(record, Node):
        return _describe_node_change(opened, record)
    return _describe_ledger_setting(record) or str(record_phrase(record, Names.of(opened)))


def _describe_ledger_setting(record: Record | Raw) -> str:
    """Describes a record that changes a ledger-wide setting. Returns "" for others."""
    if isinstance(record, Zone):
        return f"publish version {record.version} of the time zone {record.name}"
    if isinstance(record, ReferenceWindow):
        return f"keep idempotency keys for {format_duration(record.window_ns)}, cap {record.cap:,}"
    if isinstance(record, Quorum):
        return f"set the quorum to {counted(record.quorum, 'operator')}"
    if isinstance(record, Authority):
        what = "trust" if record.operation is AuthorityOperation.ADD else "retire"
        return f"{what} the certificate authority {record.certificate_hash.hex()}"
    return ""


def _describe_node_change(opened: Session, record: Node) -> str:
    """Describes a membership change record.

    The node's other keys are omitted, because the proposal's fingerprint covers them.
    """
    done = f"{record.operation.name.lower()} node {record.raft_id}"
    if record.details is None:
        return f"{done} to voter" if record.operation is NodeOperation.PROMOTE else done
    votes = ", as a voter" if record.role is NodeRole.VOTER else ""
    key = key_name(opened.directory, record.details.keys.ledger_key)
    return f"{done} at {record.details.addresses} with the ledger key {key}{votes}"


def _operator_name(opened: Session, principal: PrincipalId) -> str:
    genesis = opened.client.genesis
    for position, key in enumerate(() if genesis is None else genesis.operators):
        if operator_principal(opened.client.ledger_id, position) == principal:
            name = key_name(opened.directory, key)
            return f"operator {position + 1}" if name == key.hex() else name
    return opened.book.principal_name(principal)
