"""Builds damaged epochs, snapshots and the manifest again by replaying the surviving log."""

import re
import tempfile
from collections.abc import Iterable
from contextlib import closing
from dataclasses import replace
from typing import IO, Final

from tallystick_admin.backup.archive.files import BackupError, LastEpoch, Manifest
from tallystick_admin.backup.archive.log_files import (
    LogFileAppender,
    LogFileEntry,
    LogFileError,
    verify,
)
from tallystick_admin.backup.archive.writer import ROTATING_SLOTS
from tallystick_admin.backup.audit.epoch_replay import EpochReplay
from tallystick_admin.backup.salvage.surviving_files import SurvivingFiles
from tallystick_admin.backup.salvage.surviving_log import SurvivingLog
from tallystick_ledger.governance.members_file import MembersFile
from tallystick_ledger.records import Members, decode
from tallystick_node.applying.applied_rows import encode_applied
from tallystick_node.epochs.boundaries import NO_NAME, SnapshotRows
from tallystick_node.epochs.builder import Built
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.evidence import FileKind, files_of_kind
from tallystick_node.epochs.merkle_leaves import find_members_record, leaf_hashes
from tallystick_node.storage.row_encoding import index_of_key

_SLOT: Final = re.compile(r"open/(\d+)\.log\.gz")


def rebuild_epochs(log: SurvivingLog, chain: Epochs, numbers: Iterable[int]) -> None:
    """Builds the damaged files of these epochs again, as far as their log survives.

    Each replay starts at the last intact snapshot before some of the epochs, or at the genesis. It
    is skipped if the first of those epochs has lost blocks, so that no other epoch is read in vain.
    """
    wanted = sorted(numbers)
    while wanted:
        last = wanted[-1]
        start = chain.newest_snapshot(last - 1)
        while start in wanted:
            start = chain.newest_snapshot(start - 1)
        if log.may_have_blocks(chain, min(each for each in wanted if each > start)):
            while start and not log.has_files(chain, start):
                start = chain.newest_snapshot(start - 1)
            _replay_epochs(log, chain, start, last)
        wanted = [each for each in wanted if each <= start]


def _replay_epochs(log: SurvivingLog, chain: Epochs, start: int, last: int) -> None:
    """Replays the epochs after `start` up to `last`, and stores the files that are not intact.

    It ends early, without an error, where the surviving log has a gap.
    """
    with closing(_storing_replay(log, chain, start)) as replay:
        # Only the first block of the next epoch ends an epoch.
        for block in log.blocks(replay, chain.summary(last).next_sequence + 1):
            replay.apply(block)
            if len(replay.builder.summaries) == last:
                break


def rebuild_manifest(
    log: SurvivingLog, start: Epochs, old: Manifest, members: MembersFile, fetch_until: int
) -> Manifest:
    """Returns a manifest for all blocks that continue `start`, and stores the files that it names.

    It has the format of `old`, and keeps its checkpoint only if the log ends exactly there.

    Raises:
        BackupError: The blocks are not those that the checkpoint of `old` covers.
    """
    is_archive = old.epoch is not None
    parts = () if is_archive else _intact_parts(log.files, old.parts)
    skipped_bytes = sum(part.size_bytes for part in parts)
    replay = _storing_replay(log, start, len(start.summaries), keep=is_archive)
    with closing(replay), tempfile.TemporaryFile() as file:
        tree, changes, tail = replay.first_tree(), _membership_changes(start, members), None
        for block in log.blocks(replay, fetch_until):
            applied = replay.apply(block)
            row = encode_applied(applied)
            size_before, tree = tree.size, tree.extended(leaf_hashes(block, row))
            if old.checkpoint and size_before < old.tree.size <= tree.size and tree != old.tree:
                raise BackupError("the log does not match the checkpoint that nodes signed")
            if record := find_members_record(block, row):
                changes.append(record.hex())
            skipped_bytes -= len(block)
            if skipped_bytes < 0:
                if tail is None or applied.first_sequence == replay.epochs.end.next_sequence:
                    tail = _new_log_file(log.files, file, applied.first_sequence)
                tail.write(block)
        if tail is not None:
            parts = (*parts, tail.flush())
            log.files.put_file(parts[-1].name, file)
        status = replay.kernel.status()
    is_signed = tree == old.tree
    return replace(
        old,
        parts=parts,
        tree=tree,
        next_sequence=status.next_sequence,
        next_timestamp_ns=status.min_next_timestamp_ns,
        rules_version=status.log_version if tree.size else status.rules_version,
        checkpoint=old.checkpoint if is_signed else "",
        members=tuple(changes),
        signers=old.signers if is_signed else len(changes),
        epoch=old.epoch and _last_epoch(log.files, replay.epochs, old.epoch),
    )


