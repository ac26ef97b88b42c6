"""`tallystick restore`: verifies a backup and rebuilds nodes from it."""

import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.cli.support.formatting import counted
from tallystick.cli.support.genesis_file import read_genesis
from tallystick.cli.support.options import Options
from tallystick.cli.support.output import CommandFailed
from tallystick.cli.support.progress import progress
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.profile import find_key
from tallystick.texts.escaping import for_terminal
from tallystick_admin.backup_locations import open_storage
from tallystick_admin.commands.audit_start import describe_trust
from tallystick_admin.commands.backup import AcceptLoss, describe_backup, describe_extent
from tallystick_admin.commands.error_conversion import error_text
from tallystick_admin.restore.damage import (
    describe_damage,
)
from tallystick_admin.restore.decisions import (
    Missing,
)
from tallystick_admin.restore.ledger import Callbacks, Outcome, Request, Verified, restore_ledger
from tallystick_admin.restore.signatures import (
    UPGRADE_FIRST,
    describe_missing,
    describe_signatories,
    next_command,
)
from tallystick_ledger.errors import LedgerError
from tallystick_node.backups.files import Backup
from tallystick_node.backups.missing_records import SignedTreeHead
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.errors import NodeError
from tallystick_node.peers.identity import DATABASE_DIRECTORY
from tallystick_node.salvage.survey import Start

_USED_DECISION: Final = (
    "This decision has restored the same node before. If that ledger has run, clients will not "
    "notice this restore: move the new directories aside, and restore all nodes with --decide."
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
        help="Members file from `tallystick members save`, for checking the --signed files. "
        "Default: the one in the backup."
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
) -> None:
    """Verify a backup and report missing records, or restore the ledger from it.

    Without NODE and --decide, the command only verifies. Exits with code 1 if the backup is
    damaged, or if a key backup given with --keep would not restore its node.
    """
    if rehearse and ended:
        raise InvalidArgument("--ended retires nodes permanently, so it cannot be rehearsed.")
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
    report = _Report(options, is_sure=yes)
    try:
        request = Request(
            nodes=nodes or (),
            operator_key=key,
            profile=options.profile,
            ended={NodeConfig.load(each).raft_id: each for each in ended or ()},
            signed=signed or (),
            kept=kept or (),
            members=members,
            genesis=None if genesis is None else read_genesis(genesis),
            start=Start.GENESIS if full else Start.SIGNED_SNAPSHOT,
            accepts_loss=accept_loss,
            is_rehearsal=rehearse,
        )
        with redirect_stdout(sys.stderr):  # the node's code logs to standard output
            outcome = restore_ledger(open_storage(directory), request, report.callbacks)
    except (NodeError, LedgerError, OSError) as error:
        raise CommandFailed(f"{directory}: {error_text(error)}.") from error
    report.print(outcome, is_rehearsal=rehearse)


class _Report:
    """Collects what the command prints, and asks the operator before it signs."""

    def __init__(self, options: Options, *, is_sure: bool) -> None:
        self._options, self._is_sure = options, is_sure
        self._can_ask = not options.as_json and sys.stdin.isatty() and sys.stdout.isatty()
        self._data: dict[str, object] = {}
        self._facts: list[tuple[str, str]] = []
        self.callbacks = Callbacks(
            progress=progress,
            on_verified=self._describe,
            on_upgrade_needed=lambda: typer.echo(UPGRADE_FIRST, err=True),
            confirm=self._confirm_data_loss,
        )

    def _describe(self, verified: Verified) -> None:
        surveyed, kept = verified.surveyed, verified.kept_nodes
        self._data, self._facts = data, facts = _describe_data_loss(surveyed.backup, verified.lost)
        facts += [("warning", each) for each in verified.doubts]
        describe_damage(surveyed, data, facts)
        if surveyed.backup.contents.epoch is not None:
            describe_trust(surveyed.start, data, facts)
        valid = f"valid for {counted(len(kept), 'node')}: {', '.join(map(str, kept))}"
        facts.append(("saved keys", valid if kept else "not checked: pass them with --keep"))
        describe_signatories(verified.decisions, verified.history, data, facts)

    def _confirm_data_loss(self, verified: Verified) -> None:
        """Asks the operator to confirm the data loss, unless `--yes` was given.

        Raises:
            InvalidArgument: There is no terminal to ask on, and `--yes` was not given.
            typer.Abort: The operator declined.
        """
        if self._is_sure:
            return
        contents, lost = verified.surveyed.backup.contents, verified.lost
        last = contents.next_sequence - 1
        if not self._can_ask:
            raise InvalidArgument(
                f"Restoring would permanently discard everything after record {last:,}.",
                advice="To confirm, add --yes.",
            )
        for label, value in self._facts:
            typer.echo(f"{label}  {for_terminal(value)}", err=True)
        known = ""
        if lost:
            known = f", {counted(lost[-1].size - contents.tree.size, 'envelope')} at least"
        typer.confirm(f"Discard everything after record {last:,}{known}?", abort=True, err=True)

    def print(self, outcome: Outcome, *, is_rehearsal: bool) -> None:
        data, facts = self._data, self._facts
        if outcome.needs_upgrade is not None:
            data["needs_upgrade"] = outcome.needs_upgrade
        facts += [("attested", f"by node {each}") for each in outcome.attested_by]
        summary = _describe_state(outcome.backup, outcome.missing)
        if created := outcome.created:
            if outcome.backup.contents.epoch:
                facts += [(f"node {x}", _describe_start(y)) for x, y in created.starts.items()]
            facts += [("warning", _USED_DECISION)] if created.is_repeated else []
            count = counted(len(created.starts), "node")
            summary = f"Restored {count}. Start them once all nodes are restored."
            data["warnings"] = created.problems
            summary += f" But first: {' '.join(created.problems)}" if created.problems else ""
        if is_rehearsal:
            facts.append(("rehearsal", "nothing was written to the backup"))
        self._options.report(data, summary, facts)


def _describe_start(epoch: int | None) -> str:
    if epoch is None:
        return "was restored by an earlier run"
    return f"starts at the snapshot of epoch {epoch:,}" if epoch else "starts at the genesis"


def _describe_data_loss(
    found: Backup, lost: Sequence[SignedTreeHead]
) -> tuple[dict[str, object], list[tuple[str, str]]]:
    """Describes the backup, and the records that signed receipts or checkpoints prove are missing
    from it.
    """
    data, facts = describe_backup(found)
    size, last = found.contents.tree.size, found.contents.next_sequence - 1
    data["missing"] = [
        {"file": each.name, "envelopes": each.size - size, "sequence": each.sequence}
        for each in lost
    ]
    for each in lost:
        if each.leaf_index >= size:
            facts.append(("missing", f"record {each.sequence:,}, of {each.name}"))
        else:
            after = f"{counted(each.size - size, 'envelope')} after record {last:,}"
            facts.append(("missing", f"{after}, according to {each.name}"))
    if not lost:
        facts.append(("missing", "nothing, according to the files provided"))
    return data, facts


def _describe_state(found: Backup, missing: Missing | None) -> str:
    if missing is None:
        return f"{describe_extent(found)}. Nothing was restored."
    if missing:
        return f"{describe_missing(missing)}: `{next_command(found, missing)}`."
    return (
        f"Restore approved: the ledger continues after record {found.contents.next_sequence - 1:,}."
    )
