"""Verifies a backup, signs the restore decision, and creates the nodes.

Each of the three steps verifies the backup first, so different people can run them. The decision
is stored in the backup (`RESTORED`), so that every machine starts from the same one. Its age is
measured at the start, because verifying a large backup can take longer than a decision is valid.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from tallystick.cli.support.output import CommandFailed
from tallystick.errors import InvalidArgument
from tallystick.texts.members_files import read_given
from tallystick_admin.backup_locations import read_members
from tallystick_admin.restore import damage
from tallystick_admin.restore.decisions import (
    Decisions,
    Missing,
    is_here,
    is_open,
    stored_decisions,
)
from tallystick_admin.restore.key_backups import check_key_backups, key_backups_in
from tallystick_admin.restore.nodes import CreatedNodes, Progress, create_nodes, is_used
from tallystick_admin.restore.signatures import request_for_signatures
from tallystick_admin.restore.signer import read_operator_key
from tallystick_admin.signed_files import read_signed, signed_roots
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.restore import (
    ProvedDecision,
    Restoration,
    check_all_signatures,
    sign,
)
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.admin.key_backup import KEEP_DIRECTORY, key_backup_path
from tallystick_node.admin.offices import Offices
from tallystick_node.backups.check import audit_backup
from tallystick_node.backups.files import Backup, DamagedBackupError
from tallystick_node.backups.final_backup import append_newest_log, retire_nodes_and_sign
from tallystick_node.backups.missing_records import SignedTreeHead, find_missing, split_discarded
from tallystick_node.consensus.stale_replica import LogEnd
from tallystick_node.errors import ArchiveUnavailableError
from tallystick_node.object_store.storage import Storage, StorageError
from tallystick_node.process_setup import processor_count
from tallystick_node.salvage.survey import Scope, Start, Survey, survey


@dataclass(frozen=True, kw_only=True)
class Request:
    """What to do with a backup. By default, it is only verified.

    Attributes:
        nodes: The directories of the nodes to create.
        operator_key: The key file with which to sign the decision.
        profile: The client profile through which to look for running nodes before signing.
        ended: The directories of all stopped nodes, by Raft ID, to sign with them instead.
        signed: Receipts and checkpoints that the backup should contain.
        kept: Key backups to check, or directories of them. Their nodes sign an operator proof.
        members: A members file to use besides the backup's.
        genesis: A trusted genesis to use instead of the backup's.
        accepts_loss: Whether to go on although damage has lost records.
        is_rehearsal: Whether to leave the backup unchanged.
    """

    nodes: Sequence[Path] = ()
    operator_key: Path | None = None
    profile: Path | None = None
    ended: Mapping[int, Path] = field(default_factory=dict)
    signed: Sequence[Path] = ()
    kept: Sequence[Path] = ()
    members: Path | None = None
    genesis: Genesis | None = None
    start: Start = Start.SIGNED_SNAPSHOT
    accepts_loss: bool = False
    is_rehearsal: bool = False

    @property
    def signs(self) -> bool:
        return bool(self.operator_key or self.ended)

    @property
    def is_check(self) -> bool:
        return not (self.nodes or self.signs)


@dataclass(frozen=True, slots=True)
class Verified:
    """A backup that has passed its audit. Its files can be read only during the restore.

    Attributes:
        lost: The signed files that lie beyond the backup's end.
        kept_nodes: The Raft IDs of the valid key backups.
        doubts: Warnings about earlier decisions.
    """

    surveyed: Survey
    history: History
    decisions: Decisions
    lost: Sequence[SignedTreeHead]
    kept_nodes: Sequence[int]
    doubts: Sequence[str]


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a restore has done.

    Attributes:
        missing: The signatures that the decision lacks, or None if the backup's end has none.
        needs_upgrade: Whether a decision needs an operator proof, or None if none was examined.
        attested_by: The nodes that have signed the operator proof in this run.
    """

    backup: Backup
    missing: Missing | None
    needs_upgrade: bool | None = None
    attested_by: Sequence[int] = ()
    created: CreatedNodes | None = None


@dataclass(frozen=True, kw_only=True)
class Callbacks:
    """How a restore reports to its caller. Any callback may raise to stop it.

    Attributes:
        on_verified: Called before anything is signed, and again if damage turns up later.
        on_upgrade_needed: Called before an operator proof becomes necessary, or is used.
        confirm: Called just before the operator signs.
    """

    progress: Progress = lambda _: nullcontext(lambda _, __: None)
    on_verified: Callable[[Verified], None] = lambda _: None
    on_upgrade_needed: Callable[[], None] = lambda: None
    confirm: Callable[[Verified], None] = lambda _: None


