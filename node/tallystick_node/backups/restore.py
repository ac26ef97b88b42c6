"""Nodes that are made from a back-up, and a node that adds its log to one.

Theory of operation
-------------------
A ledger goes on from a back-up with new nodes only. Each of them gets the same log: the blocks in
their order, all of the first term, and all committed. So it does not matter who makes which node,
as long as all begin with the log that the restoration names
(tallystick_ledger/governance/restore.py).

The restoration also keeps older directories out, however many of them come back: they are of
another lineage, and no new node talks to them.

Somebody may make nodes from the same restoration a second time. What the first ones acknowledged
since must not go. So each new node begins as a copy (consensus/stale_replica.py): it neither
follows nor votes before *all* others have answered. These have then noted its incarnation, and
refuse any later one. So one living node, even one that is switched off, keeps others from being
made again.

INCARNATION gets its name last. A directory without it does not start, so nobody runs half a log;
making the node again begins anew.
"""

import secrets
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from tallystick_core import Applied, block_header

from tallystick_ledger.governance.members_file import file_name
from tallystick_ledger.governance.restore import encode_all
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.notes import Note
from tallystick_node.admin.audit import FileBlocks, NodeBlocks, audit
from tallystick_node.applying.applied_rows import encode_applied
from tallystick_node.backups.files import Backup, BackupError
from tallystick_node.backups.writer import Writer
from tallystick_node.consensus.stale_replica import note_copy
from tallystick_node.directory_sync import replace_file, sync_directory
from tallystick_node.errors import AlreadyInitialisedError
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
from tallystick_node.storage.rows import HardState, LogEntry

_TERM: Final = 1
_UNFINISHED: Final = f"{INCARNATION_FILE}.unfinished"
# Written and synced at a time.
_GROUP_BYTES: Final = 16 * 1024 * 1024


def check_directory(directory: Path, backup: Backup, raft_id: int) -> None:
    """Finds out whether a node can be made in a directory; changes nothing but the genesis there.

    Raises:
        AlreadyInitialisedError: There is a node in it, or what may be left of one.
        NotInitialisedError: Keys are missing.
        WrongStoreError: The keys are not those of this node.
        OSError: It cannot be written.
    """
    is_begun = (directory / _UNFINISHED).exists()
    if (directory / INCARNATION_FILE).exists() or (
        (directory / DATABASE_DIRECTORY).exists() and not is_begun
    ):
        raise AlreadyInitialisedError(f"{directory} holds a node, which may have acknowledged more")
    genesis = directory / GENESIS_FILE
    if not genesis.exists():
        replace_file(genesis, backup.genesis.encode())
    found = NodeIdentity.with_incarnation(directory, raft_id, bytes(INCARNATION_BYTES))
    if found.genesis != backup.genesis:
        raise AlreadyInitialisedError(f"{genesis} is that of another ledger")


def make_node(
    directory: Path,
    backup: Backup,
    raft_id: int,
    restorations: Sequence[Note],
    on_written: Callable[[int], None] = lambda _: None,
) -> None:
    """Makes a node whose log is that of a back-up.

    Args:
        directory: One that `check_directory` has let pass.
        backup: Read back and audited.
        raft_id: Of the node.
        restorations: All of the ledger; the last one names the end of this back-up.
        on_written: Called with the bytes that were written since the last call.

    Raises:
        OSError: Something cannot be written.
    """
    incarnation = secrets.token_bytes(INCARNATION_BYTES)
    (directory / _UNFINISHED).write_bytes(incarnation.hex().encode() + b"\n")
    replace_file(directory / RESTORED_FILE, encode_all(restorations).encode())
    members = backup.directory / file_name(backup.genesis.ledger_id)
    if members.exists():  # nodes that have gone cannot sign again who came after them
        replace_file(directory / members.name, members.read_bytes())
    identity = NodeIdentity.with_incarnation(directory, raft_id, incarnation)
    if (directory / DATABASE_DIRECTORY).exists():
        shutil.rmtree(directory / DATABASE_DIRECTORY)  # half of one: no node has run on it
    with backup.log() as joined:
        make_store(directory, identity, FileBlocks(joined), on_written)
    (directory / _UNFINISHED).rename(directory / INCARNATION_FILE)
    sync_directory(directory)


def make_store(
    directory: Path,
    identity: NodeIdentity,
    blocks: Iterable[bytes],
    on_written: Callable[[int], None] = lambda _: None,
    *,
    database: type[Database] = Database,
) -> None:
    """Makes the store of a new node, with a log that is all committed.

    Args:
        directory: The node's.
        identity: Of the node.
        blocks: The log.
        on_written: Called with the bytes that were written since the last call.
        database: What keeps the rows.

    Raises:
        OSError: It cannot be written.
    """
    path = directory / DATABASE_DIRECTORY
    Store.create(path, identity, database=database)
    store = Store.open(path, identity, database=database)
    try:
        for group in _groups(blocks):
            store.write([(group, None)])
            store.sync()
            on_written(sum(len(entry.payload) for entry in group))
        store.write([((), HardState(_TERM, 0, store.last_index))])
    finally:
        store.close()
    note_copy(directory)


def _groups(blocks: Iterable[bytes]) -> Iterator[list[LogEntry]]:
    """Yields the log in pieces of some megabytes."""
    group, size_bytes = list[LogEntry](), 0
    for index, block in enumerate(blocks, 1):
        group.append(LogEntry(index, _TERM, block))
        size_bytes += len(block)
        if size_bytes >= _GROUP_BYTES:
            yield group
            group, size_bytes = [], 0
    if group:
        yield group


def add_log_of(
    store: Store,
    identity: NodeIdentity,
    backup: Backup,
    writer: Writer,
    *,
    threads: int,
    on_block: Callable[[int], None] = lambda _: None,
) -> None:
    """Adds what a stopped node has and a back-up lacks, all of it checked by the rules.

    That includes the end of its log that it does not know to be committed: the nodes that are lost
    may have acknowledged that. Only this node signs it.

    Args:
        store: The node's.
        identity: Likewise.
        backup: Of its ledger.
        writer: The back-up's only one.
        threads: How many verify signatures.
        on_block: Called with the number of each block that was right.

    Raises:
        AuditError: The node's log is wrong, or not the one that the back-up has.
        BackupError: The node has less than the back-up.
    """

    def keep() -> None:
        tree = (writer.tree.size, writer.tree.root())
        keys, time_ns = (identity.ledger_key, identity.cosigner_key), writer.next_timestamp_ns - 1
        writer.keep(checkpoints.sign(identity.genesis, identity.member, keys, tree, time_ns))

    def add(block: bytes, applied: Applied) -> None:
        if block_header(block).first_sequence < writer.next_sequence:
            return  # the tree below says that it is the same
        writer.add(block, encode_applied(applied))
        if writer.is_full:
            keep()

    known, before = writer.tree, writer.tree_size
    last = next((each for each in _from_end(store) if each), b"")
    end = block_header(last) if last else None
    if end is None or end.first_sequence + end.record_count < writer.next_sequence:
        raise BackupError(f"node {identity.raft_id} has less than the back-up")
    blocks = NodeBlocks(store, store.last_index)
    signed = {known.size: known.root()} if known.size else {}
    audit(backup.genesis, blocks, signed=signed, threads=threads, on_block=on_block, on_applied=add)
    if writer.tree_size > before:
        keep()


def _from_end(store: Store) -> Iterator[bytes]:
    """Yields the payloads of a log, the last one first."""
    return (store.payload(index) or b"" for index in range(store.last_index, 0, -1))
