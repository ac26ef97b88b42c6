"""`tallystick provider`: shows who holds which power, and removes a provider with all of it.

A provider is a node, an operator, and the AUDIT and REGISTER keys of that operator. It has the
number of its node. Providers join with `node request` (newcomer.py).
"""

import shlex
from typing import Annotated

import typer

from tallystick.errors import AccessDenied, InvalidArgument
from tallystick.reading.powers import Powers
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.join_steps import load_ledger_info
from tallystick_admin.commands.operator_keys import approve_key, request_key
from tallystick_admin.providers.powers_report import powers_report
from tallystick_admin.providers.removal import keys_left, plan_removal
from tallystick_cli.support import keyring
from tallystick_cli.support.formatting import counted, join_names
from tallystick_cli.support.operators.consequences import review
from tallystick_cli.support.operators.group import Group
from tallystick_cli.support.operators.proposals import describe, propose
from tallystick_cli.support.operators.providers import Providers, provider_name
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed
from tallystick_cli.support.session import Session
from tallystick_ledger.governance.membership import Membership

app = typer.Typer(
    no_args_is_help=True, help="Show who holds which power, remove providers and replace keys."
)


@app.command(name="list")
def list_providers(options: Options) -> None:
    """Show who holds which power: nodes, operators, their keys, CAs and the units' issuers.

    Without an OPERATE or AUDIT key, it shows only the nodes and the CAs. With an AUDIT key, it
    also shows how much credit is in use.
    """
    with command_errors(), options.session() as opened:
        _, authorities, membership = load_ledger_info(opened)
        try:
            powers = opened.client.orders.powers()
        except AccessDenied:
            powers = None
        report = powers_report(Providers.of(opened, powers), membership, authorities)
    options.print(report)


@app.command()
def remove(
    options: Options,
    provider: Annotated[
        str,
        typer.Argument(help="Provider to remove: its node's number, or a name like provider-2."),
    ],
    holds: Annotated[
        list[str] | None,
        typer.Option(
            help="Further key that the provider holds, in hex. An OPERATE key stands for all keys "
            "of its operator. Repeatable.",
            metavar="KEY",
        ),
    ] = None,
) -> None:
    """Remove a provider's node, and revoke its OPERATE, AUDIT and REGISTER keys.

    Each operator of a quorum runs the same command. The provider's help is not needed, and its
    accounts and money stay its own. It is safe to repeat.
    """
    with command_errors(), options.session(sends=True) as opened:
        _, authorities, membership = load_ledger_info(opened)
        raft_id, powers = _raft_id(provider, membership), _complete_powers(opened)
        providers, name = Providers.of(opened, powers), provider_name(raft_id)
        named = {keyring.resolve_key(opened.directory, each) for each in holds or ()}
        group = Group.read(opened.client, powers, membership.rows)
        removal = plan_removal(providers, group, raft_id, named, authorities)
        changes, warnings = [describe(providers, x) for x in removal.records], removal.warnings
        data = {"provider": name, "raft_id": raft_id, "changes": changes, "warnings": warnings}
        if not removal.records:
            summary = f"{name} has no node and no keys left to remove."
            if not group.has_left(raft_id):
                summary = f"Nothing is left to sign. {group.describe_removal(raft_id)}"
            data |= {"missing_signatures": 0, "waiting": [*group.waiting.values()]}
            options.report(data, summary, [("warning", each) for each in warnings])
            return
        review(providers, removal.records, warnings)
        signed = propose(opened, removal.records, may_defer=True)
        missing, left = signed.receipt.missing_signatures, 0
        if not (missing or signed.deferred):
            left = keys_left(opened, removal.keys)
            group = Group.after_removal(opened.client, raft_id)
    done = f"{name} is removed" if group.has_left(raft_id) else f"The keys of {name} are revoked"
    summary = (
        f"{done}. {group.describe_removal(raft_id)} The provider's accounts and money stay its "
        "own. Restoring an earlier backup would undo the removal, so make a new one once the node "
        "has left."
    )
    held = map(shlex.quote, holds or ())
    command = " --holds ".join((f"tallystick provider remove {raft_id}", *held))
    if left:
        summary = (
            f"{name} has added {counted(left, 'key')} meanwhile, and is not yet removed. A quorum "
            f"must run `{command}` again."
        )
    if missing:
        summary = f"Not in force yet: {counted(missing, 'more operator')} must run `{command}`."
    if signed.deferred:
        later = f"{counted(signed.deferred, 'change')} did not fit, so all must run it once more."
        summary = f"{summary if missing else 'Only a part is done.'} {later}"
    data |= {"missing_signatures": missing, "deferred": signed.deferred or left}
    options.report(data | {"waiting": [*group.waiting.values()]}, summary, signed.facts)


app.command()(request_key)
app.command()(approve_key)


def _raft_id(text: str, membership: Membership) -> int:
    for raft_id in membership.known:
        if text.strip() in {str(raft_id), provider_name(raft_id)}:
            return raft_id
    raise InvalidArgument(
        f"Unknown provider: {text!r}.",
        advice=f"Expected the number of a node: {join_names([*map(str, membership.members)])}.",
    )


def _complete_powers(opened: Session) -> Powers:
    try:
        return opened.client.orders.powers()
    except AccessDenied as error:
        raise CommandFailed(
            f"This key may not read the complete list of the provider's keys: {error.details}",
            advice="Nothing was signed. Pass an operator key with -k.",
        ) from error
