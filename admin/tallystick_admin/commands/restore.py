"""`tallystick restore`: verifies a backup and rebuilds nodes from it.

A restore has three steps, and each one verifies the backup first: inspect it, have the
operators sign a restore decision, and rebuild the nodes. The decision is stored in the backup
(`RESTORED`), so that every machine starts from the same one. Its age is measured when the command
starts, because verifying a large backup can take longer than a decision is valid.
"""

import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.cli.support.formatting import counted
from tallystick.cli.support.genesis_file import read_genesis
from tallystick.cli.support.options import Options
from tallystick.cli.support.output import CommandFailed
from tallystick.errors import InvalidArgument
from tallystick.texts.escaping import for_terminal
from tallystick.texts.members_files import read_given
from tallystick_admin.backup_locations import open_storage, read_members
from tallystick_admin.commands.audit_start import describe_trust
from tallystick_admin.commands.backup import AcceptLoss, describe_backup, describe_extent
from tallystick_admin.commands.error_conversion import error_text
from tallystick_admin.commands.progress import progress
from tallystick_admin.local_cluster import find_local_cluster
from tallystick_admin.restore.damage import (
    describe_damage,
    needed_days,
    needs_consent,
    request_for_consent,
    require_intact,
    require_intact_tail,
    require_signed_end,
)
from tallystick_admin.restore.decisions import (
    Decisions,
    Missing,
    is_here,
    is_open,
    stored_decisions,
)
from tallystick_admin.restore.key_backups import check_key_backups, key_backups_in, key_problems
from tallystick_admin.restore.signatures import (
    UPGRADE_FIRST,
    describe_missing,
    describe_signatories,
    next_command,
    request_for_signatures,
)
from tallystick_admin.restore.signer import read_operator_key
from tallystick_admin.signed_files import read_signed, signed_roots
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.restore import (
    ProvedDecision,
    Restoration,
    check_all_signatures,
    sign,
)
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.admin.audit import AuditResult
from tallystick_node.admin.key_backup import KEEP_DIRECTORY, key_backup_path, restore_missing_files
from tallystick_node.backups.check import audit_backup
from tallystick_node.backups.files import Backup, DamagedBackupError
from tallystick_node.backups.final_backup import append_newest_log, retire_nodes_and_sign
from tallystick_node.backups.missing_records import SignedTreeHead, find_missing, split_discarded
from tallystick_node.backups.restore import check_directory, is_restored, restore_node
from tallystick_node.backups.used_decisions import record_restored_nodes, restored_nodes
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.consensus.stale_replica import LogEnd
from tallystick_node.errors import ArchiveUnavailableError, NodeError
from tallystick_node.object_store.storage import Storage, StorageError
from tallystick_node.peers.identity import DATABASE_DIRECTORY
from tallystick_node.process_setup import processor_count
from tallystick_node.salvage.survey import Scope, Start, Survey, survey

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
    with _failures_of(directory):
        _Restore(
            options=options,
            storage=open_storage(directory),
            nodes=nodes or (),
            signed=signed or (),
            kept=kept or (),
            ended={NodeConfig.load(each).raft_id: each for each in ended or ()},
            members=members,
            genesis=None if genesis is None else read_genesis(genesis),
            start=Start.GENESIS if full else Start.SIGNED_SNAPSHOT,
            decides=decide,
            is_sure=yes,
            accepts_loss=accept_loss,
            is_rehearsal=rehearse,
            now_ns=time.time_ns(),
        ).run()


