"""`tallystick restore`: verifies a backup and rebuilds nodes from it."""

import sys
from contextlib import redirect_stdout, suppress
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.profile import CLUSTER_FILE, find_key, find_profile
from tallystick.texts.escaping import for_terminal
from tallystick_admin.backup.locations import open_storage
from tallystick_admin.backup.restore import advice
from tallystick_admin.backup.restore.damage import describe_damage, describe_unread
from tallystick_admin.backup.restore.ledger import (
    Callbacks,
    Outcome,
    Request,
    Verified,
    restore_ledger,
)
from tallystick_admin.backup.restore.outlook import (
    Lines,
    describe_later_end,
    describe_plan,
    describe_replacement,
)
from tallystick_admin.backup.restore.plan import Plan, Stage
from tallystick_admin.backup.salvage.survey import Start
from tallystick_admin.commands.audit_start import describe_trust
from tallystick_admin.commands.backup import AcceptLoss, describe_backup, describe_extent
from tallystick_admin.commands.error_conversion import error_text
from tallystick_admin.founder_profile import profile_facts, replace_lost_profile
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.genesis_file import read_genesis
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed, can_ask
from tallystick_cli.support.progress import progress
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.errors import NodeError
from tallystick_node.peers.identity import DATABASE_DIRECTORY, GENESIS_FILE, RESTORED_FILE

_USED_DECISION: Final = (
    "This decision has restored the same node before. If that ledger has run, clients will not "
    "notice this restore: move the new directories aside, and restore all nodes with --decide "
    "--replace."
)
_UNRECORDED: Final = (
    "This restore could not be recorded in the backup, which would therefore still accept the log "
    "of old nodes. Keep backups off until their profile reaches a majority of restored nodes."
)
_KEYS_UNCHECKED = ("saved keys", "not checked: pass them with --keep")
# Lines that no longer matter once the restore is approved.
_FOR_CHECKS = (_KEYS_UNCHECKED, ("private keys", "none"))
_LONG_COPY: Final = (
    "The nodes had not agreed on short logs, so 97 days are copied instead of `keep_days`. To "
    "copy less, interrupt this, and add --short-logs."
)
_LACKS_CHANGE: Final = (
    "The backup's members file lacks membership change {}, which clients need to verify the nodes. "
    "Back up again, or pass a newer file with --members."
)

_Location = Annotated[
    str, typer.Argument(help="Backup directory, or s3://BUCKET/PREFIX.", metavar="BACKUP")
]
_Nodes = Annotated[
    list[Path] | None,
    typer.Argument(
        help="Node directories to rebuild. Each must contain its keys, or have them in "
        "`keep` next to it.",
        metavar="[NODE]...",
    ),
]
_Signed = Annotated[
    list[Path] | None,
    typer.Option(
        help="Saved receipt or checkpoint file, to check whether the backup contains its "
        "records. Repeatable."
    ),
]
_Decide = Annotated[
    bool,
    typer.Option(
        "--decide",
        help="Sign, as an operator, the decision to continue the ledger from this backup and "
        "discard all later records.",
    ),
]
_Absent = Annotated[
    list[int] | None,
    typer.Option(
        min=1,
        metavar="RAFT_ID",
        help="Node that does not take part, because its keys are lost or it was never installed. "
        "A majority of the voters must take part. Each signer names the same nodes. Repeatable.",
    ),
]
_Replace = Annotated[
    bool,
    typer.Option(
        "--replace",
        help="With --decide, begin a new plan in place of one that differs or is already approved.",
    ),
]
_Ended = Annotated[
    list[Path] | None,
    typer.Option(
        help="Directory of a stopped node to retire permanently. If you pass all nodes, no "
        "records can be lost and --decide is not needed."
    ),
]
_Members = Annotated[
    Path | None,
    typer.Option(
        help="Members file from `tallystick members save`, for checking the --signed files and "
        "the absent nodes. Default: the one in the backup."
    ),
]
_Genesis = Annotated[
    Path | None, typer.Option(help="Trusted genesis file. Default: the one in the backup.")
]
_Kept = Annotated[
    list[Path] | None,
    typer.Option(
        "--keep",
        help="Key backup, or a directory of key backups, to check against the backup. If the "
        "restore needs it, these nodes attest who the operators are, by default those in ./keep. "
        "Repeatable.",
    ),
]

_Full = Annotated[
    bool,
    typer.Option("--full", help="Start an archive at the genesis, instead of a signed snapshot."),
]
_ShortLogs = Annotated[
    bool,
    typer.Option(
        "--short-logs",
        help="Copy only each node's `keep_days`, even if the backup lacks the nodes' agreement "
        "on short logs.",
    ),
]
_Rehearse = Annotated[
    bool,
    typer.Option("--rehearse", help="Write nothing to the backup, not even the restore decision."),
]
_Yes = Annotated[
    bool,
    typer.Option(
        "--yes", "-y", help="Skip the confirmation prompt before discarding later records."
    ),
]

