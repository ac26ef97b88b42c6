"""Rebuilds a node from a backup, and extends a backup from a node's log.

A ledger is restored onto new nodes only. Each gets the same log: the backup's blocks in order, all
in term 1 and all committed. It therefore does not matter who creates which node, as long as all
start from the log that the restoration names (tallystick_ledger/governance/restore.py).
A node with an `[archive]` section starts that log at a signed snapshot, with the same indexes.

The restoration also fences off old node directories, however many of them return. They belong to an
earlier restore epoch, and new nodes reject them.

Restoring twice from the same restoration must not lose entries that the first set of nodes
acknowledged. Each new node therefore starts as a possibly stale replica
(consensus/stale_replica.py): it neither follows nor votes until *all* peers that take part have
responded. By then, they have recorded its incarnation and reject any later one. A single surviving
participant, even a stopped one, thus prevents the others from being recreated.

INCARNATION is renamed into place last. A directory without it cannot start, so no node runs on a
partial log. A retry under the same decision continues with the missing files and entries.
"""

import secrets
import shutil
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

from tallystick_core import Applied, block_header

from tallystick_admin.backup.archive.check import signed_start
from tallystick_admin.backup.archive.files import Backup, BackupError, blocks_from
from tallystick_admin.backup.archive.used_decisions import UsedDecisions
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.audit.epoch_replay import EpochReplay
from tallystick_admin.backup.audit.replay import NodeBlocks, audit
from tallystick_ledger.governance.members_file import History, MembersFile, file_name
from tallystick_ledger.governance.restore import encode_all, lineage, parse_all
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.applying.applied_rows import encode_applied
from tallystick_node.applying.cited_payments import keep_old_citations
from tallystick_node.archive.install import Staged, first_copied_epoch, install, kept_days
from tallystick_node.archive.local_files import EpochFiles
from tallystick_node.archive.old_log import ArchivedLog
from tallystick_node.config import NodeConfig
from tallystick_node.consensus.stale_replica import mark_copy
from tallystick_node.directory_sync import replace_file
from tallystick_node.epochs.notes import RESTORED_RUNS, parse_members
from tallystick_node.errors import (
    AlreadyInitialisedError,
    StartRefusedError,
)
from tallystick_node.limits import CORRECTABLE_LOG_DAYS
from tallystick_node.object_store.locations import open_location
from tallystick_node.object_store.storage import Storage
from tallystick_node.peers.identity import (
    DATABASE_DIRECTORY,
    GENESIS_FILE,
    INCARNATION_BYTES,
    INCARNATION_FILE,
    RESTORED_FILE,
    NodeIdentity,
)
from tallystick_node.storage import Store
from tallystick_node.storage.archive_rows import ShortLogStage
from tallystick_node.storage.row_encoding import HardState, LogEntry
from tallystick_proto.durable_files import sync_directory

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
    snapshot: int = 0,
    allows_short_logs: bool = False,
    on_downloaded: Callable[[int, int], None] = lambda _, __: None,
) -> int:
    """Restores a node directory from a backup, with a new incarnation.

    Args:
        directory: A directory that `check_directory` has accepted.
        backup: A backup that has been read back and audited.
        raft_id: The node's Raft id.
        restorations: All of the ledger's restorations. The last one names this backup's end.
        on_written: Called with the sequence number that the node's log has reached.
        snapshot: The epoch whose trusted snapshot starts the log, if the node has an archive.
        allows_short_logs: Whether the node may copy fewer than 97 days, if its settings say so.
        on_downloaded: Called with the number of epoch files that are copied, and of all.

    Returns:
        The epoch after which the node's own log starts, or 0 for the genesis.

    Raises:
        BackupError: The node's archive is not the one that the backup continues.
        OSError: A file cannot be written.
    """
    incarnation = _begin(directory, restorations)
    members = _members_at_end(backup)
    if members.steps:  # removed nodes cannot sign the changes again
        replace_file(directory / file_name(backup.genesis.ledger_id), members.encode().encode())
    identity = NodeIdentity.with_incarnation(directory, raft_id, incarnation)
    config = NodeConfig.load(directory)
    log, is_short = _log_before_snapshot(config, backup, snapshot, is_agreed=allows_short_logs)
    start = log.base.number if log else 0
    with (
        closing(_open_unfinished_store(directory, identity, log)) as store,
        backup.blocks(start) as blocks,
    ):
        if log is not None:
            staged = Staged(log, members)
            staged.download(on_downloaded, lambda: None)
            if is_short:
                store.advance_short_log_stage(ShortLogStage.AGREED)
            install(store, staged)
            store.old = log
        write_restored_log(directory, store, blocks, on_written)
    (directory / _UNFINISHED).rename(directory / INCARNATION_FILE)
    sync_directory(directory)
    return start


