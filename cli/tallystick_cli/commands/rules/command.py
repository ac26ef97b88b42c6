"""`tallystick rules`: shows and changes the ledger's rules and settings."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick_cli.commands.rules.upgrading import state_json, upgrade_to_newest
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.operators.consequences import warn
from tallystick_cli.support.operators.proposals import propose
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.options import (
    JsonOption,
    Options,
    ProfileOption,
    session,
)
from tallystick_cli.support.output import Report, Table
from tallystick_cli.support.posted_records import try_read
from tallystick_ledger import rules
from tallystick_ledger.limits import MAX_OPERATORS
from tallystick_ledger.records import Quorum, ReferenceWindow
from tallystick_ledger.time_zones import DAY_NS

app = typer.Typer(no_args_is_help=True, help="Show or upgrade the ledger's rules version.")


@app.command()
def show(profile: ProfileOption = None, as_json: JsonOption = False) -> None:
    """Show the active rules version and the newest version each node supports."""
    with session(profile) as opened:
        state = opened.client.rules()
    following = max(state.version + 1, rules.NEWEST)
    old = [str(each.raft_id) for each in state.nodes if each.newest_rules_version < following]
    follows = f"The ledger uses rules version {state.version}"
    if state.silent:
        more = f"; these nodes are unreachable: {', '.join(state.silent)}."
    elif not old:
        more = f", and all nodes support version {following}: `tallystick rules upgrade`."
    elif len(old) < len(state.nodes):
        more = f"; these nodes do not support version {following} yet: {', '.join(old)}."
    else:
        more = "."
    rows = [
        (str(each.raft_id), each.address, str(each.rules_version), str(each.newest_rules_version))
        for each in state.nodes
    ]
    Report(
        state_json(state),
        follows + more,
        table=Table(("node>", "address", "follows>", "knows>"), rows),
    ).print(as_json=as_json)


@app.command()
def upgrade(
    options: Options,
    file: Annotated[
        Path | None,
        typer.Argument(help="File that collects the approvals, if several operators must approve."),
    ] = None,
    lost: Annotated[
        list[int] | None,
        typer.Option(
            "--lost",
            min=1,
            help="Raft ID of a permanently lost node that the upgrade should not wait for. All "
            "operators must pass the same IDs. Repeatable.",
        ),
    ] = None,
) -> None:
    """Approve the newest rules, and upgrade once enough operators have approved.

    Requires an operator key. All nodes, except those given with --lost, must be running and support
    the version. An upgrade cannot be undone.
    """
    with options.session(sends=True) as opened:
        report = upgrade_to_newest(opened, file, frozenset(lost or ()))
    options.print(report)


@app.command()
def references(
    options: Options,
    days: Annotated[
        int, typer.Argument(help="Number of days to remember idempotency keys.", min=1, max=400)
    ],
) -> None:
    """Set how many days the ledger remembers idempotency keys.

    Requires the operators' approval. Keys that are already in use do not expire any earlier, so a
    shorter period keeps the cap on keys, and frees memory only after the former period.
    """
    with options.session(sends=True) as opened:
        receipt = opened.client.rules.remember_references(days)
        pending = try_read(opened.client.orders, []) if receipt.missing_signatures else []
    # An earlier release may have proposed the same period with a lower cap.
    facts = [
        (f"proposal with cap {each.record.cap:,}", each.name)
        for each in pending
        if isinstance(each.record, ReferenceWindow) and each.record.window_ns == days * DAY_NS
    ]
    done = f"Idempotency keys are now kept for {counted(days, 'day')}."
    options.signed(receipt, done, facts, days=days)


@app.command()
def quorum(
    options: Options,
    operators: Annotated[
        int,
        typer.Argument(
            help="Number of operator signatures that a proposal needs.", min=1, max=MAX_OPERATORS
        ),
    ],
) -> None:
    """Set how many operators must sign a proposal.

    Requires the current operators' approval.
    """
    with options.session(sends=True) as opened:
        warn(Providers.read(opened), [Quorum(operators)])
        signed = propose(opened, [Quorum(operators)])
    done = f"The quorum is now {counted(operators, 'operator')}."
    options.signed(signed.receipt, done, signed.facts, quorum=operators)
