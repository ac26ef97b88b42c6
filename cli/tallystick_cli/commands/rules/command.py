"""`tallystick rules`: shows and changes the ledger's rules and settings."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.errors import InvalidArgument
from tallystick.reading.powers import Powers
from tallystick.resources.rules import NONE_LOST, Lost, RulesState
from tallystick_cli.commands.rules.approvals_file import VERSION, collect_approvals
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.operators.consequences import review, warn
from tallystick_cli.support.operators.pending_votes import summarize
from tallystick_cli.support.operators.proposals import propose
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.options import (
    JsonOption,
    Options,
    ProfileOption,
    session,
)
from tallystick_cli.support.output import Report, Table, json_fields
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger import rules
from tallystick_ledger.limits import MAX_OPERATORS
from tallystick_ledger.records import Approval, Quorum, ReferenceWindow, Scope
from tallystick_ledger.time_zones import DAY_NS

app = typer.Typer(no_args_is_help=True, help="Show or upgrade the ledger's rules version.")


@app.command()
def show(profile: ProfileOption = None, as_json: JsonOption = False) -> None:
    """Show the active rules version and the newest version each node supports."""
    with session(profile) as opened:
        state = opened.client.rules()
    following = state.version + 1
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
        _state_json(state),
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
    """Approve the next rules version, and upgrade once enough operators have approved.

    Requires an operator key. All nodes, except those given with --lost, must be running and support
    the version. An upgrade cannot be undone.
    """
    with options.session(sends=True) as opened:
        state = opened.client.rules()
        version = state.version + 1
        report = (
            _run_upgrade(opened, file, version, frozenset(lost or ()))
            if version <= rules.NEWEST
            else Report(
                _state_json(state),
                f"The ledger uses rules version {state.version}. This is the newest that "
                "this release supports.",
            )
        )
    options.print(report)


@app.command()
def references(
    options: Options,
    days: Annotated[
        int, typer.Argument(help="Number of days to remember idempotency keys.", min=1, max=400)
    ],
) -> None:
    """Set how many days the ledger remembers idempotency keys.

    Requires the operators' approval and rules version 3. Keys that are already in use do not expire
    any earlier, so a shorter period keeps the cap on keys, and frees memory only after the former
    period.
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

    Requires the current operators' approval and rules version 3.
    """
    with options.session(sends=True) as opened:
        warn(Providers.read(opened), [Quorum(operators)])
        signed = propose(opened, [Quorum(operators)])
    done = f"The quorum is now {counted(operators, 'operator')}."
    options.signed(signed.receipt, done, signed.facts, quorum=operators)


def _run_upgrade(opened: Session, file: Path | None, version: int, lost: frozenset[int]) -> Report:
    client = opened.client
    powers = _review_upgrade(opened, version) if version >= rules.FOURTH else None
    own = {VERSION: client.rules.approve(version)}
    if lost:
        own[lost] = client.rules.approve_loss(version, lost)
    approvals = {subject: [approval] for subject, approval in own.items()}
    genesis = client.genesis
    quorum = 1 if genesis is None else genesis.operator_quorum
    quorum = quorum if powers is None else powers.quorum
    if genesis is not None and file is not None:
        approvals = collect_approvals(file, own, genesis, version)
    elif quorum > 1:
        raise InvalidArgument(
            f"A rules upgrade needs the approval of {quorum} operators.",
            advice="Pass a file to collect the approvals: `tallystick rules upgrade "
            "approvals.txt`.",
        )
    if powers is not None:
        approvals = {subject: _in_office(each, powers) for subject, each in approvals.items()}
    count = min(map(len, approvals.values()))
    if count < quorum:
        options = "".join(f" --lost {each}" for each in sorted(lost))
        return _pending_report(file, version, count, quorum, options)
    named = Lost(lost, tuple(approvals[lost])) if lost else NONE_LOST
    state = client.rules.upgrade(version, approvals[VERSION], lost=named)
    late = ", ".join(state.behind(version))
    where = f"; not yet applied on: {late}." if late else f", on all {len(state.nodes)} nodes."
    follows = f"The ledger uses rules version {version}{where}"
    if version < rules.NEWEST:
        again = "" if file is None else ", with a new file,"
        follows += f" Run the command again{again} for version {version + 1}."
    return Report(_state_json(state), follows)


def _review_upgrade(opened: Session, version: int) -> Powers:
    """Warns an operator in office before it approves, and returns who else can approve."""
    client = opened.client
    powers = client.orders.powers()
    if not _in_office([client.rules.approve(version)], powers):
        raise InvalidArgument(
            f"Only an operator in office can approve rules version {version}.",
            advice="Pass an unrevoked OPERATE key with -k.",
        )
    providers = Providers.of(opened, powers)
    pending = (
        f"Proposal {summarize(providers, each)} keeps its signatures, also those of keys that are "
        f"already revoked. After the upgrade, a signer can run "
        f"`tallystick proposal withdraw {each.number}`."
        for each in client.orders()
    )
    review(providers, [], [*pending])
    return powers


def _in_office(approvals: list[Approval], powers: Powers) -> list[Approval]:
    """Returns one approval for each operator that has approved with an unrevoked key."""
    operator_of = {x.key: x.principal for x in powers.keys if x.scope is Scope.OPERATE}
    return [*{operator_of[x.key]: x for x in approvals if x.key in operator_of}.values()]


def _pending_report(
    file: Path | None, version: int, count: int, quorum: int, options: str
) -> Report:
    return Report(
        {"version": version, "approved": count, "needed": quorum, "file": str(file)},
        f"{count} of {quorum} operators {'has' if count == 1 else 'have'} approved version "
        f"{version} of the rules. Send {file} to the next one, who runs "
        f"`tallystick rules upgrade {file}{options}`.",
    )


def _state_json(state: RulesState) -> dict[str, object]:
    return {
        "version": state.version,
        "nodes": [
            json_fields(
                each,
                "raft_id address software=version version=rules_version "
                "newest=newest_rules_version",
            )
            for each in state.nodes
        ]
        + [{"address": address, "error": error.code} for address, error in state.silent.items()],
    }
