"""Creates node directories from a backup whose restore decision is complete."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from tallystick_admin.local_cluster import find_local_cluster
from tallystick_admin.restore.key_backups import key_problems
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.admin.key_backup import key_backup_path, restore_missing_files
from tallystick_node.backups.files import Backup
from tallystick_node.backups.restore import check_directory, is_restored, restore_node
from tallystick_node.backups.used_decisions import record_restored_nodes, restored_nodes
from tallystick_node.config import NodeConfig

Progress = Callable[[str], AbstractContextManager[Callable[[int, int], None]]]
"""Starts a named step, and yields a function that takes the amounts done and in total."""


@dataclass(frozen=True, slots=True)
class CreatedNodes:
    """The result of creating nodes.

    Attributes:
        starts: By Raft ID, the epoch after which the node's log starts, 0 for the genesis, or None
            if an earlier run has created the node.
        is_repeated: Whether the decision has restored one of these nodes before.
        problems: What must be fixed before the nodes can start.
    """

    starts: dict[int, int | None]
    is_repeated: bool
    problems: list[str]


def is_used(found: Backup, notes: Sequence[Note], directories: Sequence[Path]) -> bool:
    """Returns whether an operator starts another restore, instead of continuing the last one."""
    restored = restored_nodes(found, notes[-1])
    if not restored:
        return False
    return not directories or not restored.isdisjoint(_check_directories(found, notes, directories))


def create_nodes(
    found: Backup,
    notes: Sequence[Note],
    directories: Sequence[Path],
    snapshot: int,
    progress: Progress,
) -> CreatedNodes:
    """Checks all directories first, so that none is written if one is unusable."""
    used = restored_nodes(found, notes[-1])
    raft_ids = _check_directories(found, notes, directories)
    starts, end = dict[int, int | None].fromkeys(raft_ids), found.contents.next_sequence
    for directory, raft_id in zip(directories, raft_ids, strict=True):
        if is_restored(directory, notes):
            continue
        with progress(f"restoring node {raft_id}") as advance:
            starts[raft_id] = restore_node(
                directory,
                found,
                raft_id,
                notes,
                lambda sequence: advance(sequence, end),
                snapshot=snapshot,
                on_downloaded=advance,
            )
    if local := find_local_cluster(directories[0]):
        local.sync_after_restore(found)
    record_restored_nodes(found, notes[-1], raft_ids)
    return CreatedNodes(starts, not used.isdisjoint(raft_ids), key_problems(found, directories))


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
