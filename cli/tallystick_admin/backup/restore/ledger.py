"""Verifies a backup, signs the restore decision, and creates the nodes.

Each of the three steps verifies the backup first, so different people can run them. The plan
(plan.py) is stored in the backup, so that every machine starts from the same one.
"""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from tallystick.errors import InvalidArgument, TallystickError
from tallystick.keys.keyfile import read_key_file
from tallystick.profile import find_profile, members_path
from tallystick.texts.members_files import read_given
from tallystick_admin.backup.archive.check import audit_backup
from tallystick_admin.backup.archive.files import Backup, BackupError, DamagedBackupError
from tallystick_admin.backup.archive.missing_records import (
    SignedTreeHead,
    find_missing,
    split_discarded,
)
from tallystick_admin.backup.archive.used_decisions import mark_used, restored_nodes
from tallystick_admin.backup.audit.offices import Offices
from tallystick_admin.backup.locations import read_members
from tallystick_admin.backup.restore import advice, damage, steps
from tallystick_admin.backup.restore.decisions import check_decisions
from tallystick_admin.backup.restore.final_backup import append_newest_log, retire_nodes_and_sign
from tallystick_admin.backup.restore.key_backups import (
    check_key_backups,
    cosigner_keys,
    key_backups_in,
)
from tallystick_admin.backup.restore.node_directory import is_restored
from tallystick_admin.backup.restore.nodes import (
    CreatedNodes,
    Progress,
    check_directories,
    create_nodes,
    nodes_beside,
    read_raft_ids,
)
from tallystick_admin.backup.restore.plan import (
    End,
    Facts,
    Plan,
    Stage,
    assess,
    is_open,
    without_abandoned,
)
from tallystick_admin.backup.restore.running_nodes import RunningNodes, find_running_nodes
from tallystick_admin.backup.salvage.survey import Scope, Start, Survey, survey
from tallystick_admin.backup.signed_files import read_signed, signed_roots
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.restore import Restoration, check_all_signatures
from tallystick_ledger.governance.restore_terms import LaterEnd
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.admin.key_backup import KEEP_DIRECTORY, key_backup_path
from tallystick_node.consensus.stale_replica import LogEnd
from tallystick_node.errors import ArchiveUnavailableError
from tallystick_node.object_store.storage import NoConditionalWritesError, Storage, StorageError
from tallystick_node.peers.identity import RESTORED_FILE
from tallystick_node.process_setup import processor_count


@dataclass(frozen=True, kw_only=True)
class Request:
    """What to do with a backup. By default, it is only verified.

    Attributes:
        nodes: The directories of the nodes to create.
        operator_key: The key file with which to sign the decision.
        absent: The Raft IDs of the nodes that do not take part.
        replaces: The stages in which an existing plan gives way to the signer's.
        profile: The client profile through which to look for running nodes before signing.
        ended: The directories of all stopped nodes, by Raft ID, to sign with them instead.
        signed: Receipts and checkpoints that the backup should contain.
        kept: Key backups to check, or directories of them. Their nodes sign an operator proof.
        members: A members file to use besides the backup's.
        genesis: A trusted genesis to use instead of the backup's.
        accepts_loss: Whether to go on although damage has lost records.
        assumes_short_logs: Whether the operator states that all participants support short logs.
        is_rehearsal: Whether to leave the backup unchanged.
    """

    nodes: Sequence[Path] = ()
    operator_key: Path | None = None
    absent: frozenset[int] = frozenset()
    replaces: frozenset[Stage] = frozenset()
    profile: Path | None = None
    ended: Mapping[int, Path] = field(default_factory=dict)
    signed: Sequence[Path] = ()
    kept: Sequence[Path] = ()
    members: Path | None = None
    genesis: Genesis | None = None
    start: Start = Start.SIGNED_SNAPSHOT
    accepts_loss: bool = False
    assumes_short_logs: bool = False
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
        running: The nodes that still run. They are asked only for a signer, or to show a plan.
        unread_epochs: How many of the oldest epochs neither the restore nor its nodes verify.
    """

    surveyed: Survey
    history: History
    plan: Plan
    lost: Sequence[SignedTreeHead]
    kept_nodes: Sequence[int]
    doubts: Sequence[str]
    running: RunningNodes
    unread_epochs: int


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a restore has done.

    Attributes:
        verified: The backup, with the plan as it was found.
        plan: The plan as it is now.
        attested_by: The nodes that have signed the operator proof in this run.
        is_recorded: False if the backup is read-only, and so does not know of the created nodes.
    """

    verified: Verified
    plan: Plan
    attested_by: Sequence[int] = ()
    created: CreatedNodes | None = None
    is_recorded: bool = True