def is_restored(directory: Path, restorations: Sequence[Note]) -> bool:
    """Returns whether a directory has a complete node that was created from these decisions."""
    return (directory / INCARNATION_FILE).exists() and _has_decisions(directory, restorations)


def _has_decisions(directory: Path, restorations: Sequence[Note]) -> bool:
    with suppress(FileNotFoundError, ValueError):
        stored = parse_all((directory / RESTORED_FILE).read_bytes().decode())
        return lineage(b"", stored) == lineage(b"", restorations)
    return False


def _begin(directory: Path, restorations: Sequence[Note]) -> bytes:
    """Returns the incarnation of an interrupted restore of the same log, or else a new one."""
    if (directory / _UNFINISHED).exists() and _has_decisions(directory, restorations):
        return bytes.fromhex((directory / _UNFINISHED).read_text())
    incarnation = secrets.token_bytes(INCARNATION_BYTES)
    replace_file(directory / _UNFINISHED, incarnation.hex().encode() + b"\n")
    replace_file(directory / RESTORED_FILE, encode_all(restorations).encode())
    return incarnation


def _members_at_end(backup: Backup) -> MembersFile:
    """Returns the backup's members file, without the changes that its log lacks."""
    genesis, end = backup.genesis, backup.contents.next_sequence
    file = parse_members(backup.storage.read(file_name(genesis.ledger_id)), genesis)
    file = replace(file, steps=tuple(step for step in file.steps if step.sequence < end))
    return replace(file, certificates=History.kept(file).named(file.certificates))


def _open_unfinished_store(
    directory: Path, identity: NodeIdentity, log: ArchivedLog | None
) -> Store:
    """Opens the store of an interrupted restore, or a new one with the epochs copied so far."""
    path = directory / DATABASE_DIRECTORY
    with suppress(StartRefusedError):
        store = Store.open(path, identity)
        if store.last_index and store.base == (log.base if log else None):
            return store
        store.close()
    files, kept = path / "epochs", directory / _KEPT_EPOCHS
    if files.exists() and not kept.exists():
        files.rename(kept)
    if path.exists():
        shutil.rmtree(path)  # incomplete, so no node has run on it
    Store.create(path, identity)
    if log is None:
        shutil.rmtree(kept, ignore_errors=True)
    elif kept.exists():
        kept.rename(files)
    return Store.open(path, identity)


