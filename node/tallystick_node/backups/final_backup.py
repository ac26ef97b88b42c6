"""A ledger that has ended on all of its nodes: then the back-up of their logs lacks nothing.

Theory of operation
-------------------
What was acknowledged is on a majority of the nodes. So it is in the most complete of all their
logs, by the order in which Raft elects leaders. With the directories of *all* nodes at hand there
is nothing to decide for the operators. The nodes sign instead of them, each with its own key, and
do not start again.

Checking the back-up takes a while, and somebody may start the nodes again meanwhile. So
`sign_for_all` looks once more whether their logs end where they did, keeps the nodes from starting,
and only then signs. After a crash in between they stay down, and the same command may be repeated.

A directory that was copied, or put back from somewhere, may be older than what its node has
acknowledged. It proves nothing (consensus/stale_replica.py).
"""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.restore import encode_all, sign_end
from tallystick_ledger.proofs.notes import Note
from tallystick_node.admin.audit import FileBlocks, NodeBlocks
from tallystick_node.backups.files import Backup, BackupError
from tallystick_node.backups.restore import add_log_of
from tallystick_node.backups.writer import Writer
from tallystick_node.consensus.stale_replica import LogEnd, is_copy
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.peers.restore_epochs import note_replaced
from tallystick_node.storage import Store


def add_all(backup: Backup, directories: Mapping[int, Path], *, threads: int) -> dict[int, LogEnd]:
    """Adds the most complete log of all nodes, and finds out that no node has more.

    Args:
        backup: Of their ledger.
        directories: Of all nodes, by Raft id. None of them runs.
        threads: How many verify signatures.

    Returns:
        Where the log of each node ends.

    Raises:
        BackupError: A node is missing, or its directory may be an older copy.
        AuditError: A log is wrong, or not that of the back-up.
        StartRefusedError: A store cannot be opened.
    """
    voters = Membership.from_genesis(backup.genesis).voters
    if absent := voters - directories.keys():
        raise BackupError(f"node {min(absent)} is missing: it may have acknowledged more")
    with _stores(directories) as stores, ExitStack() as stack:
        raft_id = most_complete(stores)
        identity = NodeIdentity.load(directories[raft_id], raft_id)
        writer = Writer(backup, threads=threads)
        stack.callback(writer.close)
        add_log_of(stores[raft_id], identity, backup, writer, threads=threads)
        if backup.contents.members:
            raise BackupError("nodes have joined or left, so the operators have to decide")
        for raft_id, store in stores.items():
            _require_all(backup, raft_id, store)
        return {raft_id: _log_end(store) for raft_id, store in stores.items()}


def most_complete(stores: Mapping[int, Store]) -> int:
    """Returns the Raft id of the node whose log has all that was acknowledged, if these are all."""
    return max(stores, key=lambda raft_id: _log_end(stores[raft_id]))


def sign_for_all(
    text: str, backup: Backup, directories: Mapping[int, Path], ends: Mapping[int, LogEnd]
) -> Note:
    """Has these nodes never start again; signs with all their keys that nothing came after.

    Args:
        text: Of the restoration.
        backup: Of their ledger.
        directories: Of all nodes, by Raft id.
        ends: What `add_all` returned.

    Raises:
        BackupError: A node has run since.
        StartRefusedError: A store cannot be opened: a node runs, say.
    """
    with _stores(directories) as stores:
        for raft_id, store in stores.items():
            if _log_end(store) != ends[raft_id]:
                raise BackupError(f"node {raft_id} has run meanwhile: stop it, and begin again")
        found = Note(text, ())
        for raft_id, directory in directories.items():
            identity = NodeIdentity.load(directory, raft_id)
            signed = sign_end(text, backup.genesis, raft_id, identity.ledger_key)
            found = found.with_signatures(signed.signatures)
        for raft_id, directory in directories.items():
            note_replaced(NodeIdentity.load(directory, raft_id), encode_all([found]))
    return found


@contextmanager
def _stores(directories: Mapping[int, Path]) -> Iterator[dict[int, Store]]:
    """Opens the stores of nodes, which cannot start before they are closed."""
    stores: dict[int, Store] = {}
    with ExitStack() as stack:
        for raft_id, directory in directories.items():
            if is_copy(directory):
                why = f"{directory} is a copy, or was put back"
                raise BackupError(f"{why}: node {raft_id} may have acknowledged more")
            identity = NodeIdentity.load(directory, raft_id)
            store = Store.open(directory / DATABASE_DIRECTORY, identity)
            stack.callback(store.close)
            stores[raft_id] = store
        yield stores


def _log_end(store: Store) -> LogEnd:
    """Term and index of the last entry: Raft elects who has the greatest."""
    runs = store.recovered.runs
    return (runs[-1][1] if runs else 0, store.last_index)


def _require_all(backup: Backup, raft_id: int, store: Store) -> None:
    """Requires that a back-up has all that a node knows to be committed."""
    with backup.log() as joined:
        kept = iter(FileBlocks(joined))
        for block in NodeBlocks(store):
            if next(kept, None) != block:
                raise BackupError(f"node {raft_id} has committed another log than the others")