def _storing_replay(
    log: SurvivingLog, chain: Epochs, start: int, *, keep: bool = True
) -> EpochReplay:
    """Returns a replay that, with `keep`, stores each finished file of which no copy is intact."""

    def store(built: Built) -> None:
        names = [each for each in (built.snapshot_name, built.summary.name) if each != NO_NAME]
        for (path, file), name in zip(built.files, names, strict=True):
            if not log.files.find_intact(path, name):
                log.files.put_file(path, file)
        summaries = max(chain.summaries, replay.builder.summaries, key=len)
        replay.epochs = Epochs(log.files.read_range, [*summaries])

    replay = EpochReplay(log.genesis, chain, start, store if keep else lambda _: None, keep=keep)
    return replay


def _intact_parts(
    files: SurvivingFiles, parts: tuple[LogFileEntry, ...]
) -> tuple[LogFileEntry, ...]:
    """Returns the log files before the first damaged one."""
    for count, part in enumerate(parts):
        try:
            with files.open(part.name) as file:
                verify(file, part)
        except (FileNotFoundError, LogFileError):
            return parts[:count]
    return parts


def _new_log_file(files: SurvivingFiles, file: IO[bytes], first_sequence: int) -> LogFileAppender:
    """Empties `file`, and gives it an unused slot, so that no surviving block is overwritten."""
    slots = (int(found[1]) for found in map(_SLOT.fullmatch, files.names()) if found)
    # A bucket has no lock, so this avoids the slots that a running writer may take next.
    reserved = 0 if files.original.can_append else ROTATING_SLOTS
    part = LogFileEntry(first_sequence, 0, "", gzip=True, slot=max([reserved, *slots]) + 1)
    file.seek(0)
    return LogFileAppender(file, part)


def _membership_changes(chain: Epochs, members: MembersFile) -> list[str]:
    """Returns the hex MEMBERS records up to the snapshot with which `chain` ends."""
    if not chain.summaries:
        return []
    proved = {int(step.sequence): step.record for step in members.steps}
    changes = []
    for key, _ in chain.snapshot(len(chain.summaries)).file.rows(SnapshotRows.STEPS):
        if (record := proved.get(index_of_key(key))) is None:
            index = chain.index_of_sequence(index_of_key(key))
            record = find_members_record(chain.payload(index), chain.applied_rows(index) or b"")
        if record and isinstance(decode(record), Members):
            changes.append(record.hex())
    return changes


def _last_epoch(files: SurvivingFiles, chain: Epochs, old: LastEpoch) -> LastEpoch:
    """Returns the manifest's entry for the end of `chain`, which is `old` if that is unchanged.

    The files' sizes come from the listing, so that no old epoch is opened.
    """
    count = len(chain.summaries)
    name = chain.end.name.hex() if count else ""
    if (count, name) == (old.number, old.name):
        return old
    sizes = files.sizes("epochs")
    snapshots = {number: path for number, _, path in files_of_kind(sizes, FileKind.SNAPSHOT)}
    size_bytes = 0
    for number, summary in enumerate(chain.summaries, 1):
        size_bytes += sizes.get(chain.path(number)[0], 0)
        if summary.has_snapshot and number in snapshots:
            size_bytes += sizes[snapshots[number]]
    return LastEpoch(count, name, size_bytes)