def _log_before_snapshot(
    config: NodeConfig, backup: Backup, snapshot: int, *, is_agreed: bool
) -> tuple[ArchivedLog | None, bool]:
    """Returns the backup's log up to a snapshot, and whether the node keeps a short log.

    The log is None if the node starts at the genesis. `is_agreed` is whether the nodes have agreed
    on short logs (peers/short_logs.py). If not, the node keeps at least 97 days.
    """
    if config.archive is None or not snapshot:
        return None, False
    summaries, source = backup.epochs.summaries[:snapshot], backup.storage
    archive = open_location(config.archive.url, config.directory)
    # The restore reads the backup, but the running node will read old log from its own `archive`.
    # A path contains the epoch's hash, so one shared file shows that both hold the same ledger.
    if not any(_has_file(archive, backup.epochs.path(x)[0]) for x in range(snapshot, 0, -1)):
        raise BackupError(
            f"node {config.raft_id} cannot start from its archive {archive}: it has no signed "
            f"epoch of this backup. Set `url` in the [archive] section of its node.toml to "
            f"{source}, or pass --full"
        )
    files = EpochFiles(config.directory / DATABASE_DIRECTORY, lambda: source, always_waits=True)
    keep_days = kept_days(config.archive.keep_days, is_agreed=is_agreed)
    first = first_copied_epoch(source, summaries, keep_days, time.time_ns())
    log = ArchivedLog.ending_with(files, summaries, first, RESTORED_RUNS, is_restored=True)
    return log, keep_days < CORRECTABLE_LOG_DAYS


def _has_file(storage: Storage, path: str) -> bool:
    with suppress(FileNotFoundError):
        return bool(storage.read_range(path, 0, 1))
    return False


def write_restored_log(
    directory: Path, store: Store, blocks: Iterable[bytes], on_written: Callable[[int], None]
) -> None:
    """Writes a restored node's log, and marks the node as a possibly stale replica.

    `blocks` start at the store's base. Those that an interrupted restore has written are skipped.
    `on_written` is called after each durable batch, with the first sequence number of its last
    block.
    """
    missing = islice(blocks, store.last_index - store.base_index, None)
    for group in _entry_batches(missing, store.last_index + 1):
        # The node has voted for nobody (0), and every entry counts as committed.
        store.write([(group, HardState(_TERM, 0, group[-1].index))])
        store.sync()
        on_written(block_header(group[-1].payload).first_sequence)
    store.write([((), HardState(_TERM, 0, store.last_index))])
    if store.base is not None:
        # The node must be able to apply these entries without the log that only the archive has.
        keep_old_citations(store, store.base_index + 1, store.last_index + 1)
    mark_copy(directory)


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
        BackupError: The node's log is shorter than the backup, or a restore has discarded its end.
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
    if end.first_sequence >= writer.next_sequence:
        UsedDecisions.of(backup).require_node(identity.restorations)
    genesis, start = backup.genesis, 0
    signed = {known.size: known.root()} if known.size else {}
    run = partial(audit, genesis, signed=signed, threads=threads, on_block=on_block, on_applied=add)
    with suppress(BackupError):  # the node's whole log may still be available
        history = History.from_genesis(genesis)
        start = signed_start(backup, genesis, identity.restorations, history).epoch
    if not start and store.base is not None:  # a restore checks this snapshot against a note
        start = backup.epochs.newest_intact_snapshot()
    writer.import_restores(identity.restorations)
    if start:
        with closing(EpochReplay(genesis, backup.epochs, start, lambda _: None)) as replay:
            run(node_blocks_after(store, backup, start, store.last_index), replay=replay)
    else:
        run(NodeBlocks(store, store.last_index))
    if writer.tree_size > before or not backup.contents.checkpoint:
        keep()


def node_blocks_after(store: Store, backup: Backup, epoch: int, last_index: int) -> Iterator[bytes]:
    """Yields a node's blocks from the end of one of the backup's epochs to a log index."""
    return node_blocks_from(store, backup.epochs.summary(epoch).next_sequence, last_index)


def node_blocks_from(store: Store, sequence: int, last_index: int) -> Iterator[bytes]:
    """Yields a node's blocks from a sequence number to a log index."""
    entries = store.payloads(
        store.index_of_sequence(sequence) or store.base_index + 1, last_index + 1
    )
    return blocks_from((payload for _, payload in entries if payload), sequence)


def _payloads_newest_first(store: Store) -> Iterator[bytes]:
    """Yields the log's payloads, newest first."""
    return (store.payload(index) or b"" for index in range(store.last_index, 0, -1))