@dataclass(frozen=True, kw_only=True)
class Callbacks:
    """How a restore reports to its caller. Any callback may raise to stop it.

    Attributes:
        on_verified: Called before anything is signed, and again if damage turns up later.
        on_long_copy: Called before a node copies more than its `keep_days`.
        confirm: Called with the plan that the operator is about to sign.
    """

    progress: Progress = lambda _: nullcontext(lambda _, __: None)
    on_verified: Callable[[Verified], None] = lambda _: None
    on_long_copy: Callable[[], None] = lambda: None
    confirm: Callable[[Verified, Plan], None] = lambda _, __: None


def restore_ledger(storage: Storage, request: Request, callbacks: Callbacks) -> Outcome:
    """Verifies a backup, and then signs and creates nodes as far as `request` asks.

    Raises:
        InvalidArgument: A key may not sign, or the request does not fit the existing plan.
        CommandFailed: The backup or a key backup is damaged, or a bucket cannot take the decision.
        NodeError, LedgerError, OSError: A file is invalid, or cannot be read or written.
    """
    try:
        return _Restore(storage, request, callbacks).run()
    except NoConditionalWritesError as error:
        raise advice.download_error(str(storage), error) from error


def require_conditional_writes(storage: Storage) -> None:
    """Raises `CommandFailed` with the advice to download a bucket that lacks conditional writes."""
    try:
        storage.require_conditional_writes()
    except NoConditionalWritesError as error:
        raise advice.download_error(str(storage), error) from error
    except StorageError:
        pass  # read-only credentials, or a lost file: a write that is needed reports that


