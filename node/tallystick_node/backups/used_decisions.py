"""Remembers in a backup which nodes were created from its latest restore decision.

Clients notice a restore by its decision. If the ledger is lost again before the backup has grown,
the second restore needs a decision of its own, although it keeps the same records.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from tallystick_ledger.governance.restore import hash_of
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.backups.files import Backup
from tallystick_node.errors import NodeError

RESTORED_NODES_FILE: Final = "RESTORED_NODES"


def restored_nodes(backup: Backup, decision: Note) -> tuple[int, ...]:
    """Returns a node's Raft id for each time that this copy has restored it by `decision`."""
    words = (backup.storage.read(RESTORED_NODES_FILE) or b"").split()
    if words[:1] != [hash_of(decision).hex().encode()]:
        return ()
    return tuple(int(word) for word in words[1:] if word.isdigit())


def record_restored_nodes(backup: Backup, decision: Note, raft_ids: Iterable[int]) -> None:
    """Adds to the decision's nodes, unless the backup is read-only."""
    with suppress(OSError, NodeError):
        nodes = sorted((*restored_nodes(backup, decision), *raft_ids))
        words = [hash_of(decision).hex(), *map(str, nodes)]
        backup.storage.write(RESTORED_NODES_FILE, f"{' '.join(words)}\n".encode())