@dataclass(frozen=True, kw_only=True)
class _Restore:
    """One run of the command, with its arguments."""

    options: Options
    storage: Storage
    nodes: Sequence[Path]
    signed: Sequence[Path]
    kept: Sequence[Path]
    ended: Mapping[int, Path]
    members: Path | None
    genesis: Genesis | None
    start: Start
    decides: bool
    is_sure: bool
    accepts_loss: bool
    is_rehearsal: bool
    now_ns: int

    @property
    def _is_check(self) -> bool:
        return not (self.nodes or self.decides or self.ended)

    def run(self) -> None:
        ends = self._append_ended_log()
        if self._is_check:
            read_days = needed_days(self.kept)
        elif self.accepts_loss:  # finds the same losses as the request for consent did
            read_days = None
        else:  # creating a node verifies the older files that it needs
            read_days = 0
        try:
            self._attempt(read_days, ends)
        except (DamagedBackupError, ArchiveUnavailableError):
            self._attempt(None, ends)

    def _append_ended_log(self) -> dict[int, LogEnd]:
        if not self.ended:
            return {}
        try:
            return append_newest_log(Backup(self.storage), self.ended, threads=processor_count())
        except DamagedBackupError as error:
            advice = f"The nodes are stopped, so add --from {min(self.ended.values())} to that."
            raise CommandFailed(f"{self.storage}: {error}.", advice=advice) from error

    def _attempt(self, read_days: int | None, ends: Mapping[int, LogEnd]) -> None:
        with ExitStack() as stack:
            with progress("reading the backup") as advance:
                scope = Scope(
                    self.start,
                    read_days,
                    keeps_tail=not (self._is_check or self.ended),
                    genesis=self.genesis,
                    read_members=self._given_members,
                    on_epoch=advance,
                )
                surveyed = stack.enter_context(survey(self.storage, scope))
            if self._is_check:
                require_intact(surveyed)
                require_intact_tail(surveyed, scope)
            elif self.accepts_loss:
                surveyed.declare_losses()
            elif needs_consent(surveyed, needed_days(self.nodes)):
                if read_days == 0:  # ask only once all losses are known
                    raise DamagedBackupError(surveyed.losses[0])
                raise request_for_consent(surveyed)
            self._verify_and_restore(surveyed, ends)

    def _given_members(self, genesis: Genesis) -> MembersFile | None:
        return read_given(self.members, genesis)[0] if self.members else None

    def _verify_and_restore(self, surveyed: Survey, ends: Mapping[int, LogEnd]) -> None:
        found, now_ns, options = surveyed.backup, self.now_ns, self.options
        notes = stored_decisions(found, now_ns)
        if self.nodes and not (self.ended or self.decides):
            _require_current(found, notes, now_ns)
        decided = [Restoration.parse(note.text) for note in notes]
        before = [each for each in decided if each.size < found.contents.tree.size]
        members = self._given_members(found.genesis) or read_members(found, found.genesis)[0]
        history = History.kept(members)
        shown, excused = split_discarded(read_signed(self.signed, history), before)
        audited = _check(found, shown, decided, surveyed.start.epoch)
        lost = find_missing(found.contents.tree.size, shown)
        not_before_s = max((each.at_s + 1 for each in lost), default=0)
        decisions = Decisions(found, notes, audited.offices, now_ns, not_before_s)
        doubts = decisions.check(history, is_doubted=bool(excused))
        if self._is_check:
            require_signed_end(surveyed, decisions)
        elif not (self.ended or self.decides):
            _require_current(found, decisions.notes, now_ns)
        data, facts = _describe_data_loss(found, lost)
        facts += [("warning", each) for each in doubts]
        describe_damage(surveyed, data, facts)
        if found.contents.epoch is not None:
            describe_trust(surveyed.start, data, facts)
        facts.append(("saved keys", check_key_backups(found, self.kept)))
        describe_signatories(decisions, history, data, facts)
        if self.ended or self.decides:
            self._decide(found, decisions, lost, ends, facts)
        if not self._is_check:
            self._save_decision(surveyed, decisions, data, facts)
        summary = _describe_state(found, decisions.missing)
        if self.nodes:
            if missing := decisions.missing:
                raise request_for_signatures(found, missing)
            check_all_signatures(decisions.notes, found.genesis)
            facts += _rebuild_nodes(found, decisions.notes, self.nodes, surveyed.start.epoch)
            with suppress(OSError, StorageError):  # creating nodes needs only read access
                self._commit(surveyed)
            count = counted(len(self.nodes), "node")
            summary = f"Restored {count}. Start them once all nodes are restored."
            data["warnings"] = warnings = key_problems(found, self.nodes)
            summary += f" But first: {' '.join(warnings)}" if warnings else ""
        if self.is_rehearsal:
            facts.append(("rehearsal", "nothing was written to the backup"))
        options.report(data, summary, facts)

    def _decide(
        self,
        found: Backup,
        decisions: Decisions,
        lost: Sequence[SignedTreeHead],
        ends: Mapping[int, LogEnd],
        facts: Sequence[tuple[str, str]],
    ) -> None:
        """Signs the open restore decision, or a new one, as an operator or with all nodes."""
        if self.ended:
            decisions.begin(is_another=False)
            decisions.add(retire_nodes_and_sign(decisions.notes[-1].text, found, self.ended, ends))
            return
        operators = decisions.present.operators
        key = read_operator_key(found, operators, self.options)
        is_another = _is_used(found, decisions.notes, self.nodes, self.now_ns)
        if decisions.would_need_proof(key.public_key, is_another=is_another):
            typer.echo(UPGRADE_FIRST, err=True)
        _confirm_data_loss(found, lost, facts, is_sure=self.is_sure, as_json=self.options.as_json)
        decisions.begin(is_another=is_another)
        decisions.add(sign(decisions.notes[-1].text, found.genesis, key, operators))

    def _save_decision(
        self,
        surveyed: Survey,
        decisions: Decisions,
        data: dict[str, object],
        facts: list[tuple[str, str]],
    ) -> None:
        """Signs the decision's proof with the node keys at hand, and stores any change."""
        missing, has_signed = decisions.missing, bool(self.ended or self.decides)
        if not has_signed and (missing is None or missing.operators):
            return
        before, needs_proof = decisions.notes, decisions.needs_proof
        if needs_proof and not has_signed:
            typer.echo(UPGRADE_FIRST, err=True)
        data["needs_upgrade"] = needs_proof or any(
            isinstance(x, ProvedDecision) for x in before[:-1]
        )
        own = [*self.nodes, *map(key_backup_path, self.nodes)]
        for path in self.kept or [Path(KEEP_DIRECTORY)]:
            own += [path, *key_backups_in(path)]
        facts += [("attested", f"by node {each}") for each in decisions.complete_proof(own)]
        if has_signed or decisions.notes != before:
            surveyed.backup.write_restorations(decisions.notes)
            if has_signed or decisions.missing:  # or else it is stored after the nodes
                self._commit(surveyed)

    def _commit(self, surveyed: Survey) -> None:
        if not self.is_rehearsal:
            surveyed.files.commit()


