"""Takes a final, complete backup from the directories of all stopped voters.

Every acknowledged entry is on a majority of the nodes, and therefore in the most up-to-date of all
their logs, by Raft's election rule. With the directories of *all* nodes available, nothing can be
lost and the operators have nothing to decide. Instead, each node signs the restoration with its own
key and never starts again.

Verifying the backup takes time, and the nodes might be restarted meanwhile. `retire_nodes_and_sign`
therefore checks again that their logs are unchanged and prevents them from starting before it
releases the signatures. After a crash in between, the nodes stay down and the command can be
repeated.

A copied or restored directory may lack entries that its node acknowledged, so it is rejected
(consensus/stale_replica.py).
"""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.restore.node_directory import append_node_log, node_blocks_after
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.restore import check_all, encode_all, sign_end
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.archive.old_log import attach
from tallystick_node.config import NodeConfig
from tallystick_node.consensus.stale_replica import LogEnd, is_copy
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.peers.restore_epochs import mark_replaced
from tallystick_node.storage import Store

_CHANGED: Final = (
    "the membership has changed since the genesis, so the operators must sign the restoration"
)


def append_newest_log(
    backup: Backup, directories: Mapping[int, Path], *, threads: int
) -> dict[int, LogEnd]:
    """Adds the most up-to-date log to the backup, and returns where each node's log ends.

    Also verifies that no node has committed anything else. `directories` has all nodes, by Raft id,
    and they must be stopped.

    Raises:
        BackupError: A node is missing, or its directory may be a stale copy.
        AuditError: A log is invalid or does not match the backup.
        StartRefusedError: A store cannot be opened.
    """
    voters = Membership.from_genesis(backup.genesis).voters
    if absent := voters - directories.keys():
        raise BackupError(
            f"the directory of node {min(absent)} is missing, and that node may have acknowledged "
            "entries that the backup lacks"
        )
    with _open_stores(directories) as stores, ExitStack() as stack:
        raft_id = most_up_to_date_node(stores)
        identity = NodeIdentity.load(directories[raft_id], raft_id)
        if backup.contents.members:
            raise BackupError(_CHANGED)
        check_all(identity.restorations, backup.genesis)  # before the archive stores them
        writer = BackupWriter(backup, threads=threads)
        stack.callback(writer.close)
        append_node_log(stores[raft_id], identity, backup, writer, threads=threads)
        if backup.contents.members:
            raise BackupError(_CHANGED)
        for raft_id, store in stores.items():
            _require_complete_backup(backup, raft_id, store)
        return {raft_id: _log_end(store) for raft_id, store in stores.items()}


def most_up_to_date_node(stores: Mapping[int, Store]) -> int:
    """Returns the id of the node whose log is most up-to-date by Raft's rule."""
    return max(stores, key=lambda raft_id: _log_end(stores[raft_id]))


def retire_nodes_and_sign(
    text: str, backup: Backup, directories: Mapping[int, Path], ends: Mapping[int, LogEnd]
) -> Note:
    """Permanently retires all nodes, and signs the restore decision with each node's key.

    `text` asserts that the log ends with the backup. `directories` has all nodes, by Raft id, and
    `ends` is from `append_newest_log`.

    Raises:
        BackupError: A node's log has changed since `append_newest_log`.
        StartRefusedError: A store cannot be opened, for example because its node is running.
    """
    with _open_stores(directories) as stores:
        for raft_id, store in stores.items():
            if _log_end(store) != ends[raft_id]:
                raise BackupError(
                    f"node {raft_id} has run since its log was backed up: stop it and try again"
                )
        found = Note(text, ())
        for raft_id, directory in directories.items():
            identity = NodeIdentity.load(directory, raft_id)
            signed = sign_end(text, backup.genesis, raft_id, identity.ledger_key)
            found = found.with_signatures(signed.signatures)
        for raft_id, directory in directories.items():
            mark_replaced(NodeIdentity.load(directory, raft_id), encode_all([found]))
    return found


@contextmanager
def _open_stores(directories: Mapping[int, Path]) -> Iterator[dict[int, Store]]:
    """Opens and locks the stores of stopped nodes, refusing copied directories."""
    stores: dict[int, Store] = {}
    with ExitStack() as stack:
        for raft_id, directory in directories.items():
            if is_copy(directory):
                why = f"{directory} was copied or restored"
                raise BackupError(f"{why}: node {raft_id} may have acknowledged later entries")
            identity = NodeIdentity.load(directory, raft_id)
            store = Store.open(directory / DATABASE_DIRECTORY, identity)
            stack.callback(store.close)
            attach(store, NodeConfig.load(directory))
            stores[raft_id] = store
        yield stores


def _log_end(store: Store) -> LogEnd:
    runs = store.recovered.runs
    return (runs[-1][1] if runs else 0, store.last_index)


def _require_complete_backup(backup: Backup, raft_id: int, store: Store) -> None:
    """Raises BackupError unless the backup has the node's committed blocks after its base."""
    start = min(store.base.number if store.base else 0, len(backup.epochs.summaries))
    with backup.blocks(start) as kept:
        for block in node_blocks_after(store, backup, start, store.commit_index):
            if next(kept, None) != block:
                raise BackupError(
                    f"the committed log of node {raft_id} differs from the other nodes' log"
                )
