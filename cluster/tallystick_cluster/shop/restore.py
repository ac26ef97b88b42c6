"""Gets a shop back from its backup and its offline folder, in an empty or a damaged directory.

Settings and online keys come from the newest authentic copy. A database or a ledger that has
everything that the backup has is kept, and so is a ledger whose majority runs on other hosts.
Whatever is replaced is moved aside. The last step signs the note that stops the original shop, and
a restore can be repeated. Until the shop has sold again, a repetition keeps the seller's
corrections.
"""

import asyncio
import shlex
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import closing, redirect_stdout, suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import typer

from tallystick import ConfigurationError, TallystickError
from tallystick.profile import KEYS_DIRECTORY
from tallystick.texts.text_files import locked, write_text
from tallystick_admin import pki
from tallystick_admin.backup.archive.files import BackupError, LaterFormatError, Manifest
from tallystick_admin.backup.locations import read_members
from tallystick_admin.backup.restore.advice import alternatives, next_step
from tallystick_admin.backup.restore.ledger import (
    Callbacks,
    Request,
    require_conditional_writes,
    restore_ledger,
)
from tallystick_admin.backup.restore.outlook import FORK_WARNING, describe_replacement
from tallystick_admin.backup.restore.plan import (
    End,
    Stage,
    furthest_end,
    is_history,
    may_have_forked,
)
from tallystick_admin.backup.salvage.survey import Scope, survey
from tallystick_admin.commands.backup import backup as back_up_ledger
from tallystick_admin.commands.error_conversion import error_text
from tallystick_admin.commands.recover import recover_node
from tallystick_cli.support.formatting import moment
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed
from tallystick_cli.support.progress import progress
from tallystick_cluster import manage
from tallystick_cluster.certificate_dates import read_validities
from tallystick_cluster.port_reassignment import reassign_taken_ports
from tallystick_cluster.shop import contents, limits, node_problems, nodes, rollback
from tallystick_cluster.shop.backup import ERRORS, describe_error, restore_notice
from tallystick_cluster.shop.backup_files import BackupFiles
from tallystick_cluster.shop.directory import Progress, RestorePoint, Shop
from tallystick_cluster.shop.fencing import require_stopped
from tallystick_gateway import Settings
from tallystick_gateway.settings import FILE_NAME as SETTINGS_FILE
from tallystick_gateway.store import maintenance
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.directory import journal_path
from tallystick_gateway.store.engine import SQLITE_FILE
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile, file_name
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.admin.key_backup import KEPT_FILES, key_backup_path, restore_missing_files
from tallystick_node.config import NodeConfig
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import NodeError
from tallystick_node.peers.certificates import is_valid_certificate
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    DATABASE_DIRECTORY,
    GENESIS_FILE,
    INCARNATION_FILE,
)


def restore(shop: Shop, location: str, confirm: Callable[[str], None]) -> None:
    """Restores a shop, whose lock the caller holds, and leaves its nodes stopped.

    `confirm` gets a description of what will be lost before anything is changed, and may raise.
    """
    with locked(shop.progress_file):  # waits for the backup process of a shop that was killed
        job = _Restore(shop, location)
        confirm(job.describe())
        with redirect_stdout(sys.stderr):  # the reports of the ledger's commands
            try:
                job.run()
            except KeyboardInterrupt:
                raise CommandFailed("The restore was interrupted.", advice="Repeat it.") from None