@contextmanager
def _failures_of(directory: str) -> Iterator[None]:
    try:
        yield
    except (NodeError, LedgerError, OSError) as error:
        raise CommandFailed(f"{directory}: {error_text(error)}.") from error


def _check(
    found: Backup, shown: Sequence[SignedTreeHead], decisions: Sequence[Restoration], start: int
) -> AuditResult:
    """Audits the backup after epoch `start`, against its own checkpoint and the given signed files.

    Raises:
        NodeError: The backup is corrupt or violates the rules.
    """
    tree = found.contents.tree
    if not tree.size:
        raise InvalidArgument("This backup is empty.")
    found.signed_checkpoint()
    roots = {tree.size: tree.root()} | signed_roots(x for x in shown if x.size <= tree.size)
    first, end = found.epochs.summary(start).next_sequence, found.contents.next_sequence
    with progress("checking the log") as advance:
        return audit_backup(
            found,
            found.genesis,
            start,
            signed=roots,
            decisions=decisions,
            threads=processor_count(),
            on_applied=lambda _, applied: advance(applied.first_sequence - first, end - first),
        )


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


def _confirm_data_loss(
    found: Backup,
    lost: Sequence[SignedTreeHead],
    facts: Sequence[tuple[str, str]],
    *,
    is_sure: bool,
    as_json: bool,
) -> None:
    """Asks the operator to confirm the data loss, unless `--yes` was given.

    Raises:
        InvalidArgument: There is no terminal to ask on, and `--yes` was not given.
        typer.Abort: The operator declined.
    """
    if is_sure:
        return
    last = found.contents.next_sequence - 1
    if as_json or not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise InvalidArgument(
            f"Restoring would permanently discard everything after record {last:,}.",
            advice="To confirm, add --yes.",
        )
    for label, value in facts:
        typer.echo(f"{label}  {for_terminal(value)}", err=True)
    known = ""
    if lost:
        known = f", {counted(lost[-1].size - found.contents.tree.size, 'envelope')} at least"
    typer.confirm(f"Discard everything after record {last:,}{known}?", abort=True, err=True)