def restore_ledger(storage: Storage, request: Request, callbacks: Callbacks) -> Outcome:
    """Verifies a backup, and then signs and creates nodes as far as `request` asks.

    Raises:
        InvalidArgument: A key may not sign, or nodes are requested without a complete decision.
        CommandFailed: The backup or a key backup is damaged.
        NodeError, LedgerError, OSError: A file is invalid, or cannot be read or written.
    """
    return _Restore(storage, request, callbacks).run()


class _Restore:
    def __init__(self, storage: Storage, request: Request, callbacks: Callbacks) -> None:
        self._storage, self._request, self._callbacks = storage, request, callbacks
        self._now_ns = time.time_ns()

    def run(self) -> Outcome:
        ends = self._append_ended_log()
        if self._request.is_check:
            read_days = damage.needed_days(self._request.kept)
        elif self._request.accepts_loss:  # finds the same losses as the request for consent did
            read_days = None
        else:  # creating a node verifies the older files that it needs
            read_days = 0
        try:
            return self._attempt(read_days, ends)
        except (DamagedBackupError, ArchiveUnavailableError):
            return self._attempt(None, ends)

    def _append_ended_log(self) -> dict[int, LogEnd]:
        if not (ended := self._request.ended):
            return {}
        try:
            return append_newest_log(Backup(self._storage), ended, threads=processor_count())
        except DamagedBackupError as error:
            advice = f"The nodes are stopped, so add --from {min(ended.values())} to that."
            raise CommandFailed(f"{self._storage}: {error}.", advice=advice) from error

    def _attempt(self, read_days: int | None, ends: Mapping[int, LogEnd]) -> Outcome:
        request = self._request
        with ExitStack() as stack:
            with self._callbacks.progress("reading the backup") as advance:
                scope = Scope(
                    request.start,
                    read_days,
                    keeps_tail=not (request.is_check or request.ended),
                    genesis=request.genesis,
                    read_members=self._given_members,
                    on_epoch=advance,
                )
                surveyed = stack.enter_context(survey(self._storage, scope))
            if request.is_check:
                damage.require_intact(surveyed)
                damage.require_intact_tail(surveyed, scope)
            elif request.accepts_loss:
                surveyed.declare_losses()
            elif damage.needs_consent(surveyed, damage.needed_days(request.nodes)):
                if read_days == 0:  # ask only once all losses are known
                    raise DamagedBackupError(surveyed.losses[0])
                raise damage.request_for_consent(surveyed)
            verified = self._verify(surveyed)
            self._callbacks.on_verified(verified)
            if request.is_check:
                return Outcome(surveyed.backup, verified.decisions.missing)
            self._sign(verified, ends)
            outcome = self._save_decision(surveyed, verified.decisions)
            if not request.nodes:
                return outcome
            return replace(outcome, created=self._create_nodes(surveyed, verified.decisions))

    def _given_members(self, genesis: Genesis) -> MembersFile | None:
        return read_given(self._request.members, genesis)[0] if self._request.members else None

    def _verify(self, surveyed: Survey) -> Verified:
        found, request = surveyed.backup, self._request
        notes = stored_decisions(found, self._now_ns)
        self._require_current(found, notes)  # before the audit, which takes long
        decided = [Restoration.parse(note.text) for note in notes]
        before = [each for each in decided if each.size < found.contents.tree.size]
        members = self._given_members(found.genesis) or read_members(found, found.genesis)[0]
        history = History.kept(members)
        shown, excused = split_discarded(read_signed(request.signed, history), before)
        offices = self._audit(found, shown, decided, surveyed.start.epoch)
        lost = find_missing(found.contents.tree.size, shown)
        not_before_s = max((each.at_s + 1 for each in lost), default=0)
        decisions = Decisions(found, notes, offices, self._now_ns, not_before_s)
        doubts = decisions.check(history, is_doubted=bool(excused))
        self._require_current(found, decisions.notes)
        if request.is_check:
            damage.require_signed_end(surveyed, decisions)
        kept_nodes = check_key_backups(found, request.kept)
        return Verified(surveyed, history, decisions, lost, kept_nodes, doubts)

    def _audit(
        self,
        found: Backup,
        shown: Sequence[SignedTreeHead],
        decided: Sequence[Restoration],
        start: int,
    ) -> Offices:
        """Audits the backup after epoch `start`, against its checkpoint and the signed files."""
        tree = found.contents.tree
        if not tree.size:
            raise InvalidArgument("This backup is empty.")
        found.signed_checkpoint()
        roots = {tree.size: tree.root()} | signed_roots(x for x in shown if x.size <= tree.size)
        first, end = found.epochs.summary(start).next_sequence, found.contents.next_sequence
        with self._callbacks.progress("checking the log") as advance:
            return audit_backup(
                found,
                found.genesis,
                start,
                signed=roots,
                decisions=decided,
                threads=processor_count(),
                on_applied=lambda _, applied: advance(applied.first_sequence - first, end - first),
            ).offices

    def _require_current(self, found: Backup, notes: Sequence[Note]) -> None:
        """Raises `InvalidArgument` if nodes are to be created without an unexpired decision."""
        if self._request.signs or self._request.is_check:
            return
        if not notes or not is_here(found, notes[-1]):
            raise InvalidArgument(
                "The operators have not signed a decision to restore the ledger from this backup.",
                advice="An operator must run the command with --decide.",
            )
        if not is_open(found, notes[-1], self._now_ns):
            raise InvalidArgument(
                "The restore decision is more than three days old. If the ledger has advanced "
                "since, these nodes would lose the newer records.",
                advice="To recover individual nodes, use `tallystick node recover`. If a majority "
                "was lost again, sign a new decision with --decide.",
            )

    def _sign(self, verified: Verified, ends: Mapping[int, LogEnd]) -> None:
        """Signs the open restore decision, or a new one, with all nodes or as an operator."""
        found, decisions, request = verified.surveyed.backup, verified.decisions, self._request
        if request.ended:
            decisions.begin(is_another=False)
            decisions.add(
                retire_nodes_and_sign(decisions.notes[-1].text, found, request.ended, ends)
            )
        elif request.operator_key:
            notes, operators = decisions.notes, decisions.present.operators
            key = read_operator_key(found, operators, request.operator_key, request.profile)
            has_open = bool(notes) and is_open(found, notes[-1], self._now_ns)
            is_another = has_open and is_used(found, notes, request.nodes)
            if decisions.would_need_proof(key.public_key, is_another=is_another):
                self._callbacks.on_upgrade_needed()
            self._callbacks.confirm(verified)
            decisions.begin(is_another=is_another)
            decisions.add(sign(decisions.notes[-1].text, found.genesis, key, operators))

    def _save_decision(self, surveyed: Survey, decisions: Decisions) -> Outcome:
        """Signs the decision's proof with the node keys at hand, and stores any change."""
        request, missing = self._request, decisions.missing
        if not request.signs and missing and missing.operators:
            return Outcome(surveyed.backup, missing)
        before, needs_proof = decisions.notes, decisions.needs_proof
        if needs_proof and not request.signs:
            self._callbacks.on_upgrade_needed()
        own = [*request.nodes, *map(key_backup_path, request.nodes)]
        for path in request.kept or [Path(KEEP_DIRECTORY)]:
            own += [path, *key_backups_in(path)]
        attested_by = decisions.complete_proof(own)
        if request.signs or decisions.notes != before:
            surveyed.backup.write_restorations(decisions.notes)
            if request.signs or decisions.missing:  # or else it is stored after the nodes
                self._commit(surveyed)
        needs_upgrade = needs_proof or any(isinstance(x, ProvedDecision) for x in before[:-1])
        return Outcome(surveyed.backup, decisions.missing, needs_upgrade, attested_by)

    def _create_nodes(self, surveyed: Survey, decisions: Decisions) -> CreatedNodes:
        found, directories = surveyed.backup, self._request.nodes
        if missing := decisions.missing:
            raise request_for_signatures(found, missing)
        check_all_signatures(decisions.notes, found.genesis)
        progress = self._callbacks.progress
        created = create_nodes(found, decisions.notes, directories, surveyed.start.epoch, progress)
        with suppress(OSError, StorageError):  # creating nodes needs only read access
            self._commit(surveyed)
        return created

    def _commit(self, surveyed: Survey) -> None:
        if not self._request.is_rehearsal:
            surveyed.files.commit()