class _Restore:
    def __init__(self, storage: Storage, request: Request, callbacks: Callbacks) -> None:
        self._storage, self._request, self._callbacks = storage, request, callbacks
        self._now_ns = time.time_ns()
        # The days before the snapshot that are verified, as in `Scope.read_days`.
        self._read_days: int | None = 0
        if request.is_check or request.nodes:
            self._read_days = damage.longest_keep_days(request.nodes or request.kept)

    def run(self) -> Outcome:
        # Before the audit, which takes long. An existing plan may need no further signature.
        if self._request.ended or (self._request.signs and not self._storage.read(RESTORED_FILE)):
            self._check_writes()
        ends = self._append_ended_log()
        # Nodes verify what they copy, so that log is read beforehand only to find all its damage.
        reads_first = self._request.is_check or self._request.accepts_loss
        try:
            return self._attempt(self._read_days if reads_first else 0, ends)
        except (DamagedBackupError, ArchiveUnavailableError):
            # Try again, and this time search all the log that the nodes copy for damage first.
            return self._attempt(self._read_days, ends)

    def _check_writes(self) -> None:
        if not self._request.is_rehearsal:
            require_conditional_writes(self._storage)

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
                    assumes_short_logs=request.assumes_short_logs,
                    keeps_tail=not (request.is_check or request.ended),
                    genesis=request.genesis,
                    read_members=self._given_members,
                    on_epoch=advance,
                )
                surveyed = stack.enter_context(survey(self._storage, scope))
            is_long_copy = damage.copies_unwanted_log(surveyed, request.nodes)
            if is_long_copy and surveyed.allows_short_logs is None:
                raise damage.unknown_agreement_error(surveyed)
            if request.is_check:
                damage.require_intact(surveyed)
                damage.require_intact_tail(surveyed, scope)
            elif request.accepts_loss:
                surveyed.declare_losses()
            elif damage.needs_consent(surveyed, damage.longest_keep_days(request.nodes)):
                # `run` first repeats the survey on all the log that the nodes copy, so that the
                # operator is asked about all losses at once.
                if read_days != self._read_days:
                    raise DamagedBackupError(surveyed.losses[0])
                raise damage.request_for_consent(surveyed)
            verified = self._verify(surveyed)
            self._callbacks.on_verified(verified)
            if request.is_check:
                steps.require_absent_allowed(verified.plan.facts, request.absent)
                return Outcome(verified, verified.plan)
            if is_long_copy:
                self._callbacks.on_long_copy()
            return self._advance(verified, ends)

    def _given_members(self, genesis: Genesis) -> MembersFile | None:
        return read_given(self._request.members, genesis)[0] if self._request.members else None

    def _verify(self, surveyed: Survey) -> Verified:
        found, request = surveyed.backup, self._request
        contents, stored = found.contents, found.restorations
        end = End(contents.tree.size, contents.tree.root(), contents.next_sequence - 1)
        self._require_current(surveyed, end)  # before the audit, which takes long
        members = self._given_members(found.genesis) or read_members(found, found.genesis)[0]
        history = History.kept(members)
        heads = read_signed(request.signed, history)
        notes = without_abandoned(stored, found.genesis, end, self._now_ns)
        decided = [Restoration.parse(note.text) for note in notes]
        offices = self._audit(found, _unexcused(heads, notes, end), decided, surveyed.start.epoch)
        facts = Facts(
            location=str(self._storage),
            genesis=found.genesis,
            end=end,
            end_ns=offices.end_ns,
            present=offices.latest,
            membership=offices.membership,
            later_memberships=self._later_memberships(found, history),
            decisions=stored,
            reported_count=contents.restore_count or 0,
            created=restored_nodes(found, stored[-1]) if stored else (),
            began_ns=self._now_ns,
            now_ns=time.time_ns(),
        )
        shown = _unexcused(heads, assess(facts).earlier, end)  # a mere plan excuses nothing
        lost = find_missing(end.size, shown)
        plan = assess(_with_losses(facts, lost))
        doubts = check_decisions(plan, offices, history, is_doubted=len(shown) < len(heads))
        if request.is_check:
            damage.require_signed_end(surveyed, facts)
        kept_nodes = check_key_backups(found, request.kept)
        running = RunningNodes(facts.membership)
        if request.operator_key or (request.is_check and plan.decision and not plan.created):
            running = find_running_nodes(found, request.profile)
        unread_epochs = surveyed.first_kept_epoch(self._read_days) - 1
        return Verified(surveyed, history, plan, lost, kept_nodes, doubts, running, unread_epochs)

    def _later_memberships(self, found: Backup, given: History) -> list[Membership]:
        histories = [given, read_members(found, found.genesis)[1]]
        with suppress(TallystickError):  # the profile may have no valid members file
            if cached := members_path(find_profile(self._request.profile), found.genesis):
                histories.append(read_given(cached, found.genesis)[1])
        size = found.contents.tree.size
        return [each for x in histories for since, each in x.rosters if since > size]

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

    def _require_current(self, surveyed: Survey, end: End) -> None:
        """Raises `InvalidArgument` if nodes are to be created without an unexpired decision."""
        if self._request.signs or self._request.is_check:
            return
        if not (stored := surveyed.backup.restorations):
            if why := surveyed.files.damage.get(RESTORED_FILE):
                raise BackupError(f"{why}. Get the file again, or sign a new plan with --decide")
            raise advice.no_plan_error(str(self._storage))
        if End.of(stored[-1]) == end and not is_open(stored[-1], end, self._now_ns):
            raise advice.expiry_error(str(self._storage))

    def _advance(self, verified: Verified, ends: Mapping[int, LogEnd]) -> Outcome:
        request, surveyed, plan = self._request, verified.surveyed, verified.plan
        found = surveyed.backup
        creates = frozenset(read_raft_ids(request.nodes))
        if plan.created:  # so that repeating a command that has succeeded begins no new plan
            check_directories(found, plan, request.nodes)
        intent = steps.Intent(request.absent, creates, plan.stage in request.replaces)
        if request.ended:
            plan = self._sign_with_all_nodes(verified, intent, ends)
        elif request.operator_key:
            plan = self._sign(verified, intent, request.operator_key)
        attested = plan.attested
        if request.signs or (plan.decision and not plan.missing_operators):
            plan = steps.attest(plan, cosigner_keys(self._key_directories()))
            self._save(verified, plan)
        outcome = Outcome(verified, plan, sorted(plan.attested - attested))
        if not request.nodes:
            return outcome
        after = steps.create(plan, intent, nodes_beside(request.nodes[0], plan))
        check_all_signatures(plan.decisions, found.genesis)
        progress, mark = self._callbacks.progress, partial(self._mark_used, plan)
        created = create_nodes(surveyed, plan, request.nodes, progress, mark)
        try:
            self._commit(surveyed)
        except (OSError, StorageError):  # creating nodes needs only read access
            outcome = replace(outcome, is_recorded=False)
        return replace(outcome, plan=after, created=created)

    def _mark_used(self, plan: Plan) -> None:
        """Keeps old nodes out of the backup, even if creating the next node fails."""
        if not self._request.is_rehearsal:
            with suppress(OSError, StorageError):
                mark_used(self._storage, plan.decisions)

    def _sign(self, verified: Verified, intent: steps.Intent, key_file: Path) -> Plan:
        found, plan = verified.surveyed.backup, verified.plan
        key = read_operator_key(found, plan.facts.present.operators, key_file)
        signed = steps.sign(plan, key, intent)
        if signed is not plan:
            self._check_writes()
            verified.running.require_ledger_down(intent.absent)
            self._callbacks.confirm(verified, signed)
        return signed

    def _sign_with_all_nodes(
        self, verified: Verified, intent: steps.Intent, ends: Mapping[int, LogEnd]
    ) -> Plan:
        found, plan, ended = verified.surveyed.backup, verified.plan, self._request.ended
        if any(is_restored(each, plan.decisions) for each in ended.values()):
            intent = replace(intent, replaces=True)
        return steps.sign_with_all_nodes(
            plan, lambda text: retire_nodes_and_sign(text, found, ended, ends), intent
        )

    def _key_directories(self) -> list[Path]:
        request = self._request
        own = [*request.nodes, *map(key_backup_path, request.nodes)]
        for path in request.kept or [Path(KEEP_DIRECTORY)]:
            own += [path, *key_backups_in(path)]
        return own

    def _save(self, verified: Verified, plan: Plan) -> None:
        if plan.decisions != verified.plan.facts.decisions:
            verified.surveyed.backup.write_restorations(plan.decisions)
            if self._request.signs or plan.missing_voters:  # or else it is stored after the nodes
                self._commit(verified.surveyed)

    def _commit(self, surveyed: Survey) -> None:
        if not self._request.is_rehearsal:
            surveyed.files.commit()