def _is_used(
    found: Backup, notes: Sequence[Note], directories: Sequence[Path], now_ns: int
) -> bool:
    """Returns whether an operator starts another restore, instead of continuing the open one."""
    if not notes or not is_open(found, notes[-1], now_ns):
        return False
    restored = restored_nodes(found, notes[-1])
    if not restored:
        return False
    return not directories or not restored.isdisjoint(_check_directories(found, notes, directories))


def _check_directories(
    found: Backup, notes: Sequence[Note], directories: Sequence[Path]
) -> list[int]:
    """Completes and checks the directories of the nodes to create, and returns their Raft IDs."""
    for directory in directories:
        if (copy := key_backup_path(directory)).is_dir():
            restore_missing_files(copy, directory)
    raft_ids = [NodeConfig.load(directory).raft_id for directory in directories]
    used = restored_nodes(found, notes[-1])
    for directory, raft_id in zip(directories, raft_ids, strict=True):
        # An interrupted run may have finished some of its nodes, but has not recorded them.
        if raft_id in used or not is_restored(directory, notes):
            check_directory(directory, found, raft_id)
    return raft_ids


def _require_current(found: Backup, notes: Sequence[Note], now_ns: int) -> None:
    """Raises `InvalidArgument` unless the backup's end has an unexpired restore decision."""
    if not notes or not is_here(found, notes[-1]):
        raise InvalidArgument(
            "The operators have not signed a decision to restore the ledger from this backup.",
            advice="An operator must run the command with --decide.",
        )
    if not is_open(found, notes[-1], now_ns):
        raise InvalidArgument(
            "The restore decision is more than three days old. If the ledger has advanced since, "
            "these nodes would lose the newer records.",
            advice="To recover individual nodes, use `tallystick node recover`. If a majority "
            "was lost again, sign a new decision with --decide.",
        )


def _rebuild_nodes(
    found: Backup, notes: Sequence[Note], directories: Sequence[Path], snapshot: int
) -> list[tuple[str, str]]:
    """Rebuilds each node directory from the backup, and returns report lines for an archive.

    All directories are checked first, so that none is written if one is unusable.
    """
    used = restored_nodes(found, notes[-1])
    raft_ids = _check_directories(found, notes, directories)
    is_repeated = not used.isdisjoint(raft_ids)
    facts, end = [], found.contents.next_sequence
    for directory, raft_id in zip(directories, raft_ids, strict=True):
        if is_restored(directory, notes):
            facts.append((f"node {raft_id}", "was restored by an earlier run"))
            continue
        # The node's code logs to standard output, which is for the report.
        with redirect_stdout(sys.stderr), progress(f"restoring node {raft_id}") as advance:
            epoch = restore_node(
                directory,
                found,
                raft_id,
                notes,
                lambda sequence: advance(sequence, end),
                snapshot=snapshot,
                on_downloaded=advance,
            )
        start = f"the snapshot of epoch {epoch:,}" if epoch else "the genesis"
        facts.append((f"node {raft_id}", f"starts at {start}"))
    if local := find_local_cluster(directories[0]):
        local.sync_after_restore(found)
    record_restored_nodes(found, notes[-1], raft_ids)
    facts = facts if found.contents.epoch else []
    return [*facts, ("warning", _USED_DECISION)] if is_repeated else facts