class _Restore:
    def __init__(self, shop: Shop, location: str) -> None:
        """Reads the backup and looks for running nodes, without changing anything."""
        self._shop, self._location = shop, location
        self._operator = shop.operator_key("--restore")
        self._backup = BackupFiles.of_operator(location, self._operator)
        self._heartbeat = self._backup.read_heartbeat()
        self._reached = self._heartbeat.progress if self._heartbeat else Progress()
        self._notified: RestorePoint | None = None
        with suppress(ConfigurationError):
            self._notified = shop.state.restore_point if restore_notice(shop.state) else None
        self._earlier = _unfinished_restore(shop)
        self._require_stopped()
        if (copy := self._backup.newest_copy()) is None:
            raise CommandFailed(
                f"{location} has no intact copy of a shop that belongs to {shop.offline_folder}.",
                advice="Check the location and the folder. If the copies are lost, so are the "
                "API keys and the settings, but `tallystick restore` gets the balances back.",
            )
        self._header, self._files = copy.header, copy.decrypt(self._operator)
        self._database = self._files.pop(contents.DATABASE)
        _require_known_schema(self._database)
        self._genesis = Genesis.decode(self._files[GENESIS_FILE])
        self._fatal_damage = ""
        try:
            self._survey_archive()
        except LaterFormatError:
            raise
        except BackupError as error:
            self._do_without_archive(error)
        self._aside = shop.directory / f"replaced-{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ}"
        self._local, self._running = self._find_nodes()
        has_node_data = any(shop.directory.glob(f"node-*/{INCARNATION_FILE}"))
        self._lacks_calls = self._earlier is not None and self._earlier.calls_ns is not None
        if not (self._has_majority_elsewhere or has_node_data):
            self._require_restorable_ledger()
        self._replacements = self._choose_files()

    def _choose_files(self) -> dict[str, bytes]:
        """Returns the files of the copy that the shop lacks, or that replace its own."""
        home, kept = self._shop.directory, set[str]()
        with suppress(ConfigurationError, *ERRORS, LookupError, ValueError):
            kept |= self._renewed_certificates()
            if self._earlier and self._earlier.copy_fingerprint == self._header.fingerprint:
                for directory in map(self._shop.layout.node_directory, self._local):
                    kept |= contents.read_node_files(directory).keys()
                Settings.load(self._shop.gateway)  # valid settings stay despite other damage
                kept.add(f"gateway/{SETTINGS_FILE}")
                kept |= contents.read_files(self._shop).keys()
        return {
            name: content
            for name, content in sorted(self._files.items())
            if not (home / name).is_file()
            or (name not in kept and (home / name).read_bytes() != content)
        }

    def _renewed_certificates(self) -> set[str]:
        """Returns the names of intact certificates that outlast the copy's, and of their CAs."""
        layout, names = self._shop.layout, set[str]()
        for raft_id, own in read_validities(layout).items():
            files = contents.read_node_files(layout.node_directory(raft_id))
            name = str(own.path.relative_to(layout.directory))
            if name not in files.keys() & self._files.keys():
                continue
            saved, key = self._files[name], pki.transport_identity(self._files[name])
            is_later = pki.expires_on(files[name]) > pki.expires_on(saved)
            if is_later and is_valid_certificate(files[name], key, layout.ca_pem):
                names |= {name, str(Path(name).with_name(CA_CERTIFICATE_FILE)), CA_CERTIFICATE_FILE}
        return names

    def _require_stopped(self) -> None:
        """Checks the heartbeat here, and in each later backup of the shop that can be read."""
        heartbeat, visited = self._heartbeat, {"", self._location}
        require_stopped(self._backup, heartbeat)
        while heartbeat and heartbeat.next_location not in visited:
            visited.add(heartbeat.next_location)
            try:
                later = BackupFiles.of_operator(heartbeat.next_location, self._operator)
                heartbeat = later.read_heartbeat()
            except (*ERRORS, TallystickError):
                return
            require_stopped(later, heartbeat)

    def _survey_archive(self) -> None:
        """Finds how much of the ledger's log survives in the backup."""
        scope = Scope(read_days=None, keeps_tail=True, genesis=self._genesis)
        with survey(self._backup.storage, scope) as found:
            self._manifest, self._losses = found.backup.contents, found.losses
            self._decisions = found.backup.restorations
            self._members, _ = read_members(found.backup, self._genesis)
        self._membership = self._manifest.membership(self._genesis)

    def _do_without_archive(self, error: BackupError) -> None:
        """Goes on as with an empty log, because nodes may still have the ledger."""
        self._fatal_damage = describe_error(error)
        self._manifest, self._losses, self._decisions = Manifest(), [], ()
        self._members = MembersFile(self._genesis)
        with suppress(LedgerError, UnicodeError):
            content = self._backup.storage.read(file_name(self._genesis.ledger_id)) or b""
            members = MembersFile.parse(content.decode())
            members.verify(self._genesis)
            self._members = members
        self._membership = History.kept(self._members).newest

    def _require_restorable_ledger(self, *, has_log_to_append: bool = False) -> None:
        """Raises unless the backup has the ledger, and can take what its restore will write."""
        if self._fatal_damage:
            raise CommandFailed(
                "Damage to the backup has lost the whole ledger, and no majority of its nodes was "
                f"found. {self._fatal_damage}"
            )
        if has_log_to_append or self._earlier_plan() is None:
            require_conditional_writes(self._backup.storage)

    def _find_nodes(self) -> tuple[set[int], set[int]]:
        """Returns the Raft IDs of the shop's own nodes, and those of the others that run."""
        with tempfile.TemporaryDirectory() as folder:
            _write_files(Path(folder), self._files)
            layout = Shop(Path(folder)).layout
            running = {each.raft_id for each in nodes.statuses(layout, self._members)}
        local = {node.raft_id for node in layout.nodes}
        here = replace(layout, directory=self._shop.directory)
        for raft_id in running & local:
            if manage.process_of(here, raft_id) is None:
                raise CommandFailed(
                    f"Node {raft_id} of the original shop still runs.",
                    advice="Stop that shop, or its nodes with `tallystick cluster down`.",
                )
        return local, running - local

    @property
    def _has_majority_elsewhere(self) -> bool:
        return len(self._running & self._membership.voters) >= self._membership.majority

    @property
    def _changes_until_ns(self) -> int:
        """The time up to which the copy has all changes to customers, API keys and settings."""
        copied_ns = self._header.files_ns or self._header.time_ns
        is_newest = self._header.number >= self._reached.copy_number
        return max(copied_ns, self._reached.complete_ns if is_newest else 0)

    @property
    def _calls_until_ns(self) -> int:
        """The time up to which the backup's log has all records."""
        is_whole = self._manifest.next_sequence > self._reached.last_sequence
        complete_ns = self._reached.complete_ns if is_whole else 0
        return max(self._manifest.next_timestamp_ns - 1, complete_ns)

    def describe(self) -> str:
        lines = [self._describe_ledger()]
        what, until = "customers, API keys and settings", moment(self._changes_until_ns)
        if self._header.number < self._reached.copy_number:
            lines.append(
                f"The newest copy of {what} is missing or damaged. Their changes after "
                f"{until} are lost, including revocations of API keys."
            )
        else:
            lines.append(
                f"The backup has {what} up to {until}. Repeat any later revocation, "
                "removal or pause."
            )
        if self._heartbeat is None:
            lines.append("The backup has no heartbeat: make sure that the original has stopped.")
        elif later := self._heartbeat.next_location:
            lines.append(
                f"The shop went on with the backup {later}. Restore from there, unless it is lost. "
                "A restore from here does not stop the original: make sure that it has stopped."
            )
        if self._shop.gateway.exists() or any(self._shop.directory.glob("node-*")):
            lines.append(
                f"A database or log in {self._shop.directory} is kept if it is intact and has all "
                "that the backup has. Otherwise it is moved aside."
            )
        if differing := [x for x in self._replacements if (self._shop.directory / x).is_file()]:
            lines.append(f"These files are moved aside for the backup's: {', '.join(differing)}.")
        return "\n".join(lines)

    def _earlier_plan(self) -> Note | None:
        """Returns the last restore decision, unless the backup's log has gone on since."""
        if not self._decisions:
            return None
        manifest, last = self._manifest, self._decisions[-1]
        end = manifest.tree.size, manifest.next_timestamp_ns
        was_used = (manifest.restore_count or 0) >= len(self._decisions)
        return None if is_history(last, *end, was_used=was_used) else last

    def _describe_ledger(self) -> str:
        if self._has_majority_elsewhere:
            return f"Nodes {sorted(self._running)} still run the ledger, so no call is lost."
        if self._fatal_damage:
            return "The backup's log is unusable, so the calls come only from the shop's own nodes."
        last = self._manifest.next_sequence - 1
        plan = self._earlier_plan()
        signed = furthest_end(plan).last_sequence if plan else 0
        missing = max(self._reached.last_sequence, signed) - last
        text = f"The backup has the calls up to {moment(self._calls_until_ns)} (record {last:,})."
        text += " Later calls are lost."
        for loss in self._losses:
            text += f" Damage to the backup has lost {loss}."
        if missing > 0:
            text += f" It once had {missing:,} more records: look for a newer copy of the backup."
        with suppress(LedgerError):  # a plan with an invalid signature has not run
            if plan and may_have_forked(plan, self._genesis, self._manifest.tree.size):
                other = End.of(plan).last_sequence
                text += f" A restore plan for record {other:,} was signed before. {FORK_WARNING}."
        if others := sorted(self._membership.members.keys() - self._local):
            restore = f"tallystick restore {shlex.quote(self._location)}"
            key = shlex.quote(str(self._shop.operator_key_file))
            text += (
                f"\nNodes {others} on other hosts have no majority. If they are only stopped or "
                "unreachable, do not go on. Otherwise the shop waits until you have created each "
                f"of them again, with `{restore} DIRECTORY`. If a node's keys are lost, first sign "
                f"a plan without it: `{restore} --decide -k {key} --absent NUMBER`."
            )
        return text

    def run(self) -> None:
        shop = self._shop
        self._require_no_new_heartbeat()
        self._mark(self._earlier.copy_fingerprint if self._earlier else "")
        self._restore_files()
        self._mark(self._header.fingerprint)
        has_kept_database = self._restore_database()
        try:
            self._restore_nodes()
        finally:
            manage.stop_nodes(shop.layout)
        try:
            contents.check_journal(shop)
        except ConfigurationError:
            self._set_aside(journal_path(shop.gateway, 0))
        self._require_no_new_heartbeat()
        earlier_ns = max(shop.state.restored_ns, self._backup.last_restore_ns(self._genesis))
        if self._heartbeat:
            earlier_ns = max(earlier_ns, self._heartbeat.restored_ns)
        restored_ns = max(time.time_ns(), earlier_ns + 1)
        shop.save_progress(Progress(copy_number=self._header.number))
        point = self._point(self._header.fingerprint).model_copy(update={"time_ns": restored_ns})
        if self._notified and has_kept_database and not (self._lacks_calls or self._earlier):
            # Nothing more is lost, so the seller still needs the notice of the restore before.
            point = self._notified.model_copy(update={"copy_fingerprint": point.copy_fingerprint})
        shop.save_state(
            backup=self._location,
            restored_ns=restored_ns,
            why_replaced="",
            is_just_restored=True,
            restore_point=point.model_dump(),
        )
        self._backup.write_restore(restored_ns, self._genesis, self._operator)
        shop.restore_marker.unlink()
        if self._aside.exists():
            typer.echo(f"The files that were replaced are in {self._aside}.")

    def _point(self, copy_fingerprint: str) -> RestorePoint:
        return RestorePoint(
            changes_ns=self._changes_until_ns,
            calls_ns=self._calls_until_ns if self._lacks_calls else None,
            copy_fingerprint=copy_fingerprint,
        )

    def _mark(self, copy_fingerprint: str) -> None:
        """Saves what a repetition of this restore must know."""
        write_text(self._shop.restore_marker, self._point(copy_fingerprint).model_dump_json())

    def _require_no_new_heartbeat(self) -> None:
        if self._backup.read_heartbeat() != self._heartbeat:
            raise CommandFailed(
                "The original shop has run again during the restore.",
                advice="Stop that shop, and repeat the restore.",
            )

    def _set_aside(self, *paths: Path) -> None:
        for path in (each for each in paths if each.exists() or each.is_symlink()):
            self._aside.mkdir(mode=0o700, exist_ok=True)
            target = self._aside / path.relative_to(self._shop.directory)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(path, target)

    def _restore_files(self) -> None:
        home = self._shop.directory
        for name, content in self._replacements.items():
            self._set_aside(home / name)
            _write_files(home, {name: content})
        layout = self._shop.layout
        for directory in map(layout.node_directory, self._local):
            # A copy lacks the keys of a node that was already lost.
            restore_missing_files(key_backup_path(directory), directory)
        write_text(nodes.members_cache(layout), self._members.encode())

    def _restore_database(self) -> bool:
        """Returns whether the shop's own database was kept."""
        gateway = self._shop.gateway
        existing = [*gateway.glob(f"{SQLITE_FILE}*")]
        with suppress(ConfigurationError):
            contents.check_database(self._shop, self._header.audit_entry)
            return True
        self._set_aside(*existing)
        with tempfile.TemporaryDirectory() as folder, closing(Database(gateway)) as database:
            path = Path(folder, f"copy-{self._header.number}")
            path.write_bytes(self._database)
            maintenance.restore(database, path)
        return False

    def _restore_nodes(self) -> None:
        layout = self._shop.layout
        manage.stop_nodes(layout)
        if invalid := node_problems.invalid_certificates(self._shop):
            raise nodes.StartBlockedError(invalid.values())
        started = {x for x in sorted(self._local) if self._starts(x)}
        voters = (started | self._running) & self._membership.voters
        is_majority = len(voters) >= self._membership.majority
        if self._has_majority_elsewhere or (is_majority and self._continues_backup()):
            lost = self._local - started
            while lost:
                self._recover_node(lost.pop(), others_lost=frozenset(lost))
        else:
            manage.stop_nodes(layout)
            self._restore_ledger()

    def _starts(self, raft_id: int) -> bool:
        """Starts a node that has data, and returns whether it responds."""
        if not self._is_current(self._shop.layout.node_directory(raft_id)):
            return False
        reassign_taken_ports(self._shop.layout)
        layout = self._shop.layout
        with suppress(*ERRORS):
            manage.start_node(layout, raft_id)
            return manage.wait_answer(layout, raft_id, timeout_s=float("inf"))
        return False

    def _is_current(self, directory: Path) -> bool:
        """Whether a node has data, which no later restore of the ledger has discarded.

        A node that was restored from a shorter backup does not count, or it would rewind this one.
        """
        decided_ns = [Restoration.parse(x.text).time_ns for x in self._decisions]
        foreign = (x for x in nodes.restore_decisions(directory) if x.time_ns not in decided_ns)
        if any(each.size < self._manifest.tree.size for each in foreign):
            return False
        has_data = (directory / INCARNATION_FILE).exists()
        return has_data and nodes.last_restore_ns(directory) >= max(decided_ns, default=0)

    def _continues_backup(self) -> bool:
        """Whether the nodes elect a leader whose log contains the backup's."""
        try:
            nodes.wait_for_leader(self._shop, limits.SLOW_START_S)
        except ERRORS:
            return False
        with suppress(*ERRORS, TallystickError):
            last_sequence = self._manifest.next_sequence - 1
            rollback.require_records(self._shop, last_sequence, self._manifest.checkpoint)
            return True
        return False

    def _empty_node(self, directory: Path) -> None:
        """Leaves a node's directory with only its settings and keys."""
        is_interrupted = any(directory.glob(f"{INCARNATION_FILE}.*"))  # it can resume
        has_data = any((directory / x).exists() for x in (INCARNATION_FILE, DATABASE_DIRECTORY))
        if has_data and not is_interrupted:
            kept = {name.partition("/")[0] for name in KEPT_FILES}
            self._set_aside(*(each for each in directory.iterdir() if each.name not in kept))
            restore_missing_files(directory, self._aside / directory.name)

    def _recover_node(self, raft_id: int, others_lost: frozenset[int]) -> None:
        """Lets a lost node copy the log from the others. The shop can sell without it."""
        layout = self._shop.layout
        directory = layout.node_directory(raft_id)
        try:
            self._empty_node(directory)
            table = next((each.nodes for each in nodes.statuses(layout, self._members)), b"")
            config = NodeConfig.load(directory)
            work = recover_node(directory, directory, config, others_lost, self._operator, table)
            asyncio.run(work)
            manage.start_node(layout, raft_id)
            manage.wait_answer(layout, raft_id)
        except ERRORS as error:
            typer.echo(
                f"Warning: node {raft_id} was not recovered: {describe_error(error)} Run "
                f"`tallystick node recover {directory}` later."
            )

    def _restore_ledger(self) -> None:
        shop = self._shop
        local = [*map(shop.layout.node_directory, sorted(self._local))]
        self._require_restorable_ledger(has_log_to_append=any(map(self._is_current, local)))
        self._lacks_calls = True
        self._mark(self._header.fingerprint)
        options = Options(profile=shop.directory, key=shop.operator_key_file.absolute())
        for directory in local:
            if self._is_current(directory):
                try:
                    back_up_ledger(options, self._location, node=directory)
                    self._survey_archive()
                except TallystickError as error:
                    typer.echo(f"Warning: {error.details}")
            self._empty_node(directory)
        self._set_aside(journal_path(shop.gateway, 0))  # its holds may be lost
        members = self._membership.members
        directories = [*map(shop.layout.node_directory, sorted(self._local & members.keys()))]
        request = Request(
            nodes=directories,
            operator_key=shop.operator_key_file,
            profile=shop.directory,
            replaces=frozenset({Stage.OTHER_END}),
            accepts_loss=bool(self._losses),
        )
        try:
            outcome = restore_ledger(self._backup.storage, request, Callbacks(progress=progress))
        except (NodeError, LedgerError, OSError) as error:
            raise CommandFailed(f"{self._location}: {error_text(error)}.") from error
        for problem in outcome.created.problems if outcome.created else ():
            typer.echo(f"Warning: {problem}")
        if replaced := describe_replacement(outcome.verified.plan, outcome.plan):
            typer.echo(f"Warning: this restore replaces {replaced}.")
        if outcome.plan.uncreated:
            typer.echo(" ".join((next_step(outcome.plan), *alternatives(outcome.plan))))


def _unfinished_restore(shop: Shop) -> RestorePoint | None:
    """Returns the state of an earlier restore after which the shop has not sold."""
    if shop.restore_marker.exists():
        with suppress(ValueError):
            return RestorePoint.model_validate_json(shop.restore_marker.read_bytes())
        return RestorePoint(changes_ns=0, calls_ns=0)  # 0.7.0 did not save what it had replaced
    with suppress(ConfigurationError):
        return shop.state.restore_point if shop.state.is_just_restored else None
    return None


def _require_known_schema(database: bytes) -> None:
    with tempfile.TemporaryDirectory() as folder:
        (path := Path(folder, SQLITE_FILE)).write_bytes(database)
        maintenance.require_known_schema(path)


def _write_files(directory: Path, files: Mapping[str, bytes]) -> None:
    for name, content in files.items():
        if name.startswith(("/", f"{KEYS_DIRECTORY}/")) or {".", ".."} & {*name.split("/")}:
            raise CommandFailed(f"The copy in the backup has an invalid file name: {name!r}.")
        for folder in reversed(Path(name).parents):
            (directory / folder).mkdir(mode=0o700, exist_ok=True)
        replace_file(directory / name, content, is_private=True)