app = typer.Typer(help="Verify a backup, or restore the ledger from it.")


@app.command()
def restore(
    options: Options,
    directory: _Location,
    nodes: _Nodes = None,
    signed: _Signed = None,
    members: _Members = None,
    decide: _Decide = False,
    ended: _Ended = None,
    genesis: _Genesis = None,
    yes: _Yes = False,
    kept: _Kept = None,
    full: _Full = False,
    accept_loss: AcceptLoss = False,
    rehearse: _Rehearse = False,
    absent: _Absent = None,
    replace: _Replace = False,
    short_logs: _ShortLogs = False,
) -> None:
    """Verify a backup and report missing records, or restore the ledger from it.

    Without NODE and --decide, the command only verifies. Exits with code 1 if the backup is
    damaged, or if a key backup given with --keep would not restore its node.
    """
    if rehearse and ended:
        raise InvalidArgument("--ended retires nodes permanently, so it cannot be rehearsed.")
    if absent and ended:
        raise InvalidArgument("--ended needs every node, so no node can be --absent.")
    if replace and not (decide or ended):
        raise InvalidArgument("--replace begins a new plan, so it requires --decide.")
    if Path(directory, CONFIG_FILE).is_file() and Path(directory, DATABASE_DIRECTORY).is_dir():
        raise InvalidArgument(
            f"{directory} is a node's directory.",
            advice=f"Make a backup from it first: `tallystick backup BACKUP --from {directory}`.",
        )
    key = find_key(options.key, options.profile) if decide and options.key else None
    if decide and not (key or ended):
        raise ConfigurationError(
            "--decide requires an operator's key.", advice="Pass the key with -k FILE."
        )
    report = _Report(options, is_sure=yes, creates_nodes=bool(nodes))
    try:
        request = Request(
            nodes=nodes or (),
            operator_key=key,
            absent=frozenset(absent or ()),
            replaces=frozenset(Stage if replace else ()),
            profile=options.profile,
            ended={NodeConfig.load(each).raft_id: each for each in ended or ()},
            signed=signed or (),
            kept=kept or (),
            members=members,
            genesis=None if genesis is None else read_genesis(genesis),
            start=Start.GENESIS if full else Start.SIGNED_SNAPSHOT,
            accepts_loss=accept_loss,
            assumes_short_logs=short_logs,
            is_rehearsal=rehearse,
        )
        with redirect_stdout(sys.stderr):  # the node's code logs to standard output
            outcome = restore_ledger(open_storage(directory), request, report.callbacks)
    except (NodeError, LedgerError, OSError) as error:
        raise CommandFailed(f"{directory}: {error_text(error)}.") from error
    report.print(request, outcome)


class _Report:
    """Collects what the command prints, and asks the operator before it signs."""

    def __init__(self, options: Options, *, is_sure: bool, creates_nodes: bool) -> None:
        """`is_sure` is `--yes`, with which the operator accepts the data loss in advance."""
        self._options, self._is_sure, self._creates_nodes = options, is_sure, creates_nodes
        self._can_ask = not options.as_json and can_ask()
        self._data: dict[str, object] = {}  # the findings for `--json`
        self._facts: list[tuple[str, str]] = []  # the findings as labeled lines of text
        self.callbacks = Callbacks(
            progress=progress,
            on_verified=self._describe,
            on_long_copy=lambda: typer.echo(_LONG_COPY, err=True),
            confirm=self._confirm_data_loss,
        )

    def _describe(self, verified: Verified) -> None:
        surveyed, kept = verified.surveyed, verified.kept_nodes
        self._data, self._facts = data, facts = _describe_data_loss(verified)
        warnings = verified.running.warnings
        if verified.running.ahead:
            warnings.append(advice.save_later_records(verified.plan, self._options.profile))
        data["running_warnings"] = warnings
        facts += [("warning", each) for each in (*warnings, *verified.doubts)]
        describe_damage(surveyed, data, facts)
        if surveyed.backup.contents.epoch is not None:
            describe_trust(surveyed.start, data, facts)
            describe_unread(surveyed, verified.unread_epochs, data, facts)
        valid = f"valid for {counted(len(kept), 'node')}: {', '.join(map(str, kept))}"
        if kept or not self._creates_nodes:  # creating a node checks its keys
            facts.append(("saved keys", valid) if kept else _KEYS_UNCHECKED)
        if verified.history.newest.number < (number := verified.plan.facts.membership.number):
            facts.append(("warning", _LACKS_CHANGE.format(number)))

    def _with_plan(
        self, verified: Verified, plan: Plan, *, is_brief: bool = False
    ) -> tuple[dict[str, object], Lines]:
        data, facts = describe_plan(plan, is_brief=is_brief)
        if plan.decision and (replaced := describe_replacement(verified.plan, plan)):
            facts.append(("replaces", replaced))
        found = [each for each in self._facts if not (is_brief and each in _FOR_CHECKS)]
        return self._data | data, found + facts

    def _confirm_data_loss(self, verified: Verified, plan: Plan) -> None:
        """Asks the operator to confirm the data loss, unless `--yes` was given.

        Raises:
            InvalidArgument: There is no terminal to ask on, and `--yes` was not given.
            typer.Abort: The operator declined.
        """
        if self._is_sure:
            return
        end, last = plan.facts.end, plan.facts.end.last_sequence
        if not self._options.as_json:
            for label, value in self._with_plan(verified, plan)[1]:
                typer.echo(f"{label}  {for_terminal(value)}", err=True)
        if not self._can_ask:
            raise InvalidArgument(
                f"Restoring would permanently discard everything after record {last:,}.",
                advice="To confirm, add --yes.",
            )
        known = ""
        if plan.later_end:
            known = f", {counted(plan.later_end.size - end.size, 'envelope')} at least"
        if ahead := verified.running.ahead:
            reported = max(each.next_sequence for each in ahead) - 1 - last
            known += f", although a running node reports {counted(reported, 'later record')}"
        typer.confirm(f"Discard everything after record {last:,}{known}?", abort=True, err=True)

    def print(self, request: Request, outcome: Outcome) -> None:
        plan = outcome.plan
        is_brief = not request.is_check and plan.stage in {Stage.CREATING, Stage.CREATED}
        data, facts = self._with_plan(outcome.verified, plan, is_brief=is_brief)
        facts += [("attested", f"by node {each}") for each in outcome.attested_by]
        summary = _describe_state(request, outcome)
        if created := outcome.created:
            if outcome.verified.surveyed.backup.contents.epoch:
                facts += [(f"node {x}", _describe_start(y)) for x, y in created.starts.items()]
            facts += [("warning", _USED_DECISION)] if created.is_repeated else []
            count = counted(len(created.starts), "node")
            summary = f"Restored {count}. {advice.next_step(plan)}"
            facts += [] if outcome.is_recorded else [("warning", _UNRECORDED)]
            data["recorded"] = outcome.is_recorded and not request.is_rehearsal
            data["warnings"] = created.problems
            summary += f" But first: {' '.join(created.problems)}" if created.problems else ""
        if request.is_rehearsal:
            facts.append(("rehearsal", "nothing was written to the backup"))
        elif created:
            profile = replace_lost_profile(request.nodes[0], request.profile, request.operator_key)
            data["profile"] = profile and str(profile)
            facts += profile_facts(profile)
        self._options.report(data, summary, facts)


