"""Replaces the damaged files of a backup from a second copy or from the running nodes.

A file is replaced only by one with the checksum or the name that the backup lists, so no source is
trusted. Nothing is given up without the operator's consent.

Nodes delete no log while the archive's writer is stopped, so a repair then reads only the recent
and the suspect epochs (salvage/survey.py). It searches the others only beside a running writer.
"""

import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from tallystick_core import block_header

from tallystick import Client
from tallystick.errors import TallystickError
from tallystick_admin.backup.archive.check import audit_backup
from tallystick_admin.backup.archive.files import Backup, BackupError, DamagedBackupError
from tallystick_admin.backup.archive.log_files import LogFileAppender, LogFileEntry
from tallystick_admin.backup.archive.scrub_state import ScrubState, record_damage
from tallystick_admin.backup.archive.used_decisions import UsedDecisions
from tallystick_admin.backup.copying import fetch_page
from tallystick_admin.backup.salvage.survey import Scope, Start, survey
from tallystick_admin.backup.salvage.surviving_log import next_sequence
from tallystick_admin.backup.sources import Sources, confirmed_steps, find_sources
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.errors import NodeError
from tallystick_node.object_store.storage import Storage, StorageError
from tallystick_node.throttle import Throttle


def repair(
    client: Client,
    storage: Storage,
    pace: Throttle,
    copies: Sequence[Storage] = (),
    *,
    accept_loss: bool = False,
    quorum: int | None = None,
    on_epoch: Callable[[int, int], None] = lambda _, __: None,
) -> list[str]:
    """Replaces the files that are missing, suspect or recent and damaged, and returns their names.

    Epoch files come from `copies`, or else are built again. `on_epoch` gets the number of each
    verified epoch and of the last one. `quorum` nodes, by default a majority, must agree on the
    ledger's restores.

    Raises:
        BackupError: Log is lost, and `accept_loss` is not set.
        StorageError: The storage is unreachable, or another process is writing to the backup.
        OSError: A file cannot be written.
        TallystickError: No node is reachable, or the key may not read the log.
    """
    sources = find_sources(client, UsedDecisions.of_damaged(storage), quorum)
    members = client.proofs.members()
    is_confirmed = confirmed_steps(client, sources, members.steps) == members.steps
    repaired = list[str]()
    with suppress(BackupError):  # the survey has more sources, and reports what remains
        repaired += _replace_log_files(client, sources, Backup(storage), pace)
    scope = Scope(
        Start.ANY_SNAPSHOT,
        genesis=members.genesis,
        read_members=lambda _: members if is_confirmed else None,
        restores=sources.decisions,
        copies=copies,
        nodes=[partial(_blocks_of_node, client, sources, pace, each) for each in sources.endpoints],
        on_epoch=on_epoch,
    )
    return repaired + repair_from(storage, scope, accept_loss=accept_loss, is_agreed=True)


