"""Rebuilds a node from a backup, and extends a backup from a node's log.

A ledger is restored onto new nodes only. Each gets the same log: the backup's blocks in order, all
in term 1 and all committed. It therefore does not matter who creates which node, as long as all
start from the log that the restoration names (tallystick_ledger/governance/restore.py).
A node with an `[archive]` section starts that log at a signed snapshot, with the same indexes.

The restoration also fences off old node directories, however many of them return. They belong to an
earlier restore epoch, and new nodes reject them.

Restoring twice from the same restoration must not lose entries that the first set of nodes
acknowledged. Each new node therefore starts as a possibly stale replica
(consensus/stale_replica.py): it neither follows nor votes until *all* peers have responded. By
then, they have recorded its incarnation and reject any later one. A single surviving node, even a
stopped one, thus prevents the others from being recreated.

INCARNATION is renamed into place last. A directory without it cannot start, so no node runs on a
partial log. A retry starts from scratch, but keeps the epoch files that it has downloaded.
"""

import secrets
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from tallystick_core import Applied, block_header

from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.members_file import History, file_name
from tallystick_ledger.governance.restore import encode_all
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.admin.audit import NodeBlocks, audit
from tallystick_node.applying.applied_rows import encode_applied
from tallystick_node.applying.cited_payments import keep_old_citations
from tallystick_node.archive.install import Staged, install, stage
from tallystick_node.archive.old_log import attach
from tallystick_node.backups.check import signed_start
from tallystick_node.backups.files import Backup, BackupError, blocks_from
from tallystick_node.backups.writer import BackupWriter
from tallystick_node.config import NodeConfig
from tallystick_node.consensus.stale_replica import mark_copy
from tallystick_node.directory_sync import replace_file, sync_directory
from tallystick_node.epochs.notes import RESTORED_RUNS
from tallystick_node.epochs.replay import EpochReplay
from tallystick_node.errors import AlreadyInitialisedError
from tallystick_node.object_store.locations import open_location
from tallystick_node.peers.identity import (
    DATABASE_DIRECTORY,
    GENESIS_FILE,
    INCARNATION_BYTES,
    INCARNATION_FILE,
    RESTORED_FILE,
    NodeIdentity,
)
from tallystick_node.storage import Store
from tallystick_node.storage.database import Database
from tallystick_node.storage.row_encoding import HardState, LogEntry

_TERM: Final = 1
_UNFINISHED: Final = f"{INCARNATION_FILE}.unfinished"
_KEPT_EPOCHS: Final = "epochs.unfinished"
# The amount of log to write per fsync.
_GROUP_BYTES: Final = 16 * 1024 * 1024


def check_directory(directory: Path, backup: Backup, raft_id: int) -> None:
    """Checks that `directory` has the node's keys for this ledger and no data.

    Writes the genesis file if it is missing, and changes nothing else.

    Raises:
        AlreadyInitialisedError: The directory contains a node or the remains of one.
        NotInitialisedError: Keys are missing.
        WrongStoreError: The keys belong to a different node.
        OSError: The directory is not writable.
    """
    is_begun = (directory / _UNFINISHED).exists()
    if (directory / INCARNATION_FILE).exists() or (
        (directory / DATABASE_DIRECTORY).exists() and not is_begun
    ):
        raise AlreadyInitialisedError(
            f"{directory} already contains a node, which may have acknowledged entries that the "
            "backup lacks"
        )
    genesis = directory / GENESIS_FILE
    if not genesis.exists():
        replace_file(genesis, backup.genesis.encode())
    found = NodeIdentity.with_incarnation(directory, raft_id, bytes(INCARNATION_BYTES))
    if found.genesis != backup.genesis:
        raise AlreadyInitialisedError(f"{genesis} belongs to a different ledger")


def restore_node(
    directory: Path,
    backup: Backup,
    raft_id: int,
    restorations: Sequence[Note],
    on_written: Callable[[int], None] = lambda _: None,
    *,
    from_snapshot: bool = False,
    on_downloaded: Callable[[int, int], None] = lambda _, __: None,
) -> int:
    """Restores a node directory from a backup, with a new incarnation.

    Args:
        directory: A directory that `check_directory` has accepted.
        backup: A backup that has been read back and audited.
        raft_id: The node's Raft id.
        restorations: All of the ledger's restorations. The last one names this backup's end.
        on_written: Called with the sequence number that the node's log has reached.
        from_snapshot: Whether to start at the newest signed snapshot, if the node has an archive.
        on_downloaded: Called with the number of epoch files that are copied, and of all.

    Returns:
        The epoch after which the node's own log starts, or 0 for the genesis.

    Raises:
        BackupError: The node's archive is not the one that the backup continues.
        OSError: A file cannot be written.
    """
    incarnation = secrets.token_bytes(INCARNATION_BYTES)
    (directory / _UNFINISHED).write_bytes(incarnation.hex().encode() + b"\n")
    replace_file(directory / RESTORED_FILE, encode_all(restorations).encode())
    name = file_name(backup.genesis.ledger_id)
    if members := backup.storage.read(name):  # removed nodes cannot sign the changes again
        replace_file(directory / name, members)
    identity = NodeIdentity.with_incarnation(directory, raft_id, incarnation)
    config, path = NodeConfig.load(directory), directory / DATABASE_DIRECTORY
    files, kept = path / "epochs", directory / _KEPT_EPOCHS
    if files.exists() and not kept.exists():
        files.rename(kept)
    if path.exists():
        shutil.rmtree(path)  # incomplete, so no node has run on it
    Store.create(path, identity)
    if kept.exists():
        kept.rename(files)
    staged = _stage(config, identity, backup, on_downloaded) if from_snapshot else None
    start = len(staged.epochs.summaries) if staged else 0
    if staged is None:
        shutil.rmtree(files, ignore_errors=True)
    with closing(Store.open(path, identity)) as store, backup.blocks(start) as blocks:
        if staged is not None:
            install(store, staged, RESTORED_RUNS)
            attach(store, config)
        _write_log(store, blocks, on_written)
        if staged is not None:
            keep_old_citations(store, store.base_index + 1, store.last_index + 1)
    mark_copy(directory)
    (directory / _UNFINISHED).rename(directory / INCARNATION_FILE)
    sync_directory(directory)
    return start