def _unexcused(
    heads: Sequence[SignedTreeHead], notes: Sequence[Note], end: End
) -> list[SignedTreeHead]:
    """Returns the signed files that no restore before the backup's end has discarded."""
    decided = (Restoration.parse(each.text) for each in notes)
    return split_discarded(heads, [each for each in decided if each.size < end.size])[0]


def _with_losses(facts: Facts, lost: Sequence[SignedTreeHead]) -> Facts:
    if not lost:
        return facts
    size = max(each.size for each in lost)
    at_least = facts.end.last_sequence + size - facts.end.size  # one record per envelope
    proved_end = LaterEnd(size, max(at_least, *(each.sequence for each in lost)))
    not_before_s = max(each.at_s for each in lost) + 1
    return replace(facts, proved_end=proved_end, not_before_ns=not_before_s * 10**9)


def read_operator_key(found: Backup, operators: Collection[PublicKey], path: Path) -> SigningKey:
    """Returns the key with which an operator decides.

    Raises:
        InvalidArgument: The key is not an operator's.
    """
    operator = read_key_file(path).key
    if operator.public_key not in operators:
        raise InvalidArgument(
            f"{path} is not an operator key of this ledger at the end of the backup, or it was "
            "revoked.",
            advice=f"`tallystick restore {found.storage}` lists the keys that can sign. If this "
            "key is newer than the backup, get a newer backup from another provider.",
        )
    return operator