def _describe_start(epoch: int | None) -> str:
    if epoch is None:
        return "was restored by an earlier run"
    return f"starts at the snapshot of epoch {epoch:,}" if epoch else "starts at the genesis"


def _describe_data_loss(verified: Verified) -> tuple[dict[str, object], Lines]:
    """Describes the backup, and the records that it lacks according to users, signers or nodes."""
    found, lost, later = verified.surveyed.backup, verified.lost, verified.plan.later_end
    data, facts = describe_backup(found)
    size, last = found.contents.tree.size, found.contents.next_sequence - 1
    data["missing"] = missing = [
        {"file": each.name, "envelopes": each.size - size, "sequence": each.sequence}
        for each in lost
    ]
    for each in lost:
        if each.leaf_index >= size:
            facts.append(("missing", f"record {each.sequence:,}, of {each.name}"))
        else:
            after = f"{counted(each.size - size, 'envelope')} after record {last:,}"
            facts.append(("missing", f"{after}, according to {each.name}"))
    if later and (noted := describe_later_end(verified.plan)):
        envelopes, sequence = later.size - size, later.last_sequence
        missing.append({"file": RESTORED_FILE, "envelopes": envelopes, "sequence": sequence})
        facts.append(("missing", noted))
    for node in verified.running.ahead:
        name, sequence = f"node {node.raft_id} at {node.address}", node.next_sequence - 1
        envelopes = max(0, node.tree_size - size)
        missing.append({"file": name, "envelopes": envelopes, "sequence": sequence})
        records = f"{counted(sequence - last, 'record')}, {last + 1:,} to {sequence:,}"
        facts.append(("missing", f"{records}, according to the running {name} (not proved)"))
    if not missing:
        facts.append(("missing", "nothing, according to the files provided"))
    return data, facts


def _describe_state(request: Request, outcome: Outcome) -> str:
    backup = outcome.verified.surveyed.backup
    cluster = None if request.is_rehearsal else _find_cluster(request.profile, backup.genesis)
    if request.signs:
        return advice.after_signing(outcome.verified.plan, outcome.plan, cluster)
    return f"{describe_extent(backup)}. {advice.summary(outcome.plan, cluster)}"


def _find_cluster(profile: Path | None, genesis: Genesis) -> Path | None:
    """Returns the profile's directory, if it is a local cluster of this ledger."""
    with suppress(ConfigurationError, OSError):  # a restore needs no profile
        found = find_profile(profile)
        if found and found.with_name(CLUSTER_FILE).exists():
            is_same = found.with_name(GENESIS_FILE).read_bytes() == genesis.encode()
            return found.parent if is_same else None
    return None
