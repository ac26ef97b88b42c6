"""Creates node directories from a backup whose restore decision is complete."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from tallystick.errors import InvalidArgument
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.archive.used_decisions import record_restored_nodes
from tallystick_admin.backup.restore.key_backups import key_problems
from tallystick_admin.backup.restore.node_directory import (
    check_directory,
    is_restored,
    restore_node,
)
from tallystick_admin.backup.restore.plan import Plan
from tallystick_admin.backup.salvage.survey import Survey
from tallystick_admin.local_cluster import find_local_cluster
from tallystick_cli.support.output import CommandFailed
from tallystick_node.admin.key_backup import key_backup_path, restore_missing_files
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.errors import AlreadyInitialisedError
from tallystick_node.peers.identity import node_name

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


def create_nodes(
    surveyed: Survey,
    plan: Plan,
    directories: Sequence[Path],
    progress: Progress,
    on_created: Callable[[], None],
) -> CreatedNodes:
    """Restores each node directory that this decision has not restored yet.

    All directories are checked first, so that none is written if one is unusable.
    """
    found = surveyed.backup
    notes, raft_ids = plan.decisions, check_directories(found, plan, directories)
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
                snapshot=surveyed.start.epoch,
                allows_short_logs=bool(surveyed.allows_short_logs),
                on_downloaded=advance,
            )
        on_created()
    if local := find_local_cluster(directories[0]):
        local.sync_after_restore(found)
    record_restored_nodes(found, notes[-1], raft_ids)
    is_repeated = not plan.created.isdisjoint(raft_ids)
    return CreatedNodes(starts, is_repeated, key_problems(found, directories))


def read_raft_ids(directories: Sequence[Path]) -> list[int]:
    """Returns the Raft IDs of the nodes to create, from their settings or their key backups."""
    raft_ids = []
    for directory in directories:
        copy = key_backup_path(directory)
        has_settings = (directory / CONFIG_FILE).exists()
        if not (has_settings or copy.is_dir()):
            raise CommandFailed(
                f"{directory} has no {CONFIG_FILE}, and {copy} has no key backup.",
                advice="Pass the path of the node's directory, such as "
                f"tallystick-cluster/{directory.name}, or copy its key backup to {copy}.",
            )
        raft_id = NodeConfig.load(directory if has_settings else copy).raft_id
        if raft_id in raft_ids:
            raise InvalidArgument(f"Node {raft_id} is named twice. Pass one directory per node.")
        raft_ids.append(raft_id)
    return raft_ids


def nodes_beside(directory: Path, plan: Plan) -> list[int]:
    """Returns the Raft IDs of the plan's nodes that have their usual directory beside this one."""
    return [x for x in plan.created if is_restored(directory.parent / node_name(x), plan.decisions)]


def check_directories(found: Backup, plan: Plan, directories: Sequence[Path]) -> list[int]:
    """Completes and checks the directories of the nodes to create, and returns their Raft IDs."""
    raft_ids = read_raft_ids(directories)
    for directory, raft_id in zip(directories, raft_ids, strict=True):
        if (copy := key_backup_path(directory)).is_dir():
            restore_missing_files(copy, directory)
        is_done = is_restored(directory, plan.decisions)
        # An interrupted run may have finished some of its nodes, but has not recorded them.
        if is_done and raft_id not in plan.created:
            continue
        try:
            check_directory(directory, found, raft_id)
        except AlreadyInitialisedError as error:
            advice = "Stop that node, move its directory aside, and repeat the command."
            if is_done:
                advice = "This plan has created it. Move it aside only to restore again."
            raise CommandFailed(f"{error}.", advice=advice) from error
    return raft_ids