def search_for_damage(
    storage: Storage, on_epoch: Callable[[int, int], None], on_damage: Callable[[str], None]
) -> bool:
    """Reads all epochs, newest first, and names the damaged ones in `scrub.json` for a repair.

    It takes no lock. `on_epoch` gets the number of epochs read so far, and their total.

    Returns:
        Whether every epoch was read. The search takes hours on a large archive, so it is skipped
        if a repair is urgent: the backup cannot be opened, some damage is already known, or the
        writer has stopped.
    """
    try:
        backup = Backup(storage)
        count, lost = len(backup.epochs.summaries), backup.lost
        if not count:
            return True
        with backup.pinned():
            backup.verify_checksums(epochs=())  # only the log after the last epoch
    except BackupError:
        return False
    state = ScrubState.read(storage)
    if state.has_writer_stopped(time.time_ns() // 10**9):
        return False
    if backup.missing_epochs({*storage.names()}):
        return False
    # An epoch that `scrub.json` names may have been repaired since, so it is read again.
    suspects = (each for each in state.damaged - lost.epochs if 1 <= each <= count)
    if any(_find_damage(backup, each) for each in suspects):
        return False
    for done, number in enumerate(range(count, 0, -1), 1):
        if damage := _find_damage(backup, number):
            record_damage(storage, number)
            on_damage(damage)
        on_epoch(done, count)
    return True


def _find_damage(backup: Backup, number: int) -> str:
    """Reads the epoch `number`, and returns a description of its damage, or "" if it has none."""
    try:
        sum(backup.scrub(number))  # the generator verifies only the chunks that are consumed
    except DamagedBackupError as error:
        # The error itself adds the advice to run a repair, which is what is already happening.
        return str(error.__cause__)
    return ""


def repair_from(
    storage: Storage, scope: Scope, *, accept_loss: bool, is_agreed: bool = False
) -> list[str]:
    """Stores what a survey recovers, and returns the names of the files that it has written.

    `is_agreed` means that a quorum of the nodes reports the restores in `scope`.

    Raises:
        BackupError: Log is lost, and `accept_loss` is not set. Nothing was written.
    """
    _check_new_restores(storage, scope.restores or (), is_trusted=is_agreed or accept_loss)
    with survey(storage, scope) as found:
        if found.losses and not accept_loss:
            raise BackupError(
                f"no file or node has {', or '.join(found.losses)}. If a second copy of the "
                "archive or another node's db directory survives, add it with --copy. Otherwise "
                "add --accept-loss"
            )
        found.declare_losses()
        return found.files.commit()


def _check_new_restores(storage: Storage, reported: Sequence[Note], *, is_trusted: bool) -> None:
    """Raises `BackupError` if the backup shows that a restore's signers were out of office.

    A backup that is too damaged for a replay cannot show that. It then gives up log only if the
    report `is_trusted`.
    """
    try:
        backup = Backup(storage)
        known = {each.text for each in backup.restorations}
    except NodeError:
        return
    if not (new := [each for each in reported if each.text not in known]):
        return
    decided = [Restoration.parse(each.text) for each in new]
    size = min(each.size for each in decided)
    try:
        earlier = sum(each.tree_size <= size for each in backup.epochs.summaries)
        start = backup.epochs.newest_intact_snapshot(earlier) if earlier else 0
        offices = audit_backup(backup, backup.genesis, start, signed={}, decisions=decided).offices
    except NodeError as error:
        if is_trusted or size >= backup.contents.tree.size:
            return
        raise BackupError(
            "the node reports a restore that discards a part of this backup, which is too damaged "
            "to show who was in office. If the other operators confirm it, add --accept-loss"
        ) from error
    try:
        offices.check_at_points(new)
        offices.check_at_times(new)
        offices.check_later(new[-1])
    except ProofError as error:
        raise BackupError(f"the backup contradicts the node's restore decision: {error}") from error


def _replace_log_files(
    client: Client, sources: Sources, backup: Backup, pace: Throttle
) -> Iterator[str]:
    """Fetches the damaged log files of an intact manifest, which needs no replay."""
    if all(part.slot for part in backup.contents.parts):  # so an archive's writer keeps its lock
        return
    with backup.lock():
        for part in backup.contents.parts:
            try:
                backup.verify(part)
            except DamagedBackupError:
                if part.slot:  # under an outdated manifest, the slot has newer log
                    continue
                _from_any_node(sources, part.name, partial(_fetch, client, backup, part, pace))
                backup.verify(part)
                yield part.name


def _blocks_of_node(
    client: Client, sources: Sources, pace: Throttle, endpoint: str, sequence: int
) -> Iterator[bytes]:
    try:
        while True:
            for block, _ in fetch_page(client, endpoint, sequence):
                if block_header(block).first_sequence != sequence:
                    return
                sequence = next_sequence(block)
                time.sleep(pace.rest_s(len(block)))
                yield block
    except (BackupError, TallystickError, ValueError) as error:
        sources.raise_if_key_refused(endpoint, error)


def _from_any_node(sources: Sources, name: str, fetch: Callable[[str], None]) -> None:
    """Calls `fetch` with each node's endpoint until it succeeds."""
    complaints = []
    for endpoint in sources.endpoints:
        try:
            fetch(endpoint)
        except StorageError:
            raise
        except (NodeError, TallystickError, ValueError) as error:
            sources.raise_if_key_refused(endpoint, error)
            complaints.append(f"{endpoint}: {error}")
        else:
            return
    raise BackupError(f"no node provided {name}: {'; '.join(complaints)}")


def _fetch(
    client: Client, backup: Backup, part: LogFileEntry, pace: Throttle, endpoint: str
) -> None:
    sequence = part.first_sequence
    with tempfile.TemporaryFile() as file:
        copy = LogFileAppender(file, replace(part, size_bytes=0))
        while copy.size_bytes < part.size_bytes:
            for block, _ in fetch_page(client, endpoint, sequence):
                sequence = next_sequence(block)
                copy.write(block[: part.size_bytes - copy.size_bytes])
                time.sleep(pace.rest_s(len(block)))
        if copy.flush() != part:
            raise BackupError("the node's log does not match the file's checksum")
        backup.storage.replace(part.name, file)