def _stage(
    config: NodeConfig, identity: NodeIdentity, backup: Backup, show: Callable[[int, int], None]
) -> Staged | None:
    """Copies the newest signed snapshot from the node's archive, or returns None without one."""
    if (archive := config.archive) is None:
        return None
    storage = open_location(archive.url, config.directory)
    path, why = config.directory / DATABASE_DIRECTORY, "it has no signed epoch of this backup"
    try:
        staged = stage(storage, path, identity, archive.keep_days, show, is_restore=True)
        epochs = [*staged.epochs.summaries] if staged else []
        if epochs and epochs == [*backup.epochs.summaries[: len(epochs)]]:
            return staged
    except ProofError as error:
        why = str(error)
    raise BackupError(
        f"node {identity.raft_id} cannot start from its archive {storage}: {why}. Set `url` in the "
        f"[archive] section of its node.toml to {backup.storage}, or pass --full"
    )


def make_store(
    directory: Path,
    identity: NodeIdentity,
    blocks: Iterable[bytes],
    *,
    database: type[Database] = Database,
) -> None:
    """Creates a store whose log contains `blocks` as committed entries of term 1.

    Raises:
        OSError: The store cannot be written.
    """
    path = directory / DATABASE_DIRECTORY
    Store.create(path, identity, database=database)
    with closing(Store.open(path, identity, database=database)) as store:
        _write_log(store, blocks, lambda _: None)
    mark_copy(directory)


def _write_log(store: Store, blocks: Iterable[bytes], on_written: Callable[[int], None]) -> None:
    for group in _entry_batches(blocks, store.last_index + 1):
        store.write([(group, None)])
        store.sync()
        on_written(block_header(group[-1].payload).first_sequence)
    store.write([((), HardState(_TERM, 0, store.last_index))])


def _entry_batches(blocks: Iterable[bytes], first_index: int) -> Iterator[list[LogEntry]]:
    """Yields the blocks as log entries, in batches of about `_GROUP_BYTES`."""
    group, size_bytes = list[LogEntry](), 0
    for index, block in enumerate(blocks, first_index):
        group.append(LogEntry(index, _TERM, block))
        size_bytes += len(block)
        if size_bytes >= _GROUP_BYTES:
            yield group
            group, size_bytes = [], 0
    if group:
        yield group


def append_node_log(
    store: Store,
    identity: NodeIdentity,
    backup: Backup,
    writer: BackupWriter,
    *,
    threads: int,
    on_block: Callable[[int], None] = lambda _: None,
) -> None:
    """Audits a stopped node's log and appends the blocks that the backup lacks.

    This includes the log's tail that the node does not know to be committed, because the lost nodes
    may have acknowledged it. Only this node signs the resulting checkpoint. `on_block` is called
    with the number of each valid block. For an archive, the audit starts at its newest signed
    snapshot.

    Raises:
        AuditError: The node's log is invalid or conflicts with the backup.
        BackupError: The node's log is shorter than the backup.
    """

    def keep() -> None:
        tree = (writer.tree.size, writer.tree.root())
        keys, time_ns = (identity.ledger_key, identity.cosigner_key), writer.next_timestamp_ns - 1
        own = checkpoints.sign(identity.genesis, identity.member, keys, tree, time_ns)
        writer.commit(writer.proof or own)

    def add(block: bytes, applied: Applied) -> None:
        if block_header(block).first_sequence < writer.next_sequence:
            return  # already backed up; the audit below compares the tree roots
        writer.add(block, encode_applied(applied))
        if writer.is_full:
            keep()

    known, before = writer.tree, writer.tree_size
    last = next((each for each in _payloads_newest_first(store) if each), b"")
    end = block_header(last) if last else None
    if end is None or end.first_sequence + end.record_count < writer.next_sequence:
        raise BackupError(f"the log of node {identity.raft_id} is shorter than the backup")
    genesis, start = backup.genesis, 0
    signed = {known.size: known.root()} if known.size else {}
    run = partial(audit, genesis, signed=signed, threads=threads, on_block=on_block, on_applied=add)
    with suppress(BackupError):  # the node's whole log may still be available
        history = History.from_genesis(genesis)
        start = signed_start(backup, genesis, identity.restorations, history).epoch
    if start:
        with closing(EpochReplay(genesis, backup.epochs, start, lambda _: None)) as replay:
            run(node_blocks_after(store, backup, start, store.last_index), replay=replay)
    else:
        run(NodeBlocks(store, store.last_index))
    if writer.tree_size > before:
        keep()


def node_blocks_after(store: Store, backup: Backup, epoch: int, last_index: int) -> Iterator[bytes]:
    """Yields a node's blocks from the end of one of the backup's epochs to a log index."""
    sequence = backup.epochs.summary(epoch).next_sequence
    entries = store.payloads(
        store.index_of_sequence(sequence) or store.base_index + 1, last_index + 1
    )
    return blocks_from((payload for _, payload in entries if payload), sequence)


def _payloads_newest_first(store: Store) -> Iterator[bytes]:
    """Yields the log's payloads, newest first."""
    return (store.payload(index) or b"" for index in range(store.last_index, 0, -1))
